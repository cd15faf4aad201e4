#include "meta/schema/quota_keys.h"

#include "meta/schema/key_syntax.h"

namespace etcfs::meta {
namespace {

constexpr std::size_t kOwnerDigits = 8;

std::string with_owner(std::string text, Owner owner) {
  text += owner.kind == Owner::Kind::kUser ? "u/" : "g/";
  key_syntax::append_hex(text, owner.id, kOwnerDigits);
  return text;
}

std::string with_holder(std::string text, std::string_view node, Epoch epoch) {
  text.append(node) += '/';
  key_syntax::append_hex(text, epoch.v, key_syntax::kEpochDigits);
  return text;
}

Owner parse_owner(key_syntax::Cursor& c) {
  c.literal("/");
  const std::string_view kind = c.until_slash();
  c.require(kind == "u" || kind == "g");
  c.literal("/");
  return {kind == "u" ? Owner::Kind::kUser : Owner::Kind::kGroup,
          static_cast<std::uint32_t>(c.hex(kOwnerDigits))};
}

void parse_share(key_syntax::Cursor& c, QuotaKey& key) {
  c.literal("/");
  const std::string_view what = c.until_slash();
  key.kind = QuotaKey::Kind::kFoldedUsage;
  if (what == "folded") return;
  c.require(what == "allowance" || what == "usage");
  key.kind = what == "usage" ? QuotaKey::Kind::kUsage : QuotaKey::Kind::kAllowance;
  c.literal("/");
  key.node = c.until_slash();
  c.require(valid_node_name(key.node));
  c.literal("/");
  key.epoch = Epoch{c.hex(key_syntax::kEpochDigits)};
}

}  // namespace

std::string QuotaKeys::numbered(std::string_view kind, VolumeId volume) const {
  std::string text = prefix_ + std::string(kind) + '/';
  key_syntax::append_hex(text, volume.v, key_syntax::kFamilyDigits);
  return text;
}

std::string QuotaKeys::anchor(const QuotaId& id) const {
  return id.owner ? mark(id.volume) : volumes_.volume(id.volume);
}
std::string QuotaKeys::records(const QuotaId& id) const {
  return id.owner ? with_owner(owner_records(id.volume), *id.owner) + '/'
                  : volumes_.quota_records(id.volume);
}
std::string QuotaKeys::allowances(const QuotaId& id) const { return records(id) + "allowance/"; }
std::string QuotaKeys::allowance(const QuotaId& id, std::string_view node, Epoch epoch) const {
  return with_holder(allowances(id), node, epoch);
}
std::string QuotaKeys::usage(const QuotaId& id, std::string_view node, Epoch epoch) const {
  return with_holder(records(id) + "usage/", node, epoch);
}
std::string QuotaKeys::folded_usage(const QuotaId& id) const { return records(id) + "folded"; }
std::string QuotaKeys::recall(const QuotaId& id) const {
  return id.owner ? with_owner(owner_recalls(id.volume), *id.owner) : volumes_.recall(id.volume);
}

std::string QuotaKeys::mark(VolumeId volume) const { return numbered("ownmark", volume); }
std::string QuotaKeys::marks() const { return prefix_ + "ownmark/"; }
std::string QuotaKeys::limits(VolumeId volume) const { return numbered("ownlimit", volume) + '/'; }
std::string QuotaKeys::limit(VolumeId volume, Owner owner) const {
  return with_owner(limits(volume), owner);
}
std::string QuotaKeys::owner_records(VolumeId volume) const {
  return numbered("ownquota", volume) + '/';
}
std::string QuotaKeys::owner_recalls(VolumeId volume) const {
  return volumes_.recall(volume) + '/';
}

std::optional<QuotaKey> QuotaKeys::parse(std::string_view key) const {
  key_syntax::Cursor c(key);
  c.literal(prefix_);
  const std::string_view kind = c.until_slash();
  c.literal("/");
  QuotaKey parsed{.id = VolumeId{c.hex(key_syntax::kFamilyDigits)}};
  if (kind == "ownlimit" || kind == "ownquota" || (kind == "recall" && !c.done()))
    parsed.id.owner = parse_owner(c);
  if (kind == "quota" || kind == "ownquota")
    parse_share(c, parsed);
  else if (kind == "recall")
    parsed.kind = QuotaKey::Kind::kRecall;
  else if (kind == "ownlimit")
    parsed.kind = QuotaKey::Kind::kLimit;
  else
    c.require(kind == "ownmark");
  if (!c.done()) return std::nullopt;
  return parsed;
}

std::string encode(OwnerMark mark) {
  return encode_number((mark.counted ? 2 : 1) + (mark.metadata ? 2 : 0));
}

Result<OwnerMark> decode_owner_mark(std::string_view bytes) {
  ETCFS_TRY(const std::uint64_t state, decode_number(bytes));
  if (state < 1 || state > 4) return Reason::kCorrupt;
  return OwnerMark{.counted = state % 2 == 0, .metadata = state > 2};
}

Result<Amount> decode_owner_limit(std::string_view bytes) {
  ETCFS_TRY(const Amount limit, decode_amount(bytes));
  if (limit.blocks < 0 || limit.inodes < 0 || limit.metadata != 0 || limit == Amount{})
    return Reason::kCorrupt;
  return limit;
}

std::string owner_text(Owner owner) {
  return (owner.kind == Owner::Kind::kUser ? "user " : "group ") + std::to_string(owner.id);
}

}  // namespace etcfs::meta
