// The handlers of the session, one file per subject. Each calls one method of Filesystem and
// answers at once. Only src/fuse/*.cc include this, and the simulator's tests of successors.
#pragma once

#include <array>

#include "fs/filesystem.h"
#include "fuse/protocol.h"

namespace etcfs::fuse {

class Request;

// A request that comes again after it had been done, by a predecessor of this process or by an
// earlier Filesystem: answers it as that would have. False: it has not been done. Blocks.
bool answer_again(fs::Filesystem& fs, MemoryFile* memory, int fd, const fuse_in_header& header);

// Runs the handler for the request's opcode, and blocks while that does.
void dispatch(Request& req);

using Handlers = std::array<void (*)(Request&), kOpStatx + 1>;  // by opcode
void add_namespace_ops(Handlers& ops);
void add_attr_ops(Handlers& ops);
void add_dir_ops(Handlers& ops);
void add_file_ops(Handlers& ops);
void add_ioctl_ops(Handlers& ops);
void add_lock_ops(Handlers& ops);

}  // namespace etcfs::fuse
