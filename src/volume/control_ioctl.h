// How a control request (meta/schema/control.h) reaches the daemon: as ioctls on the root directory
// of a mount. Each open descriptor runs one request at a time. Only root may send them.
#pragma once

#include <linux/ioctl.h>

#include <array>
#include <cstdint>

namespace etcfs::volume {

// Starts a request.
struct SubmitArgument {
  std::uint32_t length = 0;
  std::array<char, 4092> bytes{};
};

// Waits a moment for the request, and returns its progress or the next part of its reply.
struct PollArgument {
  enum State : std::uint32_t { kRunning, kPartOfReply, kEndOfReply };
  State state = kRunning;
  std::uint32_t length = 0;
  std::uint64_t done = 0, total = 0;  // total 0: unknown
  std::array<char, 16000> bytes{};    // while running: the name of the phase
};

inline constexpr unsigned kSubmitIoctl = _IOW(0xEC, 1, SubmitArgument);
inline constexpr unsigned kPollIoctl = _IOR(0xEC, 2, PollArgument);

}  // namespace etcfs::volume
