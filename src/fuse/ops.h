// The handlers of the session, one file per subject. Each calls one method of Filesystem and
// answers at once. Only src/fuse/*.cc include this, and the simulator's tests of successors.
#pragma once

#include "fs/filesystem.h"
#include "fuse/protocol.h"

namespace etcfs::fuse {

// libfuse's userdata. `raw` is the request being started: libfuse drops fields that we need. Valid
// from the start of a handler to its first blocking call; Request keeps the pointer.
struct Context {
  fs::Filesystem* fs = nullptr;
  bool local_locks = false;  // see SessionOptions
  std::function<void()> before_control;  // likewise
  const void* raw = nullptr;
  block::Buffer* written = nullptr;  // where the bytes of this WRITE are; null: behind its header
  const bool* abandoned = nullptr;   // see kill_watch.h; valid for as long as the handler runs
  bool* again =
      nullptr;  // to be set instead of an answer: the node's epoch was over before it began
};

// A request that comes again after it had been done, by a predecessor of this process or by an
// earlier Filesystem: answers it as that would have. False: it has not been done. Blocks.
bool answer_again(fs::Filesystem& fs, MemoryFile* memory, int fd, const fuse_in_header& header);

// Handlers of opcodes that libfuse does not know (raw_ops.h).
void handle_statx(fuse_req_t r);
void handle_tmpfile(fuse_req_t r);

void add_namespace_ops(fuse_lowlevel_ops& ops);
void add_attr_ops(fuse_lowlevel_ops& ops);
void add_dir_ops(fuse_lowlevel_ops& ops);
void add_file_ops(fuse_lowlevel_ops& ops);
void add_ioctl_ops(fuse_lowlevel_ops& ops);
void add_lock_ops(fuse_lowlevel_ops& ops);

}  // namespace etcfs::fuse
