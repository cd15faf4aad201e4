// Client sends control requests to the daemon of a local mount. Its calls block the thread.
#pragma once

#include <functional>
#include <string>
#include <string_view>

#include "block/uring_files.h"
#include "meta/schema/control.h"

namespace etcfs::volume {

inline constexpr const char* kNoAuthority =
    "only root may do that, and it needs the capability CAP_SYS_ADMIN";

// Sends a control request to the mount of `path`. If the daemon refuses it with EPERM, sends it
// again with the proof (volume/control_ioctl.h). `send` returns 0 or an errno, and so does this.
int with_authority(const std::string& path, const std::function<int(std::string_view proof)>& send);

class Client {
 public:
  using OnProgress =
      std::function<void(std::string_view phase, std::uint64_t done, std::uint64_t total)>;

  // `mountpoint` must show the root of the filesystem. call() reports if it cannot be opened.
  // Destroying the client removes its temporary snapshots, and cancels a request in progress.
  explicit Client(std::string mountpoint) : mountpoint_(std::move(mountpoint)) {}

  // Every failure is a reply with an errno and a message. After ECONNRESET the request may or may
  // not have been carried out.
  meta::ControlReply call(const meta::ControlRequest& request, const OnProgress& on_progress = {});
  const std::string& mountpoint() const { return mountpoint_; }

 private:
  meta::ControlReply failure(int error) const;

  const std::string mountpoint_;
  block::Fd root_;
};

}  // namespace etcfs::volume
