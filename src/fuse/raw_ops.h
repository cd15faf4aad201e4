// Dispatch of requests, including opcodes that libfuse 3.14 does not know.
//
// A raw handler is written like any other: it constructs a Request from its fuse_req_t, reads its
// arguments with Request::arg() and replies once. Interrupts and replay work as usual. libfuse does
// not parse the arguments, so Caller::umask is 0. To add one, extend the table in raw_ops.cc.
#pragma once

#include "fuse/protocol.h"

namespace etcfs::fuse {

void add_raw_ops(fuse_lowlevel_ops& ops);

// Runs the handler of `request`, to which Context::raw must point. Blocks while the handler does.
void dispatch(fuse_session* session, const fuse_buf& request);

}  // namespace etcfs::fuse
