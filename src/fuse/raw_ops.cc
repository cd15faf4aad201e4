// libfuse creates a fuse_req_t only for opcodes that it knows. A raw request is therefore presented
// to it as BMAP, which EtcFS does not implement, and the BMAP handler looks at the real opcode.
#include "fuse/raw_ops.h"

#include <sys/syscall.h>

#include <cerrno>
#include <optional>

#include "fuse/ops.h"
#include "fuse/request.h"

namespace etcfs::fuse {
namespace {

// sync(2) and remounts send SYNCFS too but discard its result, so they must not consume the report
// of a loss. A caller that cannot be seen counts as syncfs(2).
bool discards_result(std::int32_t tid) {
  const std::optional<SystemCall> call = await_system_call(tid);
  return call && (call->number == SYS_sync || call->number == SYS_mount ||
                  call->number == SYS_fsconfig || call->number == SYS_umount2);
}

void sync_filesystem(fuse_req_t r) {
  Request req(r);
  req.result(discards_result(req.caller().pid) ? req.fs().sync() : req.fs().syncfs());
}

struct RawOp {
  std::uint32_t opcode;
  void (*handler)(fuse_req_t);
};

constexpr RawOp kRawOps[] = {
    {FUSE_TMPFILE, handle_tmpfile},
    {kOpStatx, handle_statx},
    {FUSE_SYNCFS, sync_filesystem},
};

const RawOp* find_raw_op(const void* request) {
  for (const RawOp& op : kRawOps)
    if (op.opcode == static_cast<const fuse_in_header*>(request)->opcode) return &op;
  return nullptr;
}

}  // namespace

void add_raw_ops(fuse_lowlevel_ops& ops) {
  ops.bmap = [](fuse_req_t r, fuse_ino_t, size_t, std::uint64_t) {
    const RawOp* op = find_raw_op(static_cast<Context*>(fuse_req_userdata(r))->raw);
    if (op) return op->handler(r);
    fuse_reply_err(r, ENOSYS);
  };
}

void dispatch(fuse_session* session, const fuse_buf& request) {
  if (!find_raw_op(request.mem)) return fuse_session_process_buf(session, &request);
  struct {
    fuse_in_header header;
    fuse_bmap_in unused;
  } carrier{*static_cast<const fuse_in_header*>(request.mem), {}};
  carrier.header.opcode = FUSE_BMAP;
  carrier.header.len = sizeof carrier;
  const fuse_buf buf{.size = sizeof carrier, .mem = &carrier};
  fuse_session_process_buf(session, &buf);
}

}  // namespace etcfs::fuse
