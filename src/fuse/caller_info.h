// What /proc says about the thread that sent a request. A thread outside the daemon's pid namespace
// has tid 0 in its requests, and nothing is known about it.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "base/units.h"
#include "fs/permissions/credentials.h"

namespace etcfs::fuse {

// True if a fatal signal is pending for the thread.
bool is_dying(std::int32_t tid);
// True if the thread is past the point of no return in exit(2) or in its death by a signal.
bool is_exiting(std::int32_t tid);

struct SystemCall {
  static constexpr long kNone = -1;    // the thread waits in a page fault of its own code
  static constexpr long kWorker = -2;  // it works for io_uring or the kernel, and makes no calls
  long number = 0;
  std::array<std::uint64_t, 6> arguments{};
};
// The call in which the thread waits for its reply. Absent if the thread is not visible. Blocks the
// fiber until the thread has gone to sleep, but for a second at most.
std::optional<SystemCall> await_system_call(std::int32_t tid);

// Absent if the thread is not visible, or if it acts under another identity than its own, as
// overlayfs and the kernel's NFS server do. `uid` is the one in the request.
std::optional<fs::Credentials> read_credentials(std::int32_t tid, std::uint32_t uid);

// Whether the thread has CAP_SYS_ADMIN in this process's user namespace. False if /proc does not
// tell for certain.
bool has_sys_admin(std::int32_t tid, std::uint32_t uid);

}  // namespace etcfs::fuse
