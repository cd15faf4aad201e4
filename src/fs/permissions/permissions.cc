#include "fs/permissions/permissions.h"

#include <fcntl.h>
#include <linux/capability.h>
#include <sys/stat.h>
#include <unistd.h>

#include <algorithm>

#include "meta/schema/xattrs.h"

namespace etcfs::fs::permissions {
namespace {

constexpr std::string_view kFileCapabilities = "security.capability";
constexpr std::uint32_t kSetUid = S_ISUID, kSetGid = S_ISGID, kRwxBits = 0777;

bool maps(const std::vector<IdRange>& ranges, std::uint32_t id) {
  return std::any_of(ranges.begin(), ranges.end(),
                     [id](IdRange range) { return id - range.first < range.count; });
}

// `applies` says whether a capability held in another user namespace counts.
template <class Applies>
bool has_capability(const Identity& caller, int capability, Applies applies) {
  const Credentials* credentials = caller.credentials();
  if (!credentials) return caller.uid == 0;
  return (credentials->capabilities >> capability & 1) != 0 &&
         (!credentials->user_namespace || applies(*credentials->user_namespace));
}

bool capable_on_host(const Identity& caller, int capability) {
  return has_capability(caller, capability, [](const UserNamespace&) { return false; });
}

bool capable_over(const Identity& caller, const meta::Inode& inode, int capability) {
  return has_capability(caller, capability, [&inode](const UserNamespace& space) {
    return maps(space.uids, inode.uid) && maps(space.gids, inode.gid);
  });
}

bool in_group(const Identity& caller, std::uint32_t gid) {
  if (caller.gid == gid) return true;
  const Credentials* credentials = caller.credentials();
  return credentials && std::count(credentials->groups.begin(), credentials->groups.end(), gid) > 0;
}

bool may_keep_setgid(const Identity& caller, const meta::Inode& inode) {
  return in_group(caller, inode.gid) || capable_over(caller, inode, CAP_FSETID);
}

// Repeats a check that the kernel made with its cached group. If the caller's groups are unknown,
// the kernel's decision stands.
bool may_add_setgid(const Identity& caller, const meta::Inode& inode) {
  return may_keep_setgid(caller, inode) || !caller.credentials();
}

std::uint32_t without_set_id(const Identity& caller, const meta::Inode& inode) {
  const bool setgid_goes =
      (inode.mode & kSetGid) && ((inode.mode & S_IXGRP) || !may_keep_setgid(caller, inode));
  return inode.mode & ~(kSetUid | (setgid_goes ? kSetGid : 0));
}

Result<Acl> access_acl(const meta::Inode& inode) {
  const std::string* stored = meta::find_xattr(inode, kAccessAcl);
  return stored ? Acl::decode(*stored) : Result<Acl>(Acl::from_mode(inode.mode));
}

void store_access_acl(meta::Inode& inode, const Acl& acl) {
  inode.mode = (inode.mode & ~kRwxBits) | acl.mode();
  if (acl.extended())
    meta::put_xattr(inode, kAccessAcl, acl.encode());
  else
    meta::erase_xattr(inode, kAccessAcl);
}

// The kernel sends a SETATTR without fields for chown(-1, -1), and before it writes to a set-id
// file.
bool is_empty(const SetAttr& set) {
  return !set.mode && !set.uid && !set.gid && !set.size && !set.atime && !set.mtime;
}

bool opens_for_change(int open_flags) {
  return (open_flags & O_ACCMODE) != O_RDONLY || (open_flags & O_TRUNC);
}

}  // namespace

bool acts_as_owner(const Identity& caller, const meta::Inode& inode) {
  return caller.uid == 0 || caller.uid == inode.uid ||
         has_capability(caller, CAP_FOWNER, [&inode](const UserNamespace& space) {
           return maps(space.uids, inode.uid);
         });
}

bool may_remove(const Identity& caller, const meta::Inode& directory, const meta::Inode& victim) {
  if (is_protected(directory) || is_protected(victim)) return false;
  return !(directory.mode & S_ISVTX) || caller.uid == directory.uid ||
         acts_as_owner(caller, victim);
}

bool may_write(const meta::Inode& inode, bool append) {
  return append ? !is_immutable(inode) : !is_protected(inode);
}

bool flags_allow_open(const meta::Inode& inode, int open_flags) {
  return !opens_for_change(open_flags) ||
         may_write(inode, (open_flags & (O_APPEND | O_TRUNC)) == O_APPEND);
}

bool certainly_may_open(const Identity& caller, const meta::Inode& directory,
                        const meta::Inode& file, int open_flags) {
  if (capable_over(caller, file, CAP_DAC_OVERRIDE)) return true;
  const bool owns = caller.uid == file.uid;
  if ((directory.mode & S_ISVTX) && !owns) return false;  // fs.protected_regular may apply
  const unsigned wanted =
      (opens_for_change(open_flags) ? W_OK : 0) | ((open_flags & O_ACCMODE) != O_WRONLY ? R_OK : 0);
  const Result<Acl> acl = access_acl(file);
  if (!acl) return false;
  if (!owns && !caller.credentials())  // any group entry may apply
    return !acl->extended() && (file.mode >> 3 & file.mode & wanted) == wanted;
  return acl->grants({caller.uid, [&caller](std::uint32_t gid) { return in_group(caller, gid); }},
                     {file.uid, file.gid}, wanted);
}

bool may_set_attributes(const Identity& caller, const meta::Inode& inode, const SetAttr& set,
                        bool open_for_writing) {
  if (is_immutable(inode)) return false;
  if (is_empty(set))
    return open_for_writing || S_ISDIR(inode.mode) || without_set_id(caller, inode) == inode.mode ||
           acts_as_owner(caller, inode);
  // A writer may only set both times to now. A truncate sets the modification time alone.
  const bool one_time = !set.size && set.atime.has_value() != set.mtime.has_value();
  const bool chosen_times =
      one_time || (set.atime && !set.atime->now) || (set.mtime && !set.mtime->now);
  const bool chown = set.uid || set.gid;
  if (is_protected(inode)) return !set.mode && !chown && !set.size && !chosen_times;
  // Kernels before 5.11 send a writer's clearing of set-id bits as a chmod.
  const std::uint32_t mode = set.mode.value_or(inode.mode) & ALLPERMS;
  const std::uint32_t old_mode = inode.mode & ALLPERMS;
  const bool chmod = (mode | (old_mode & (kSetUid | kSetGid))) != old_mode;
  if (!chmod && !chosen_times && !chown) return true;
  return acts_as_owner(caller, inode) || (chown && capable_over(caller, inode, CAP_CHOWN));
}

bool may_set_flags(const Identity& caller, const meta::Inode& inode, std::uint32_t flags) {
  const std::uint32_t changed = inode.flags ^ flags;
  if (changed != 0 && (inode.flags & flags & kImmutable)) return false;
  return acts_as_owner(caller, inode) &&
         (!(changed & (kImmutable | kAppendOnly)) || capable_on_host(caller, CAP_LINUX_IMMUTABLE));
}

bool may_change_xattr(const Identity& caller, const meta::Inode& inode, std::string_view name) {
  return !is_protected(inode) && (!is_acl_name(name) || acts_as_owner(caller, inode));
}

bool may_list_xattr(const Identity& caller, std::string_view name) {
  return !name.starts_with("trusted.") || capable_on_host(caller, CAP_SYS_ADMIN);
}

Result<meta::Inode> new_inode(const Identity& caller, const meta::Inode& directory,
                              std::uint32_t mode) {
  meta::Inode inode{.mode = mode, .uid = caller.uid, .gid = caller.gid};
  if (directory.mode & kSetGid) {
    inode.gid = directory.gid;
    if (S_ISDIR(mode))
      inode.mode |= kSetGid;
    else if ((mode & kSetGid) && (mode & S_IXGRP) && !may_add_setgid(caller, directory))
      inode.mode &= ~kSetGid;
  }
  if (S_ISLNK(mode)) return inode;
  if (S_ISDIR(mode) || S_ISREG(mode)) inode.flags = directory.flags & (kNoDump | kNoAtime);
  const std::string* inherited = meta::find_xattr(directory, kDefaultAcl);
  if (!inherited) {
    inode.mode &= ~(caller.umask & kRwxBits);
    return inode;
  }
  Result<Acl> acl = Acl::decode(*inherited);
  if (!acl) return Reason::kCorrupt;
  acl->set_mode(acl->mode() & mode);
  store_access_acl(inode, *acl);
  if (S_ISDIR(mode)) meta::put_xattr(inode, kDefaultAcl, *inherited);
  return inode;
}

std::string listed_xattrs(const Identity& caller, const meta::Inode& inode) {
  std::string names;
  for (const auto& [name, value] : inode.xattrs)
    if (may_list_xattr(caller, name)) names.append(name).push_back('\0');
  return names;
}

void set_mode_and_owner(const Identity& caller, meta::Inode& inode, const SetAttr& set) {
  const bool chown =
      set.uid || set.gid || (is_empty(set) && !is_protected(inode) && acts_as_owner(caller, inode));
  if (!S_ISDIR(inode.mode) && (chown || set.size))
    remove_privileges(caller, inode, chown || set.kill_suidgid);
  inode.uid = set.uid.value_or(inode.uid);
  inode.gid = set.gid.value_or(inode.gid);
  if (!set.mode) return;
  inode.mode = (inode.mode & S_IFMT) | (*set.mode & ALLPERMS);
  if ((inode.mode & kSetGid) && !may_add_setgid(caller, inode)) inode.mode &= ~kSetGid;
  if (Result<Acl> acl = access_acl(inode)) {
    acl->set_mode(inode.mode);
    store_access_acl(inode, *acl);
  }
}

void set_access_acl(const Identity& caller, meta::Inode& inode, const Acl& acl) {
  store_access_acl(inode, acl);
  if ((inode.mode & kSetGid) && !may_keep_setgid(caller, inode)) inode.mode &= ~kSetGid;
}

bool write_clears_set_id(const Identity& caller, const meta::Inode& inode) {
  return (inode.mode & (kSetUid | kSetGid)) && !capable_on_host(caller, CAP_FSETID);
}

bool loses_privileges(const Identity& caller, const meta::Inode& inode, bool set_id) {
  return (set_id && without_set_id(caller, inode) != inode.mode) ||
         meta::find_xattr(inode, kFileCapabilities);
}

bool remove_privileges(const Identity& caller, meta::Inode& inode, bool set_id) {
  const std::uint32_t before = inode.mode;
  if (set_id) inode.mode = without_set_id(caller, inode);
  return meta::erase_xattr(inode, kFileCapabilities) || inode.mode != before;
}

}  // namespace etcfs::fs::permissions
