#include "ctl/volumes/owners.h"

#include <fmt/format.h>
#include <grp.h>
#include <pwd.h>

#include <cerrno>
#include <charconv>

#include "base/text.h"

namespace etcfs::ctl {
namespace {

using meta::Owner;

// Calls one of getpwnam_r and its relatives, and passes the entry to `take` if there is one.
template <class Entry, class Key, class Take>
void look_up_account(int (*get)(Key, Entry*, char*, std::size_t, Entry**), Key key, Take take) {
  for (std::vector<char> buffer(16 * kKiB); buffer.size() <= 64 * kMiB;
       buffer.resize(2 * buffer.size())) {
    Entry entry{};
    Entry* found = nullptr;
    if (get(key, &entry, buffer.data(), buffer.size(), &found) == ERANGE) continue;
    if (found != nullptr) take(*found);
    return;
  }
}

std::string account_name(Owner owner) {
  std::string name;
  if (owner.kind == Owner::Kind::kUser)
    look_up_account(::getpwuid_r, owner.id, [&](const passwd& user) { name = user.pw_name; });
  else
    look_up_account(::getgrgid_r, owner.id, [&](const group& of) { name = of.gr_name; });
  return name;
}

}  // namespace

const char* owner_kind_name(Owner::Kind kind) {
  return kind == Owner::Kind::kUser ? "user" : "group";
}

Result<Owner> parse_owner_argument(Owner::Kind kind, const std::string& text) {
  std::optional<std::uint32_t> id;
  if (!text.empty() && text.find_first_not_of("0123456789") == std::string::npos) {
    std::uint32_t number = 0;
    if (std::from_chars(text.data(), text.data() + text.size(), number).ec != std::errc() ||
        number == UINT32_MAX)
      return invalid(in_quotes(text) + " is above the largest ID, 4294967294");
    id = number;
  } else if (kind == Owner::Kind::kUser) {
    look_up_account(::getpwnam_r, text.c_str(), [&](const passwd& user) { id = user.pw_uid; });
  } else {
    look_up_account(::getgrnam_r, text.c_str(), [&](const group& of) { id = of.gr_gid; });
  }
  if (id) return Owner{kind, *id};
  return invalid(fmt::format("this host knows no {} {}; pass its number", owner_kind_name(kind),
                             in_quotes(text)));
}

Json& add_owners(Json& json, const std::vector<meta::OwnerInfo>& owners, bool numeric,
                 bool after_set) {
  const auto number = [&json](const char* key, bool known, std::int64_t value) {
    known ? json.field(key, static_cast<std::uint64_t>(std::max<std::int64_t>(value, 0)))
          : json.null_field(key);
  };
  json.begin_array("owners");
  for (const auto& [owner, usage, limit, metadata, metadata_limit] : owners) {
    json.begin_object().field("kind", owner_kind_name(owner.kind));
    json.field("id", std::uint64_t{owner.id});
    const std::string name = numeric ? "" : account_name(owner);
    name.empty() ? json.null_field("name") : json.field("name", name);
    const bool counted = !after_set || limit != meta::Amount{};
    number("used_bytes", counted, usage.blocks * std::int64_t{kBlockBytes});
    number("limit_bytes", limit.blocks != 0, limit.blocks * std::int64_t{kBlockBytes});
    number("used_inodes", counted, usage.inodes);
    number("limit_inodes", limit.inodes != 0, limit.inodes);
    number("metadata_bytes", counted && (metadata != 0 || metadata_limit != 0), metadata);
    number("metadata_limit_bytes", metadata_limit != 0, metadata_limit);
    json.end();
  }
  return json.end();
}

std::string owners_as_table(const std::vector<meta::OwnerInfo>& owners, bool numeric) {
  Table table({"KIND", "ID", "USED", "SIZE LIMIT", "INODES", "INODE LIMIT", "NAME"});
  for (const auto& [owner, usage, limit, metadata, metadata_limit] : owners) {
    const std::string name = numeric ? "" : account_name(owner);
    table.row({owner_kind_name(owner.kind), std::to_string(owner.id), size_text(usage.blocks),
               limit.blocks == 0 ? "-" : size_text(limit.blocks), std::to_string(usage.inodes),
               limit.inodes == 0 ? "-" : std::to_string(limit.inodes), name.empty() ? "-" : name});
  }
  return table.text();
}

}  // namespace etcfs::ctl
