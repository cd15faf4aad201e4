// LateCalls: the system calls that have waited for a rejoin. Such a call must not change what
// another node has changed meanwhile.
//
// The request that waits is often only the lookup of the call's path. Its thread therefore stays
// late until it sends a request of another kind.
#pragma once

#include <map>

#include "fs/filesystem.h"
#include "fuse/protocol.h"

namespace etcfs::fuse {

class LateCalls {
 public:
  bool has_thread_of(const fuse_in_header& request) const {
    const auto late = until_.find(request.pid);
    return late != until_.end() && rt::now() < late->second;
  }
  void note_served(const fuse_in_header& request);  // one that was late

  // Whether the request would overwrite, remove or move an inode that another node has changed. A
  // descriptor's own state decides about writes. Blocks.
  static Result<bool> is_overtaken(fs::Filesystem& fs, const fuse_in_header& request);

 private:
  std::map<std::uint32_t, Time> until_;  // by thread
};

}  // namespace etcfs::fuse
