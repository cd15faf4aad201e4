#include "fs/attributes/xattr_ops.h"

#include <sys/stat.h>

#include "fs/permissions/permissions.h"
#include "meta/schema/features.h"
#include "meta/schema/xattrs.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxXattrBytes = 32 * kKiB;  // of one inode, names and values
// Few attributes may take more, so that a value of Linux's maximum size fits. This limit includes
// the overhead of each attribute, which keeps the record within what a transaction allows for it.
constexpr std::size_t kMaxXattrRecordBytes = 66 * kKiB, kXattrOverhead = 16;

Result<void> check_xattr_name(std::string_view name) {
  if (name.empty() || name.size() > 255) return Reason::kRange;
  for (std::string_view ns : {"user.", "trusted.", "security."})
    if (name.starts_with(ns)) return {};
  if (is_acl_name(name)) return {};
  return Reason::kNotSupported;
}

Result<std::string> value_of(const meta::Inode& rec, std::string_view name) {
  const std::string* value = meta::find_xattr(rec, name);
  if (!value) return Reason::kNoAttribute;
  return *value;
}

}  // namespace

Result<std::string> XattrOps::getxattr(Ino ino, std::string_view name) {
  ETCFS_CHECK(check_xattr_name(name));
  // Permission checks and ls -l read these of the mount point.
  if (ino == kRootIno && (is_acl_name(name) || name == "security.selinux") &&
      d_.mount_point.unreachable())
    return value_of(d_.cache.root()->rec, name);
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kShared));
    if (is_acl_name(name)) d_.kernel.note_acl_read(*inode);
    return value_of(inode->rec, name);
  });
}

Result<std::string> XattrOps::listxattr(const Caller& caller, Ino ino) {
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    auto inode = a.inode_or_removed(ino, LockMode::kShared);
    if (!inode) return inode.error();
    return permissions::listed_xattrs(caller, (*inode)->rec);
  });
}

Result<void> XattrOps::setxattr(const Caller& caller, Ino ino, std::string_view name,
                                std::string_view value, XattrMode mode) {
  ETCFS_CHECK(check_xattr_name(name));
  d_.limits.settle();
  if (is_acl_name(name)) return set_acl(caller, ino, name, value);
  return change_xattr(caller, ino, name, [&](meta::Inode& rec) -> Result<void> {
    const bool there = meta::find_xattr(rec, name) != nullptr;
    if (there && mode == XattrMode::kCreate) return Reason::kExists;
    if (!there && mode == XattrMode::kReplace) return Reason::kNoAttribute;
    ETCFS_CHECK(check_room(rec, name, value));
    meta::put_xattr(rec, name, value);
    return {};
  });
}

Result<void> XattrOps::removexattr(const Caller& caller, Ino ino, std::string_view name) {
  ETCFS_CHECK(check_xattr_name(name));
  return change_xattr(caller, ino, name, [name](meta::Inode& rec) -> Result<void> {
    if (!meta::erase_xattr(rec, name) && !is_acl_name(name)) return Reason::kNoAttribute;
    return {};
  });
}

Result<void> XattrOps::check_room(const meta::Inode& rec, std::string_view name,
                                  std::string_view value) const {
  std::size_t bytes = name.size() + value.size();
  for (const auto& x : rec.xattrs)
    if (x.first != name) bytes += x.first.size() + x.second.size();
  const std::string* old = meta::find_xattr(rec, name);
  const std::size_t count = rec.xattrs.size() + (old ? 0 : 1);
  if (bytes > kMaxXattrBytes && bytes + count * kXattrOverhead > kMaxXattrRecordBytes)
    return Reason::kNoSpace;
  if ((!old || value.size() > old->size()) && d_.limits.full()) return Reason::kMetadataFull;
  return {};
}

Result<void> XattrOps::change_xattr(const Caller& caller, Ino ino, std::string_view name,
                                    const std::function<Result<void>(meta::Inode&)>& edit) {
  ETCFS_TRY(const StepNo done, d_.runner.run_freeing([&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kExclusive));
    if (!permissions::may_change_xattr(caller, inode->rec, name)) return Reason::kPermission;
    meta::Inode edited = inode->rec;
    ETCFS_CHECK(edit(edited));
    const Amount more = meta::inode_usage(edited) - meta::inode_usage(inode->rec);
    if (!inode->gone) ETCFS_CHECK(a.require_quota(edited.volume, more));
    inode->rec = std::move(edited);
    inode->rec.ctime = wall_now();
    return d_.writer.commit_attributes(caller, *inode);
  }));
  return d_.runner.finish(ino, done);
}

Result<void> XattrOps::set_acl(const Caller& caller, Ino ino, std::string_view name,
                               std::string_view value) {
  ETCFS_TRY(const Acl acl, Acl::decode(value));
  const bool stored = name == kDefaultAcl || acl.extended();  // otherwise it is a chmod
  if (stored) ETCFS_CHECK(d_.limits.require_feature(meta::kFeatureAcl));
  return change_xattr(caller, ino, name, [&](meta::Inode& rec) -> Result<void> {
    if (name == kDefaultAcl && !S_ISDIR(rec.mode)) return Reason::kAccess;
    if (stored) ETCFS_CHECK(check_room(rec, name, value));
    if (name == kDefaultAcl)
      meta::put_xattr(rec, name, value);
    else
      permissions::set_access_acl(caller, rec, acl);
    d_.kernel.attributes_changed(ino);  // a mount made without ACL support keeps the old mode
    return {};
  });
}

}  // namespace etcfs::fs
