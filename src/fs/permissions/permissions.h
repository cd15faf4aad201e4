// The permission rules of EtcFS, as pure functions of a caller and inode records. They follow ext4.
//
// The kernel checks mode bits and ACLs before it sends a request (default_permissions). This module
// has the rest: the ownership checks, for which the kernel uses a cached owner that another node
// may have changed; inode flags; inheritance; and the clearing of set-id bits.
//
// A function consults Identity::credentials() only if the ids in the request do not decide the
// case. A caller without credentials has all capabilities if its uid is 0, and none otherwise.
#pragma once

#include <cstdint>
#include <string_view>

#include "base/result.h"
#include "fs/permissions/acl.h"
#include "fs/types.h"
#include "meta/schema/records.h"

namespace etcfs::fs::permissions {

// The values of FS_*_FL in <linux/fs.h>.
inline constexpr std::uint32_t kImmutable = 0x10, kAppendOnly = 0x20, kNoDump = 0x40,
                               kNoAtime = 0x80;
inline constexpr std::uint32_t kSupportedFlags = kImmutable | kAppendOnly | kNoDump | kNoAtime;

inline bool is_immutable(const meta::Inode& inode) { return (inode.flags & kImmutable) != 0; }
// Immutable or append-only: existing contents, attributes and names may not change.
inline bool is_protected(const meta::Inode& inode) {
  return (inode.flags & (kImmutable | kAppendOnly)) != 0;
}

bool acts_as_owner(const Identity& caller, const meta::Inode& inode);
// Unlink, rmdir, or rename from or onto an entry of `directory`.
bool may_remove(const Identity& caller, const meta::Inode& directory, const meta::Inode& victim);
bool may_write(const meta::Inode& inode, bool append);
bool flags_allow_open(const meta::Inode& inode, int open_flags);
// For a CREATE that finds a file which the kernel has not checked. False means that the open is
// forbidden or that only the kernel can decide.
bool certainly_may_open(const Identity& caller, const meta::Inode& directory,
                        const meta::Inode& file, int open_flags);
bool may_set_attributes(const Identity& caller, const meta::Inode& inode, const SetAttr& set,
                        bool open_for_writing);
bool may_set_flags(const Identity& caller, const meta::Inode& inode, std::uint32_t flags);
bool may_change_xattr(const Identity& caller, const meta::Inode& inode, std::string_view name);
bool may_list_xattr(const Identity& caller, std::string_view name);
// Those names, each followed by a NUL.
std::string listed_xattrs(const Identity& caller, const meta::Inode& inode);

// The mode, owner, group, ACLs and flags of an inode created in `directory`. `mode` has the file
// type, and the umask is not yet applied. kCorrupt: the default ACL does not decode.
Result<meta::Inode> new_inode(const Identity& caller, const meta::Inode& directory,
                              std::uint32_t mode);
// Applies the mode, owner and group of `set`, with their effects on set-id bits, file capabilities
// and the access ACL.
void set_mode_and_owner(const Identity& caller, meta::Inode& inode, const SetAttr& set);
// Also sets the permission bits.
void set_access_acl(const Identity& caller, meta::Inode& inode, const Acl& acl);

// Whether this caller's change of contents clears set-id bits. WRITE and SETATTR carry the kernel's
// answer instead.
bool write_clears_set_id(const Identity& caller, const meta::Inode& inode);
// Whether remove_privileges() would change the record.
bool loses_privileges(const Identity& caller, const meta::Inode& inode, bool set_id);
// After a change of contents: removes file capabilities, and with `set_id` the set-id bits. True if
// the record changed.
bool remove_privileges(const Identity& caller, meta::Inode& inode, bool set_id);

}  // namespace etcfs::fs::permissions
