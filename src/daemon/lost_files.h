// Lists the files of a data loss in the log.
#pragma once

#include <algorithm>
#include <vector>

#include "base/log.h"
#include "fs/filesystem.h"

namespace etcfs::daemon {

// Uses only cached names, because etcd may be unreachable and never had a lost name.
inline void log_lost_files(const fs::Filesystem& filesystem, const std::vector<Ino>& lost) {
  constexpr std::size_t kMaxLines = 1000;
  for (std::size_t i = 0; i < std::min(lost.size(), kMaxLines); ++i)
    ETCFS_LOG_WARN("lost changes", log::field("ino", lost[i].v),
                   log::field("path", filesystem.cached_path(lost[i])));
  if (lost.size() > kMaxLines)
    ETCFS_LOG_WARN("lost changes", log::field("further_files", lost.size() - kMaxLines));
}

}  // namespace etcfs::daemon
