// ControlSessions: the clients of VolumeService, by their handle of the root directory. A request
// runs in a fiber of its own, so that the client can poll its progress (volume/control_ioctl.h).
#pragma once

#include "fs/volumes/volume_service.h"
#include "rt/wait_account.h"
#include "volume/control_ioctl.h"

namespace etcfs::fs {

class ControlSessions {
 public:
  struct Deps {
    Lifecycle& lifecycle;
    const VolumeService& service;
  };
  explicit ControlSessions(const Deps& deps) : d_(deps) {}

  // Runs one request. Blocks.
  meta::ControlReply call(Handle handle, const meta::ControlRequest& request);

  // kBusy while the previous request is running.
  Result<void> submit(Handle handle, std::string_view request);
  // Blocks for a moment. kNoAttribute if there is no request.
  Result<void> poll(Handle handle, volume::PollArgument& out);
  // Cancels the request, and gives up the temporary snapshots. Does not block.
  void close(Handle handle);

 private:
  struct Session {
    Task task;
    VolumeService::Temporaries temporaries;
    bool running = false;
    const rt::WaitAccount* waits = nullptr;  // of the request's fiber, while that runs
    std::optional<std::string> reply;        // what has not been polled yet
    rt::Condition ended;
  };
  using SessionRef = std::shared_ptr<Session>;

  SessionRef open(Handle handle);

  const Deps d_;
  std::map<Handle, SessionRef> sessions_;
};

}  // namespace etcfs::fs
