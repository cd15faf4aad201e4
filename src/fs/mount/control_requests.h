// ControlRequests: the commands that etcfsctl sends to a mount as extended attributes. The
// FUSE layer has checked the caller's privilege (fuse/authority.h).
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <string_view>

#include "base/log.h"
#include "block/space.h"
#include "fs/advisory/advisory.h"
#include "fs/advisory/lock_report.h"
#include "fs/data/mover.h"
#include "fs/data/syncer.h"
#include "fs/durability/dependents.h"
#include "fs/durability/sync_request.h"
#include "input/values.h"

namespace etcfs::fs {

class ControlRequests {
 public:
  struct Deps {
    block::Space& space;
    OpenFileTable& opens;
    Advisory& advisory;
    Mover& mover;
    Syncer& syncer;
    Processes* processes;  // may be null
  };
  explicit ControlRequests(const Deps& deps) : d_(deps) {}

  // Both return nothing if the name is that of an ordinary attribute. They may block.
  std::optional<Result<std::string>> get(std::string_view name) {
    if (name == kEvacuateRequest) return d_.mover.progress();
    if (name.starts_with(kChecksumRequest))
      return d_.mover.add_checksums(name.substr(kChecksumRequest.size()));
    if (name == kAcceptLossRequest) return accept_loss();
    if (name.starts_with(kMasterListRequest))
      return d_.advisory.report_of_master(name.substr(kMasterListRequest.size()));
    if (name.starts_with(kLocksRequest))
      if (const auto first = input::parse_count(name.substr(kLocksRequest.size())))
        return d_.advisory.report(*first);
    if (name != kSyncRequest) return std::nullopt;
    ETCFS_CHECK(d_.syncer.syncfs());
    return std::string();
  }
  std::optional<Result<void>> set(std::string_view name, std::string_view value) {
    if (name == kMoveRequest) return d_.mover.join(value);
    if (name == kEvacuateRequest) return d_.mover.evacuate(value);
    if (name == kSyncRequest) return d_.syncer.syncfs();
    if (name == kTrimRequest) return trim();
    return std::nullopt;
  }

 private:
  static constexpr std::string_view kTrimRequest = "system.etcfs.trim";

  Result<void> trim() {
    ETCFS_TRY(const std::uint64_t blocks, d_.space.trim());
    ETCFS_LOG_INFO("free space discarded", log::field("blocks", blocks));
    return {};
  }

  std::string accept_loss() {
    const std::vector<Discarded> files = d_.opens.discarded().all();
    for (const Discarded& file : files) d_.opens.accept_loss(file.ino);
    if (d_.processes) d_.processes->dependents().clear();
    ETCFS_LOG_INFO("an administrator has accepted the lost changes",
                   log::field("files", files.size()));
    return std::to_string(files.size());
  }

  const Deps d_;
};

}  // namespace etcfs::fs
