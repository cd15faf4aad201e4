#include "fs/snapshots/snapshot_list.h"

#include "meta/schema/free_map.h"
#include "rt/pacer.h"
#include "volume/pin_chains.h"
#include "volume/pins.h"
#include "volume/stored_manifest.h"

namespace etcfs::fs {
namespace {

using meta::DeviceRange;
using Snapshots = std::map<SnapshotId, meta::SnapshotInfo>;

// Counts, one arena at a time, the blocks that one snapshot pins and nothing else uses.
class ExclusiveSpace {
 public:
  ExclusiveSpace(const volume::Catalog& catalog, std::uint64_t arena_blocks, Revision at,
                 Snapshots& snapshots)
      : catalog_(catalog), arena_blocks_(arena_blocks), at_(at), snapshots_(snapshots) {}

  Result<void> count() {
    ETCFS_TRY(chains_, volume::read_chains(catalog_, at_));
    ETCFS_CHECK(catalog_.scan(catalog_.tree_keys().all("pin"), at_,
                              [this](const meta::KeyValue& stored) { return add(stored); }));
    return end_arena();
  }

 private:
  Result<void> add(const meta::KeyValue& stored) {
    const auto key = catalog_.keys().parse(stored.key);
    if (!key) return Reason::kCorrupt;
    if (key->arena != arena_) ETCFS_CHECK(end_arena());
    arena_ = key->arena;
    ETCFS_TRY(const auto ranges, volume::pinned_blocks(*key, stored.value, arena_blocks_));
    std::ranges::copy(ranges, std::back_inserter(stored_[key->snapshot]));
    return {};
  }

  // The members of a chain that follow each other without a record have the same blocks.
  void add_chain(SnapshotId newest) {
    std::vector<DeviceRange> ranges;
    unsigned repeats = 0;
    for (std::optional<SnapshotId> id = newest; id; id = chains_.heir(*id)) {
      if (const auto record = stored_.extract(*id)) {
        ranges = volume::toggled(ranges, record.mapped());
        repeats = 0;
      } else if (++repeats > 1) {
        continue;
      }
      for (const DeviceRange range : ranges) {
        for (const DeviceRange again : pinned_.inside(range)) shared_.add(again);
        pinned_.add(range);
        pacer_.step();
      }
      if (repeats == 0 && snapshots_.contains(*id)) listed_.emplace_back(*id, ranges);
      pacer_.step();
    }
  }

  Result<void> add_live(const meta::KeyValue& chunk) {
    const auto key = catalog_.tree_keys().parse_amap(chunk.key);
    if (!key) return Reason::kCorrupt;
    std::vector<DeviceRange> live;
    ETCFS_CHECK(meta::append_mapped(key->chunk, chunk.value, arena_.v * arena_blocks_, live));
    for (const DeviceRange range : live) shared_.add(range);
    pacer_.step(live.size());
    return {};
  }

  Result<void> end_arena() {
    while (!stored_.empty()) add_chain(stored_.begin()->first);
    if (!listed_.empty())
      ETCFS_CHECK(catalog_.scan(catalog_.tree_keys().arena_map(arena_), at_,
                                [this](const meta::KeyValue& chunk) { return add_live(chunk); }));
    for (const auto& [id, ranges] : listed_)
      for (const DeviceRange range : ranges) {
        snapshots_[id].exclusive_blocks += range.blocks - shared_.count(range);
        pacer_.step();
      }
    listed_.clear();
    pinned_ = shared_ = {};
    return {};
  }

  const volume::Catalog& catalog_;
  const std::uint64_t arena_blocks_;
  const Revision at_;
  Snapshots& snapshots_;
  volume::PinChains chains_;
  ArenaNo arena_;
  std::map<SnapshotId, std::vector<DeviceRange>> stored_;
  block::BlockSet pinned_, shared_;
  rt::Pacer pacer_;
  std::vector<std::pair<SnapshotId, std::vector<DeviceRange>>> listed_;
};

// Without a filter that an index serves, all records are read.
bool is_indexed(const meta::ControlRequest& request) {
  return request.snapshot != SnapshotId{} ||
         (request.live_only && (request.volume != VolumeId{} || !request.name.empty()));
}

Result<Snapshots> select(const volume::Catalog& catalog, const meta::ControlRequest& request,
                         Revision at) {
  std::map<SnapshotId, meta::Snapshot> records;
  std::vector<SnapshotId> ids;
  if (!is_indexed(request)) {
    ETCFS_TRY(records, catalog.snapshots(at));
  } else if (request.snapshot == SnapshotId{}) {
    ETCFS_TRY(ids, catalog.live_snapshots(request.volume, request.name, at));
  } else {
    ids = {request.snapshot};
  }
  for (const SnapshotId id : ids) {
    auto one = catalog.snapshot(id, at);
    if (!one && one.error() != Reason::kNotFound) return one.error();
    if (one) records[id] = std::move(one->record);
  }
  Snapshots selected;
  for (auto& [id, record] : records)
    if ((request.volume == VolumeId{} || request.volume == record.volume) &&
        (request.name.empty() || request.name == record.name) &&
        !(request.live_only && record.removed))
      selected[id] = {.id = id, .record = std::move(record)};
  return selected;
}

Result<void> count_clones(const volume::Catalog& catalog, bool one_by_one, Revision at,
                          Snapshots& snapshots) {
  if (one_by_one) {
    for (auto& [id, info] : snapshots) {
      const std::string prefix = catalog.keys().clones(id);
      ETCFS_TRY(
          const meta::RangeReply clones,
          catalog.read({.key = prefix, .end = meta::prefix_end(prefix), .count_only = true}, at));
      info.clones = static_cast<std::uint64_t>(clones.count);
    }
    return {};
  }
  ETCFS_TRY(const auto clones, catalog.list(catalog.tree_keys().all("clone"), at));
  for (const meta::KeyValue& clone : clones)
    if (const auto key = catalog.keys().parse(clone.key); key && snapshots.contains(key->snapshot))
      ++snapshots[key->snapshot].clones;
  return {};
}

}  // namespace

Result<std::vector<meta::SnapshotInfo>> list_snapshots(const volume::Catalog& catalog,
                                                       std::uint64_t arena_blocks,
                                                       const meta::ControlRequest& request) {
  ETCFS_TRY(const Revision at, catalog.revision());
  ETCFS_TRY(Snapshots snapshots, select(catalog, request, at));
  if (snapshots.empty()) return std::vector<meta::SnapshotInfo>();
  ETCFS_TRY(const auto jobs, catalog.jobs(at));
  for (const volume::StoredJob& job : jobs)
    if (job.kind == meta::JobKind::kTemporary && snapshots.contains(job.number))
      snapshots[job.number].temporary = true;
  ETCFS_CHECK(count_clones(catalog, is_indexed(request), at, snapshots));
  if (request.with_space) ETCFS_CHECK(ExclusiveSpace(catalog, arena_blocks, at, snapshots).count());
  std::vector<meta::SnapshotInfo> list;
  for (auto it = snapshots.rbegin(); it != snapshots.rend(); ++it) {
    meta::SnapshotInfo& info = list.emplace_back(std::move(it->second));
    if (!request.with_space || info.record.manifest_bytes == 0) continue;
    ETCFS_TRY(const auto manifest, catalog.manifest_blocks(info.id, at));
    info.exclusive_blocks += volume::block_count(manifest);
  }
  return list;
}

}  // namespace etcfs::fs
