#include "ctl/volumes/owners.h"

#include <fmt/format.h>

#include <charconv>

#include "base/text.h"
#include "ctl/process/accounts.h"

namespace etcfs::ctl {
namespace {

using meta::Owner;

AccountKind account_kind(Owner::Kind kind) {
  return kind == Owner::Kind::kUser ? AccountKind::kUser : AccountKind::kGroup;
}

std::map<Owner, std::string> owner_names(const std::vector<meta::OwnerInfo>& owners, bool numeric) {
  std::map<Owner, std::string> names;
  if (numeric) return names;
  for (const Owner::Kind kind : {Owner::Kind::kUser, Owner::Kind::kGroup}) {
    std::vector<std::uint32_t> ids;
    for (const meta::OwnerInfo& info : owners)
      if (info.owner.kind == kind) ids.push_back(info.owner.id);
    for (const auto& [id, name] : account_names(account_kind(kind), ids)) names[{kind, id}] = name;
  }
  return names;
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
  } else {
    id = account_id(account_kind(kind), text);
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
  auto names = owner_names(owners, numeric);
  json.begin_array("owners");
  for (const auto& [owner, usage, limit, metadata, metadata_limit] : owners) {
    json.begin_object().field("kind", owner_kind_name(owner.kind));
    json.field("id", std::uint64_t{owner.id});
    const std::string& name = names[owner];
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
  auto names = owner_names(owners, numeric);
  for (const auto& [owner, usage, limit, metadata, metadata_limit] : owners) {
    const std::string& name = names[owner];
    table.row({owner_kind_name(owner.kind), std::to_string(owner.id), size_text(usage.blocks),
               limit.blocks == 0 ? "-" : size_text(limit.blocks), std::to_string(usage.inodes),
               limit.inodes == 0 ? "-" : std::to_string(limit.inodes), name.empty() ? "-" : name});
  }
  return table.text();
}

}  // namespace etcfs::ctl
