// How a control request (meta/schema/control.h) reaches the daemon: as ioctls on the root directory
// of a mount. Each open descriptor runs one request at a time. It needs CAP_SYS_ADMIN.
#pragma once

#include <linux/ioctl.h>

#include <array>
#include <cstdint>
#include <string_view>

namespace etcfs::volume {

// The kernel lets only holders of CAP_SYS_ADMIN read this extended attribute. A request that
// carries its value is accepted from a caller whose capabilities the daemon cannot see. A request
// that is itself an extended attribute has the separator and the value at the end of its name.
inline constexpr const char* kProofAttribute = "trusted.etcfs.proof";
inline constexpr char kProofSeparator = '@';
inline constexpr std::size_t kProofBytes = 32;

// Starts a request.
struct SubmitArgument {
  std::uint32_t length = 0;
  std::array<char, 4092 - kProofBytes> bytes{};
  std::array<char, kProofBytes> proof{};
};

// Waits a moment for the request, and returns its progress or the next part of its reply.
struct PollArgument {
  enum State : std::uint32_t { kRunning, kPartOfReply, kEndOfReply };
  State state = kRunning;
  std::uint32_t length = 0;
  std::uint64_t done = 0, total = 0;  // total 0: unknown
  std::array<char, 16000> bytes{};    // while running: the name of the phase
};

// Begins the name of a phase in which a request makes no progress of its own.
inline constexpr std::string_view kWaitingFor = "waiting for ";

inline constexpr unsigned kSubmitIoctl = _IOW(0xEC, 1, SubmitArgument);
inline constexpr unsigned kPollIoctl = _IOR(0xEC, 2, PollArgument);

}  // namespace etcfs::volume
