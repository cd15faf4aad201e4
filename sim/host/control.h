// A control request through a session of its own, as etcfsctl sends it.
#pragma once

#include "fs/filesystem.h"

namespace etcfs::sim {

// The result is that of the session. `reply` has the request's own error.
inline Result<void> send_control(fs::Filesystem& fs, const meta::ControlRequest& request,
                                 meta::ControlReply& reply) {
  ETCFS_TRY(const fs::OpenReply session, fs.opendir(kRootIno));
  reply = fs.control(session.handle, request);
  return fs.releasedir(kRootIno, session.handle);
}

}  // namespace etcfs::sim
