#include "fs/attributes/xattr_ops.h"

#include "fs/permissions/permissions.h"
#include "meta/schema/xattrs.h"

namespace etcfs::fs {
namespace {

Result<std::string> value_of(const meta::Inode& rec, std::string_view name) {
  const std::string* value = meta::find_xattr(rec, name);
  if (!value) return Reason::kNoAttribute;
  return *value;
}

}  // namespace

Result<std::string> XattrOps::getxattr(Ino ino, std::string_view name) {
  ETCFS_CHECK(AttributeBody::check_xattr_name(name));
  return d_.router.run(
      {ino}, [&](Router::Remote& remote) { return remote.getxattr(name); },
      [&] { return getxattr_here(ino, name); });
}

Result<std::string> XattrOps::getxattr_here(Ino ino, std::string_view name) {
  // Permission checks and ls -l read these of the mount point.
  if (ino == kRootIno && (is_acl_name(name) || name == "security.selinux") &&
      d_.mount_point.unreachable())
    return value_of(d_.mount_point.root().rec(), name);
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    a.allow_rerouting();
    ETCFS_TRY(const InodeRef inode, a.inode_to_inspect(ino));
    if (is_acl_name(name)) d_.kernel.note_acl_read(*inode);
    return value_of(inode->rec(), name);
  });
}

Result<std::string> XattrOps::listxattr(const Caller& caller, Ino ino) {
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    auto inode = a.inode_to_inspect(ino);
    if (!inode) return inode.error();
    return permissions::listed_xattrs(caller, (*inode)->rec());
  });
}

Result<void> XattrOps::change(const Caller& caller, Ino ino, const XattrChange& change) {
  ETCFS_CHECK(d_.body.prepare_xattr(change));
  return d_.router.run_here({ino, ino.is_directory() ? Use::kLock : Use::kBorrow},
                            [&] { return change_here(caller, ino, change); });
}

Result<void> XattrOps::change_here(const Caller& caller, Ino ino, const XattrChange& change) {
  const Access access = change.value ? Access::kRewrite : Access::kDelete;
  ETCFS_TRY(const StepNo done, d_.runner.run_freeing(access, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(const StepNo step, d_.body.change_xattr(a, caller, ino, change));
    if (step != StepNo{}) d_.reply_cache.record(caller, ino);
    // A mount made without ACL support would keep the old mode.
    if (change.value && is_acl_name(change.name)) d_.kernel.attributes_changed(ino);
    return step;
  }));
  return d_.runner.finish(ino, done);
}

}  // namespace etcfs::fs
