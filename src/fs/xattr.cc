// Extended attributes: small ones, in the inode's record.
#include <algorithm>

#include "base/log.h"
#include "fs/advisory/lock_report.h"
#include "fs/durability/sync_request.h"
#include "fs/impl.h"
#include "input/values.h"
#include "meta/schema/features.h"
#include "meta/schema/xattrs.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kMostXattrBytes = 32 * kKiB;  // of one inode, names and values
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

Result<void> check_room(const Core& c, const meta::Inode& rec, std::string_view name,
                        std::string_view value) {
  std::size_t bytes = name.size() + value.size();
  for (const auto& x : rec.xattrs)
    if (x.first != name) bytes += x.first.size() + x.second.size();
  const std::string* old = meta::find_xattr(rec, name);
  const std::size_t count = rec.xattrs.size() + (old ? 0 : 1);
  if (bytes > kMostXattrBytes && bytes + count * kXattrOverhead > kMaxXattrRecordBytes)
    return Reason::kNoSpace;
  if ((!old || value.size() > old->size()) && c.limits.full()) return Reason::kMetadataFull;
  return {};
}

// Runs `edit` on the record under its exclusive lock and commits the result. Blocks.
Result<void> change_xattr(Core& c, const Caller& caller, Ino ino, std::string_view name,
                          const std::function<Result<void>(meta::Inode&)>& edit) {
  ETCFS_TRY(const StepNo done, c.runner.run(Access::kChange, [&](Attempt& a) -> Result<StepNo> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kExclusive));
    if (!permissions::may_change_xattr(caller, inode->rec, name)) return Reason::kPermission;
    ETCFS_CHECK(edit(inode->rec));
    inode->rec.ctime = wall_now();
    return c.writer.commit_attributes(caller, *inode);
  }));
  return c.runner.finish(done);
}

Result<void> set_acl(Core& c, const Caller& caller, Ino ino, std::string_view name,
                     std::string_view value) {
  ETCFS_TRY(const Acl acl, Acl::decode(value));
  const bool stored = name == kDefaultAcl || acl.extended();  // otherwise it is a chmod
  if (stored) ETCFS_CHECK(c.limits.require_feature(meta::kFeatureAcl));
  return change_xattr(c, caller, ino, name, [&](meta::Inode& rec) -> Result<void> {
    if (name == kDefaultAcl && !S_ISDIR(rec.mode)) return Reason::kAccess;
    if (stored) ETCFS_CHECK(check_room(c, rec, name, value));
    if (name == kDefaultAcl)
      meta::put_xattr(rec, name, value);
    else
      permissions::set_access_acl(caller, rec, acl);
    c.d.kernel.invalidate_attributes(ino);  // a mount made without ACL support keeps the old mode
    return {};
  });
}

Result<void> trim(Core& c, const Caller& caller) {
  if (caller.uid != 0) return Reason::kPermission;
  ETCFS_TRY(const std::uint64_t blocks, c.d.space.trim());
  ETCFS_LOG_INFO("free space discarded", log::field("blocks", blocks));
  return {};
}

}  // namespace

Result<std::string> Filesystem::getxattr(Ino ino, std::string_view name) {
  Impl& c = *impl_;
  if (name == kEvacuateRequest) return c.mover.progress();
  if (name.starts_with(kLocksRequest))
    if (const auto first = input::parse_count(name.substr(kLocksRequest.size())))
      return c.advisory.report(*first);
  if (name == kSyncRequest) {
    ETCFS_CHECK(syncfs());
    return std::string();
  }
  ETCFS_CHECK(check_xattr_name(name));
  // Permission checks and ls -l read these of the mount point.
  if (ino == kRootIno && (is_acl_name(name) || name == "security.selinux") &&
      c.mount_point.unreachable())
    return value_of(c.cache.root()->rec, name);
  return c.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kShared));
    if (is_acl_name(name) && !inode->gone) {
      c.copies.note_acl(*inode);
    }
    return value_of(inode->rec, name);
  });
}

Result<std::string> Filesystem::listxattr(const Caller& caller, Ino ino) {
  Impl& c = *impl_;
  return c.runner.run(Access::kRead, [&](Attempt& a) -> Result<std::string> {
    auto inode = a.inode_or_removed(ino, LockMode::kShared);
    if (!inode) return inode.error();
    std::string names;
    for (const auto& [name, value] : (*inode)->rec.xattrs)
      if (permissions::may_list_xattr(caller, name)) names.append(name).push_back('\0');
    return names;
  });
}

Result<void> Filesystem::setxattr(const Caller& caller, Ino ino, std::string_view name,
                                  std::string_view value, XattrMode mode) {
  Impl& c = *impl_;
  if (name == kMoveRequest) return c.mover.join(caller, value);
  if (name == kEvacuateRequest) return c.mover.evacuate(caller, value);
  if (name == kSyncRequest) return syncfs();
  if (name == kTrimRequest) return trim(c, caller);
  ETCFS_CHECK(check_xattr_name(name));
  c.limits.settle();
  if (is_acl_name(name)) return set_acl(c, caller, ino, name, value);
  return change_xattr(c, caller, ino, name, [&](meta::Inode& rec) -> Result<void> {
    const bool there = meta::find_xattr(rec, name) != nullptr;
    if (there && mode == XattrMode::kCreate) return Reason::kExists;
    if (!there && mode == XattrMode::kReplace) return Reason::kNoAttribute;
    ETCFS_CHECK(check_room(c, rec, name, value));
    meta::put_xattr(rec, name, value);
    return {};
  });
}

Result<void> Filesystem::removexattr(const Caller& caller, Ino ino, std::string_view name) {
  ETCFS_CHECK(check_xattr_name(name));
  return change_xattr(*impl_, caller, ino, name, [name](meta::Inode& rec) -> Result<void> {
    if (!meta::erase_xattr(rec, name) && !is_acl_name(name)) return Reason::kNoAttribute;
    return {};
  });
}

}  // namespace etcfs::fs
