// Advisory locks: fcntl, OFD (which the kernel sends like fcntl's) and flock.
#include "fuse/ops.h"
#include "fuse/reply.h"
#include "fuse/request.h"

namespace etcfs::fuse {
namespace {

void getlk(Request& req) {
  const Result<fs::LockRequest> found =
      req.fs().getlk(req.ino(), to_lock_request(req.arg<fuse_lk_in>()));
  if (!found) return req.error(found.error());
  req.payload(to_lk_out(*found));
}

void setlk(Request& req) {
  const auto& in = req.arg<fuse_lk_in>();
  const bool wait = req.opcode() == FUSE_SETLKW;
  req.result(req.fs().setlk(req.caller(), req.ino(), in.fh, to_lock_request(in), wait));
}

}  // namespace

void add_lock_ops(Handlers& ops) {
  ops[FUSE_GETLK] = getlk;
  ops[FUSE_SETLK] = setlk;
  ops[FUSE_SETLKW] = setlk;
}

}  // namespace etcfs::fuse
