#include "fs/bodies/attribute_body.h"

#include <sys/stat.h>

#include <utility>

#include "fs/permissions/permissions.h"
#include "meta/schema/features.h"
#include "meta/schema/xattrs.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxXattrBytes = 32 * kKiB;  // of one inode, names and values
// Few attributes may take more, so that a value of Linux's maximum size fits. This limit includes
// the overhead of each attribute, which keeps the record within what a transaction allows for it.
constexpr std::size_t kMaxXattrRecordBytes = 66 * kKiB, kXattrOverhead = 16;

// An access ACL without named entries is only a chmod.
bool is_stored(std::string_view name, const Acl& acl) {
  return name == kDefaultAcl || acl.extended();
}

}  // namespace

Result<InodeRef> AttributeBody::find(Attempt& a, Ino ino) {
  Result<InodeRef> inode = a.inode_to_inspect(ino);
  if (inode) return inode;
  // rm(1) calls rmdir only for what it can stat.
  if (inode.error() == Reason::kCorrupt && ino.is_directory())
    return Damage::substitute({ino, 0, entry_type(S_IFDIR)}, ino);
  // Most tree walks need the rest of an untouched family next.
  if (inode.error() == Reason::kRetry && a.usable(ino.family()).none())
    a.hint_all(ino.family(), LockMode::kShared);
  return inode;
}

Result<InodeRef> AttributeBody::lock_to_set(Attempt& a, const Identity& who, Ino ino,
                                            const SetAttr& set, bool open_for_writing) {
  ETCFS_TRY(InodeRef inode, a.inode_or_removed(ino, LockMode::kExclusive));
  ETCFS_CHECK(a.may_change(*inode));
  if (!permissions::may_set_attributes(who, inode->rec(), set, open_for_writing))
    return Reason::kPermission;
  if (set.size && !inode->is_regular())
    return inode->is_dir() ? Reason::kIsDirectory : Reason::kInvalid;
  const meta::Inode& rec = inode->rec();
  ETCFS_CHECK(a.require_transfer(inode, set.uid.value_or(rec.uid), set.gid.value_or(rec.gid)));
  return inode;
}

StepNo AttributeBody::set(const Identity& who, InodeState& inode, const SetAttr& set,
                          const Attempt* attempt) {
  const auto edit = [&, now = wall_now()](meta::Inode& rec) {
    permissions::set_mode_and_owner(who, rec, set);
    if (set.atime) rec.atime = set.atime->now ? now : set.atime->time;
    if (set.mtime) rec.mtime = set.mtime->now ? now : set.mtime->time;
    rec.ctime = set.ctime.value_or(now);
  };
  directory_changes_ += inode.is_dir();
  return d_.writer.commit(inode, edit, attempt);
}

Result<void> AttributeBody::prepare_flags(std::uint32_t flags) {
  if (flags & ~permissions::kSupportedFlags) return Reason::kNotSupported;
  return flags != 0 ? d_.limits.require_feature(meta::kFeatureInodeFlags) : Result<void>{};
}

Result<StepNo> AttributeBody::set_flags(Attempt& a, const Identity& who, Ino ino,
                                        std::uint32_t flags) {
  ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kExclusive));
  ETCFS_CHECK(a.may_change(*inode));
  if (!permissions::may_set_flags(who, inode->rec(), flags)) return Reason::kPermission;
  return d_.writer.commit(*inode, [flags](meta::Inode& rec) {
    rec.flags = flags;
    rec.ctime = wall_now();
  });
}

Result<void> AttributeBody::check_xattr_name(std::string_view name) {
  if (name.empty() || name.size() > 255) return Reason::kRange;
  for (std::string_view ns : {"user.", "trusted.", "security."})
    if (name.starts_with(ns)) return {};
  if (is_acl_name(name)) return {};
  return Reason::kNotSupported;
}

Result<void> AttributeBody::prepare_xattr(const XattrChange& change) {
  ETCFS_CHECK(check_xattr_name(change.name));
  if (!change.value) return {};
  if (!is_acl_name(change.name)) return {};
  ETCFS_TRY(const Acl acl, Acl::decode(*change.value));
  return is_stored(change.name, acl) ? d_.limits.require_feature(meta::kFeatureAcl)
                                     : Result<void>{};
}

Result<StepNo> AttributeBody::change_xattr(Attempt& a, const Identity& who, Ino ino,
                                           const XattrChange& change) {
  ETCFS_TRY(const InodeRef inode, a.inode_or_removed(ino, LockMode::kExclusive));
  ETCFS_CHECK(a.may_change(*inode));
  if (!permissions::may_change_xattr(who, inode->rec(), change.name)) return Reason::kPermission;
  meta::Inode edited = inode->rec();
  ETCFS_CHECK(edit_xattr(who, edited, change));
  const Amount more = meta::inode_usage(edited) - meta::inode_usage(inode->rec());
  if (!inode->gone()) ETCFS_CHECK(a.require_quota(QuotaScope::of(edited), more, more.metadata));
  edited.ctime = wall_now();
  directory_changes_ += inode->is_dir();
  return d_.writer.commit(*inode, [&](meta::Inode& rec) { rec = std::move(edited); });
}

Result<void> AttributeBody::edit_xattr(const Identity& who, meta::Inode& rec,
                                       const XattrChange& change) const {
  const auto& [name, value, mode] = change;
  if (!value)
    return meta::erase_xattr(rec, name) || is_acl_name(name) ? Result<void>{}
                                                             : Reason::kNoAttribute;
  if (is_acl_name(name)) {
    ETCFS_TRY(const Acl acl, Acl::decode(*value));
    if (name == kDefaultAcl && !S_ISDIR(rec.mode)) return Reason::kAccess;
    if (is_stored(name, acl)) ETCFS_CHECK(check_room(rec, name, *value));
    if (name == kDefaultAcl)
      meta::put_xattr(rec, name, *value);
    else
      permissions::set_access_acl(who, rec, acl);
    return {};
  }
  const bool there = meta::find_xattr(rec, name) != nullptr;
  if (there && mode == XattrMode::kCreate) return Reason::kExists;
  if (!there && mode == XattrMode::kReplace) return Reason::kNoAttribute;
  ETCFS_CHECK(check_room(rec, name, *value));
  meta::put_xattr(rec, name, *value);
  return {};
}

Result<void> AttributeBody::check_room(const meta::Inode& rec, std::string_view name,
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

}  // namespace etcfs::fs
