#include "fs/permissions/acl.h"

#include <endian.h>
#include <linux/posix_acl.h>
#include <linux/posix_acl_xattr.h>

#include <cstring>

namespace etcfs::fs {
namespace {
constexpr auto kNoId = static_cast<std::uint32_t>(ACL_UNDEFINED_ID);
constexpr unsigned kRwx = 7;
}  // namespace

Result<Acl> Acl::decode(std::string_view bytes) {
  posix_acl_xattr_header header{};
  posix_acl_xattr_entry entry{};
  if (bytes.size() % sizeof entry != sizeof header) return Reason::kInvalid;
  std::memcpy(&header, bytes.data(), sizeof header);
  if (le32toh(header.a_version) != POSIX_ACL_XATTR_VERSION) return Reason::kInvalid;
  Acl acl;
  for (std::size_t at = sizeof header; at < bytes.size(); at += sizeof entry) {
    std::memcpy(&entry, bytes.data() + at, sizeof entry);
    acl.entries_.push_back({le16toh(entry.e_tag), le16toh(entry.e_perm), le32toh(entry.e_id)});
  }
  if (!acl.valid()) return Reason::kInvalid;
  return acl;
}

// Each tag is one bit, and the bits ascend in the required order of the entries.
bool Acl::valid() const {
  constexpr unsigned kRequired = ACL_USER_OBJ | ACL_GROUP_OBJ | ACL_OTHER;
  constexpr unsigned kNamed = ACL_USER | ACL_GROUP;
  unsigned seen = 0;
  unsigned previous = 0;
  for (const Entry& entry : entries_) {
    const unsigned tag = entry.tag;
    if (tag > ACL_OTHER || (tag & (tag - 1)) != 0 || entry.permissions > kRwx) return false;
    if (tag < previous || (tag == previous && !(tag & kNamed))) return false;
    previous = tag;
    seen |= tag;
  }
  return (seen & kRequired) == kRequired && (!(seen & kNamed) || (seen & ACL_MASK));
}

Acl Acl::from_mode(std::uint32_t mode) {
  Acl acl;
  acl.entries_ = {{ACL_USER_OBJ, 0, kNoId}, {ACL_GROUP_OBJ, 0, kNoId}, {ACL_OTHER, 0, kNoId}};
  acl.set_mode(mode);
  return acl;
}

std::string Acl::encode() const {
  const posix_acl_xattr_header header{htole32(POSIX_ACL_XATTR_VERSION)};
  std::string bytes(reinterpret_cast<const char*>(&header), sizeof header);
  for (const Entry& entry : entries_) {
    const posix_acl_xattr_entry raw{htole16(entry.tag), htole16(entry.permissions),
                                    htole32(entry.id)};
    bytes.append(reinterpret_cast<const char*>(&raw), sizeof raw);
  }
  return bytes;
}

std::uint32_t Acl::mode() const {
  return entries_.front().permissions << 6 | entries_[group_class()].permissions << 3 |
         entries_.back().permissions;
}

void Acl::set_mode(std::uint32_t mode) {
  entries_.front().permissions = mode >> 6 & kRwx;
  entries_[group_class()].permissions = mode >> 3 & kRwx;
  entries_.back().permissions = mode & kRwx;
}

bool Acl::grants(const Subject& subject, Owner owner, unsigned wanted) const {
  const auto allows = [wanted](const Entry& e) { return (e.permissions & wanted) == wanted; };
  if (subject.uid == owner.uid) return allows(entries_.front());
  const bool mask_allows = allows(entries_[group_class()]);
  bool in_a_group = false;
  for (const Entry& entry : entries_) {
    if (entry.tag == ACL_USER && entry.id == subject.uid) return mask_allows && allows(entry);
    if (entry.tag != ACL_GROUP_OBJ && entry.tag != ACL_GROUP) continue;
    if (!subject.in_group(entry.tag == ACL_GROUP ? entry.id : owner.gid)) continue;
    if (allows(entry)) return mask_allows;
    in_a_group = true;
  }
  return !in_a_group && allows(entries_.back());
}

}  // namespace etcfs::fs
