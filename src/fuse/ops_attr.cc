// Attributes: stat, chmod/chown/truncate/utimens, extended attributes, statfs; and syncfs.
#include <sys/syscall.h>
#include <sys/xattr.h>

#include <cerrno>
#include <string>

#include "fuse/authority.h"
#include "fuse/kernel_size.h"
#include "fuse/ops.h"
#include "fuse/procfs/write_checks.h"
#include "fuse/reply.h"
#include "fuse/request.h"
#include "volume/control_ioctl.h"

namespace etcfs::fuse {
namespace {

void getattr(Request& req) {
  if (is_own_question(req.caller().pid)) {
    const auto bound = attributes_of_bound_directory(req.ino());
    return req.attr(bound ? fs::AttrReply{*bound} : req.fs().known_attributes(req.ino()));
  }
  const bool through_handle = (req.arg<fuse_getattr_in>().getattr_flags & FUSE_GETATTR_FH) != 0;
  const Result<fs::AttrReply> reply = req.fs().getattr(req.ino());
  if (reply && !through_handle && meta::in_snapshots(req.ino()) &&
      is_write_check(req.caller(), reply->attr))
    return req.error(EROFS);
  req.attr(reply);
}

void setattr(Request& req) {
  fs::SetAttr set = to_set_attr(req.arg<fuse_setattr_in>());
  set.after_failed_write = set.size && req.failed_writers().contains(set.handle);
  req.attr(req.fs().setattr(req.caller(), req.ino(), set));
  if (set.after_failed_write && !req.must_repeat()) req.failed_writers().erase(set.handle);
}

// Size 0 asks for the length; a buffer that is too small is ERANGE.
void reply_value(Request& req, const Result<std::string>& value, std::size_t size) {
  if (!value) return req.error(value.error());
  if (size == 0) {
    fuse_getxattr_out out{};
    out.size = static_cast<std::uint32_t>(value->size());
    req.payload(out);
    return;
  }
  if (value->size() > size) return req.error(ERANGE);
  req.bytes(std::as_bytes(std::span(*value)));
}

void getxattr(Request& req) {
  const std::uint32_t size = req.arg<fuse_getxattr_in>().size;
  const char* const name = req.after(sizeof(fuse_getxattr_in));
  if (name == std::string_view(volume::kProofAttribute))
    return reply_value(req, authority_proof(), size);
  const auto admitted = admit_attribute(req.caller(), name);
  if (!admitted) return req.error(EPERM);
  if (is_control_attribute(name)) req.options().before_control();
  reply_value(req, req.fs().getxattr(req.ino(), *admitted), size);
}

void listxattr(Request& req) {
  reply_value(req, req.fs().listxattr(req.caller(), req.ino()), req.arg<fuse_getxattr_in>().size);
}

void setxattr(Request& req) {
  // Without FUSE_SETXATTR_EXT, the argument ends after its flags.
  const auto& in = req.arg<fuse_setxattr_in>();
  const std::string_view name = req.after(FUSE_COMPAT_SETXATTR_IN_SIZE);
  const std::string_view value(name.data() + name.size() + 1, in.size);
  fs::XattrMode mode;
  switch (in.flags) {
    case 0:
      mode = fs::XattrMode::kAny;
      break;
    case XATTR_CREATE:
      mode = fs::XattrMode::kCreate;
      break;
    case XATTR_REPLACE:
      mode = fs::XattrMode::kReplace;
      break;
    default:
      return req.error(EINVAL);
  }
  const auto admitted = admit_attribute(req.caller(), name);
  if (!admitted) return req.error(EPERM);
  if (is_control_attribute(name)) req.options().before_control();
  req.result(req.fs().setxattr(req.caller(), req.ino(), *admitted, value, mode));
}

void removexattr(Request& req) {
  req.result(req.fs().removexattr(req.caller(), req.ino(), req.after(0)));
}

void statfs(Request& req) {
  const Result<fs::StatFs> stat = req.fs().statfs(req.node() == 0 ? kRootIno : req.ino());
  if (!stat) return req.error(stat.error());
  fuse_statfs_out out{};
  out.st = to_statfs(*stat);
  req.payload(out);
}

void get_statx(Request& req) {
  const Result<fs::AttrReply> attributes = req.fs().getattr(req.ino());
  if (!attributes) return req.error(attributes.error());
  req.payload(to_statx_out(*attributes));
}

// sync(2) and remounts send SYNCFS too but discard its result, so they must not consume the report
// of a loss. A caller that cannot be seen counts as syncfs(2).
bool discards_result(std::int32_t tid) {
  const std::optional<SystemCall> call = await_system_call(tid);
  return call && (call->number == SYS_sync || call->number == SYS_mount ||
                  call->number == SYS_fsconfig || call->number == SYS_umount2);
}

void sync_filesystem(Request& req) {
  req.result(discards_result(req.caller().pid) ? req.fs().sync() : req.fs().syncfs());
}

}  // namespace

void add_attr_ops(Handlers& ops) {
  ops[FUSE_GETATTR] = getattr;
  ops[kOpStatx] = get_statx;
  ops[FUSE_SETATTR] = setattr;
  ops[FUSE_GETXATTR] = getxattr;
  ops[FUSE_LISTXATTR] = listxattr;
  ops[FUSE_SETXATTR] = setxattr;
  ops[FUSE_REMOVEXATTR] = removexattr;
  ops[FUSE_STATFS] = statfs;
  ops[FUSE_SYNCFS] = sync_filesystem;
}

}  // namespace etcfs::fuse
