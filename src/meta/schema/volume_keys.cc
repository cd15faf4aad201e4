#include "meta/schema/volume_keys.h"

#include <algorithm>
#include <array>

#include "meta/schema/key_syntax.h"

namespace etcfs::meta {
namespace {

using key_syntax::Cursor;
using key_syntax::kArenaDigits;
using key_syntax::kEpochDigits;
using key_syntax::kFamilyDigits;
using Kind = VolumeKey::Kind;

constexpr std::size_t kPartDigits = 8;
// In the order of JobKind.
constexpr std::array<std::string_view, 9> kJobNames{
    "create", "temporary", "release", "settle", "load", "reclaim", "owners", "change", "schedule"};

std::string with_hex(std::string text, std::uint64_t value, std::size_t digits) {
  key_syntax::append_hex(text, value, digits);
  return text;
}

std::string with_epoch(const std::string& text, std::string_view node, Epoch epoch) {
  return with_hex(text + std::string(node) + '/', epoch.v, kEpochDigits);
}

Family family(Cursor& c) { return Family{c.hex(kFamilyDigits)}; }

Cursor& slash(Cursor& c) {
  c.literal("/");
  return c;
}

VolumeKey parse_quota(Cursor& c) {
  VolumeKey key{.kind = Kind::kFoldedUsage, .volume = family(c)};
  const std::string_view what = slash(c).until_slash();
  if (what == "folded") return key;
  c.require(what == "allowance" || what == "usage");
  key.kind = what == "usage" ? Kind::kUsage : Kind::kAllowance;
  key.node = slash(c).until_slash();
  c.require(valid_node_name(key.node));
  key.epoch = Epoch{slash(c).hex(kEpochDigits)};
  return key;
}

VolumeKey parse_job(Cursor& c) {
  const auto* const name = std::find(kJobNames.begin(), kJobNames.end(), c.until_slash());
  c.require(name != kJobNames.end());
  const auto kind = static_cast<JobKind>((name - kJobNames.begin()) % std::ssize(kJobNames));
  return {.kind = Kind::kJob, .number = family(slash(c)).v, .job = kind};
}

// The members of a braced list are evaluated from left to right.
VolumeKey parse_kind(std::string_view kind, Cursor& c) {
  if (kind == "volume") return {.kind = Kind::kVolume, .volume = family(c)};
  if (kind == "lineage") return {.kind = Kind::kLineage, .volume = family(c)};
  if (kind == "vfam")
    return {.kind = Kind::kFamilies, .volume = family(c), .number = family(slash(c)).v};
  if (kind == "quota") return parse_quota(c);
  if (kind == "recall") return {.kind = Kind::kRecall, .volume = family(c)};
  if (kind == "snapshot") return {.kind = Kind::kSnapshot, .snapshot = family(c)};
  if (kind == "snapname")
    return {.kind = Kind::kSnapshotName, .volume = family(c), .name = std::string(slash(c).rest())};
  if (kind == "snapmap")
    return {
        .kind = Kind::kManifestPart, .snapshot = family(c), .number = slash(c).hex(kPartDigits)};
  if (kind == "clone") {
    const SnapshotId origin = family(c);
    return {.kind = Kind::kClone, .volume = family(slash(c)), .snapshot = origin};
  }
  if (kind == "pin") {
    const ArenaNo arena{static_cast<std::uint32_t>(c.hex(kArenaDigits))};
    return {.kind = Kind::kPins,
            .snapshot = family(slash(c)),
            .arena = arena,
            .number = slash(c).hex(kPartDigits)};
  }
  if (kind == "chain")
    return {.kind = Kind::kChainMember, .volume = family(c), .snapshot = family(slash(c))};
  if (kind == "backup") return {.kind = Kind::kBackup, .snapshot = family(c)};
  if (kind == "job") return parse_job(c);
  if (kind == "ack") return {.kind = Kind::kAck, .node = NodeName(c.rest())};
  c.require(kind == "counter" && c.rest() == "snapshot");
  return {.kind = Kind::kSnapshotCounter};
}

}  // namespace

std::string VolumeKeys::numbered(std::string_view kind, Family number) const {
  return with_hex(prefix_ + std::string(kind) + '/', number.v, kFamilyDigits);
}

std::string VolumeKeys::volume(VolumeId id) const { return numbered("volume", id); }
std::string VolumeKeys::lineage(VolumeId lineage) const { return numbered("lineage", lineage); }
std::string VolumeKeys::family_blocks(VolumeId id) const { return numbered("vfam", id) + '/'; }
std::string VolumeKeys::family_block(VolumeId id, Family first) const {
  return with_hex(family_blocks(id), first.v, kFamilyDigits);
}

std::string VolumeKeys::quota_records(VolumeId id) const { return numbered("quota", id) + '/'; }
std::string VolumeKeys::allowances(VolumeId id) const { return quota_records(id) + "allowance/"; }
std::string VolumeKeys::allowance(VolumeId id, std::string_view node, Epoch epoch) const {
  return with_epoch(allowances(id), node, epoch);
}
std::string VolumeKeys::usage(VolumeId id, std::string_view node, Epoch epoch) const {
  return with_epoch(quota_records(id) + "usage/", node, epoch);
}
std::string VolumeKeys::folded_usage(VolumeId id) const { return quota_records(id) + "folded"; }
std::string VolumeKeys::recall(VolumeId id) const { return numbered("recall", id); }

std::string VolumeKeys::snapshot(SnapshotId id) const { return numbered("snapshot", id); }
std::string VolumeKeys::snapshot_names(VolumeId volume) const {
  return numbered("snapname", volume) + '/';
}
std::string VolumeKeys::snapshot_name(VolumeId volume, std::string_view name) const {
  return snapshot_names(volume) + std::string(name);
}
std::string VolumeKeys::manifest_parts(SnapshotId id) const {
  return numbered("snapmap", id) + '/';
}
std::string VolumeKeys::manifest_part(SnapshotId id, std::uint64_t part) const {
  return with_hex(manifest_parts(id), part, kPartDigits);
}
std::string VolumeKeys::clones(SnapshotId origin) const { return numbered("clone", origin) + '/'; }
std::string VolumeKeys::clone(SnapshotId origin, VolumeId volume) const {
  return with_hex(clones(origin), volume.v, kFamilyDigits);
}
std::string VolumeKeys::pins(ArenaNo arena) const {
  return with_hex(prefix_ + "pin/", arena.v, kArenaDigits) + '/';
}
std::string VolumeKeys::pin(ArenaNo arena, SnapshotId id, std::uint64_t part) const {
  return with_hex(with_hex(pins(arena), id.v, kFamilyDigits) + '/', part, kPartDigits);
}
std::string VolumeKeys::chain(VolumeId lineage) const { return numbered("chain", lineage) + '/'; }
std::string VolumeKeys::chain_member(VolumeId lineage, SnapshotId id) const {
  return with_hex(chain(lineage), id.v, kFamilyDigits);
}
std::string VolumeKeys::snapshot_counter() const { return prefix_ + "counter/snapshot"; }
std::string VolumeKeys::backup(SnapshotId id) const { return numbered("backup", id); }

std::string VolumeKeys::jobs(JobKind kind) const {
  return prefix_ + "job/" + std::string(kJobNames.at(static_cast<std::size_t>(kind))) + '/';
}
std::string VolumeKeys::job(JobKind kind, Family number) const {
  return with_hex(jobs(kind), number.v, kFamilyDigits);
}
std::string VolumeKeys::ack(std::string_view node) const {
  return prefix_ + "ack/" + std::string(node);
}

std::optional<VolumeKey> VolumeKeys::parse(std::string_view key) const {
  Cursor c(key);
  c.literal(prefix_);
  const std::string_view kind = c.until_slash();
  VolumeKey parsed = parse_kind(kind, slash(c));
  c.require(parsed.kind != Kind::kAck || valid_node_name(parsed.node));
  c.require(parsed.kind != Kind::kSnapshotName || !parsed.name.empty());
  if (!c.done()) return std::nullopt;
  return parsed;
}

}  // namespace etcfs::meta
