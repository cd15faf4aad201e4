// What happens to the holders of an advisory lock that a fenced node cannot take back.
#pragma once

namespace etcfs::fuse {

enum class LostLocks {
  kKill,    // SIGKILL
  kEio,     // their changes fail
  kReport,  // the descriptor fails once
};

}  // namespace etcfs::fuse
