#include "check/manifests.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "block/identity.h"
#include "rt/rt.h"
#include "volume/manifest.h"
#include "volume/stored_manifest.h"

namespace etcfs::check {
namespace {

using block::BlockSet;
using meta::DeviceRange;

bool on_device(DeviceRange range, std::uint64_t device_blocks) {
  return range.block != 0 && range.end() <= device_blocks;
}

Result<void> verify_token(block::Device& device, std::uint64_t token, const std::string& hash) {
  if (hash.empty()) return {};
  block::Buffer buffer = block::Buffer::scratch(kBlockBytes);
  ETCFS_CHECK(device.read(token * kBlockBytes, buffer.span().first(kBlockBytes)));
  const std::string_view bytes(reinterpret_cast<const char*>(buffer.data()), kBlockBytes);
  return block::sha256(bytes) == hash ? Result<void>() : Reason::kCorrupt;
}

// Reads every page, and returns the blocks of all files.
Result<BlockSet> file_blocks(const Image& image, block::Device& device, SnapshotId id) {
  const meta::Snapshot& snapshot = image.volume_records.snapshots.at(id);
  const std::uint64_t device_blocks = image.super->device_blocks;
  const std::vector<DeviceRange> place = image.volume_records.manifest_blocks(id);
  const auto readable = [&](DeviceRange range) { return on_device(range, device_blocks); };
  if (place.empty() || !std::ranges::all_of(place, readable)) return Reason::kCorrupt;
  ETCFS_CHECK(verify_token(device, place.front().block, snapshot.token_hash));
  ETCFS_TRY(const auto manifest, volume::open_stored(device, place, snapshot.manifest_bytes));
  if (manifest->families().size() != snapshot.families) return Reason::kCorrupt;
  ETCFS_CHECK(manifest->table().scan({}, [](const auto&) -> Result<bool> { return true; }));
  BlockSet blocks;
  ETCFS_CHECK(manifest->for_each_inode([&](Ino, const meta::Inode& inode) -> Result<void> {
    for (const meta::Extent& e : inode.extents) {
      if (!readable({e.device_block, e.blocks})) return Reason::kCorrupt;
      if (e.sums.in_block() && !readable(e.sum_range())) return Reason::kCorrupt;
      blocks.add({e.device_block, e.blocks});
      blocks.add(e.sum_range());
    }
    return {};
  }));
  return blocks;
}

BlockSet without(const BlockSet& blocks, const BlockSet& others) {
  BlockSet rest;
  for (const DeviceRange run : blocks.inside(BlockSet::kAll))
    for (const DeviceRange part : others.outside(run)) rest.add(part);
  return rest;
}

// The image of one volume has few pins. A snapshot's records change with its chain, but together
// they stand for the same blocks until it is removed.
Result<BlockSet> read_pins(meta::Kv& kv, const Image& image, SnapshotId id, const BlockSet& blocks,
                           Nanos timeout) {
  const std::uint64_t arena_blocks = image.super->arena_blocks;
  std::set<ArenaNo> arenas;
  for (const DeviceRange run : blocks.inside(BlockSet::kAll))
    for (std::uint64_t n = run.block / arena_blocks; n * arena_blocks < run.end(); ++n)
      arenas.insert(ArenaNo{static_cast<std::uint32_t>(n)});
  BlockSet pinned;
  if (arenas.empty()) return pinned;
  const volume::RangeReader read = [&](const meta::RangeOp& op, Revision at) {
    return kv.range(op, at, rt::now() + timeout);
  };
  const VolumeId lineage = image.volume_records.snapshots.at(id).volume;
  auto records = volume::read_whole_pins(read, image.keys, lineage, id, arenas, {});
  while (!records && records.error() == Reason::kCompacted)
    records = volume::read_whole_pins(read, image.keys, lineage, id, arenas, {});
  ETCFS_CHECK(records);
  for (const meta::KeyValue& stored : *records) {
    const PinRecord record{meta::VolumeKeys(image.keys).parse(stored.key).value(), stored.value};
    for (const DeviceRange range : pinned_by(record, *image.super).value_or({})) pinned.add(range);
  }
  return pinned;
}

Result<bool> is_removed(meta::Kv& kv, const std::string& key, Nanos timeout) {
  ETCFS_TRY(const meta::RangeReply reply, kv.range({key}, {}, rt::now() + timeout));
  return reply.kvs.empty() || meta::decode_snapshot(reply.kvs[0].value).value_or({}).removed;
}

Result<void> check_manifest(meta::Kv& kv, const Image& image, block::Device& device, SnapshotId id,
                            Nanos timeout, Findings& out) {
  const std::string key = meta::VolumeKeys(image.keys).snapshot(id);
  const ManifestState state = inspect_manifest(image, device, id);
  ETCFS_TRY(const auto pins, read_pins(kv, image, id, state.unpinned, timeout));
  const std::uint64_t unpinned = without(state.unpinned, pins).count(BlockSet::kAll);
  if (state.damage.empty() && unpinned == 0) return {};
  ETCFS_TRY(const bool removed, is_removed(kv, key, timeout));
  const auto known = [&key](const Finding& finding) {
    return finding.code == Code::kSnapshotDamaged && finding.key == key;
  };
  if (removed || std::ranges::any_of(out, known)) return {};
  out.push_back(unpinned == 0
                    ? Finding{Code::kSnapshotDamaged, key, state.damage}
                    : Finding{Code::kSnapshotUnpinned, key,
                              fmt::format("{} blocks of its files may be overwritten", unpinned)});
  return {};
}

}  // namespace

ManifestState inspect_manifest(const Image& image, block::Device& device, SnapshotId id) {
  Result<BlockSet> blocks = file_blocks(image, device, id);
  if (!blocks && blocks.error() == Reason::kCorrupt)
    return {.damage = "the manifest does not match its checksums or its record"};
  if (!blocks)
    return {.damage = fmt::format("reading the manifest: {}", reason_text(blocks.error()))};
  return {.unpinned = without(*blocks, pinned_blocks(image.volume_records, id, *image.super))};
}

Result<void> check_manifests(meta::Kv& kv, const Image& image, block::Device& device, Nanos timeout,
                             Findings& out, const ManifestProgress& on_progress) {
  const auto& snapshots = image.volume_records.snapshots;
  if (!image.super || device.size_bytes() / kBlockBytes < image.super->device_blocks) return {};
  std::uint64_t done = 0;
  for (const auto& [id, snapshot] : snapshots) {
    if (on_progress) on_progress(done++, snapshots.size());
    if (!snapshot.removed) ETCFS_CHECK(check_manifest(kv, image, device, id, timeout, out));
  }
  return {};
}

}  // namespace etcfs::check
