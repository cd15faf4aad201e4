// Acl: a valid POSIX access control list (acl(5)), and its encoding as an extended attribute.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "base/result.h"

namespace etcfs::fs {

inline constexpr std::string_view kAccessAcl = "system.posix_acl_access";
inline constexpr std::string_view kDefaultAcl = "system.posix_acl_default";

inline bool is_acl_name(std::string_view name) { return name == kAccessAcl || name == kDefaultAcl; }

class Acl {
 public:
  static Result<Acl> decode(std::string_view bytes);  // kInvalid
  static Acl from_mode(std::uint32_t mode);
  std::string encode() const;

  // The nine permission bits. The mask entry, if there is one, stands for the group.
  std::uint32_t mode() const;
  void set_mode(std::uint32_t mode);
  // False if the permission bits say the same as the ACL.
  bool extended() const { return entries_.size() > 3; }

  struct Subject {
    std::uint32_t uid;
    std::function<bool(std::uint32_t gid)> in_group;
  };
  struct Owner {
    std::uint32_t uid, gid;
  };
  // `wanted` is a combination of R_OK, W_OK and X_OK.
  bool grants(const Subject& subject, Owner owner, unsigned wanted) const;

 private:
  struct Entry {
    std::uint16_t tag;
    std::uint16_t permissions;
    std::uint32_t id;
  };
  Acl() = default;
  bool valid() const;
  std::size_t group_class() const { return entries_.size() - 2; }

  // Sorted by tag: owner, named users, owning group, named groups, mask, others.
  std::vector<Entry> entries_;
};

}  // namespace etcfs::fs
