// The table of request handlers.
#include <cerrno>

#include "fuse/ops.h"
#include "fuse/procfs/program_access.h"
#include "fuse/request.h"

namespace etcfs::fuse {
namespace {

Handlers all_handlers() {
  Handlers ops{};
  add_namespace_ops(ops);
  add_attr_ops(ops);
  add_dir_ops(ops);
  add_file_ops(ops);
  add_ioctl_ops(ops);
  add_lock_ops(ops);
  return ops;
}

// False if the request is refused. Blocks.
bool admit(Request& req) {
  const std::optional<fs::ProgramAccess> access = access_of(req);
  if (!access || req.options().local_locks) return true;
  const Result<void> admitted = req.fs().admit(*access);
  if (admitted) return true;
  if (admitted.error() != Reason::kFenced) note_refused(req.fs(), req.header());
  req.error(admitted.error());
  return false;
}

}  // namespace

// After ENOSYS the kernel uses its own fallback and does not send that opcode again. EtcFS relies
// on this for POLL, BMAP and ACCESS.
void dispatch(Request& req) {
  static const Handlers handlers = all_handlers();
  const std::uint32_t opcode = req.opcode();
  if (opcode >= handlers.size() || !handlers[opcode]) return req.error(ENOSYS);
  if (admit(req)) handlers[opcode](req);
}

}  // namespace etcfs::fuse
