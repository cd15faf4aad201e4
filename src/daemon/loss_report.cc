#include "daemon/loss_report.h"

#include <algorithm>

#include "base/log.h"
#include "fs/rejoin/ended_epoch.h"

namespace etcfs::daemon {
namespace {

void log_paths(const std::vector<Ino>& lost, const std::function<std::string(Ino)>& path_of) {
  constexpr std::size_t kMaxLines = 1000;
  for (std::size_t i = 0; i < std::min(lost.size(), kMaxLines); ++i)
    ETCFS_LOG_WARN("lost changes", log::field("ino", lost[i].v),
                   log::field("path", path_of(lost[i])));
  if (lost.size() > kMaxLines)
    ETCFS_LOG_WARN("lost changes", log::field("further_files", lost.size() - kMaxLines));
}

}  // namespace

void log_lost_files(const fs::Filesystem& filesystem, const std::vector<Ino>& lost) {
  log_paths(lost, [&](Ino ino) { return filesystem.cached_path(ino); });
}

void report_lost_files(const fs::EndedEpoch& ended, const fs::RejoinLosses& outcome,
                       fs::LossLedger* losses) {
  const std::vector<Ino>& lost = outcome.files;
  if (lost.empty()) return;
  if (losses) {
    losses->record(lost.size());
    ETCFS_LOG_ERROR(
        "unsynced data was lost: this node was fenced or crashed repeatedly, and cannot repeat its "
        "last changes",
        log::field("files", lost.size()), log::field("first_ino", lost.front().v));
  }
  log_paths(lost, [&](Ino ino) {
    const auto kept = outcome.kept_names.find(ino);
    if (kept == outcome.kept_names.end()) return ended.path_of(ino);
    const auto& [directory, name] = kept->second;
    return (directory == kRootIno ? "" : ended.path_of(directory)) + '/' + name;
  });
}

}  // namespace etcfs::daemon
