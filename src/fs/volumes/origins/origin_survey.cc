#include "fs/volumes/origins/origin_survey.h"

#include "block/space/geometry.h"
#include "meta/schema/free_map.h"
#include "rt/rt.h"

namespace etcfs::fs {
namespace {

using cluster::scrub::Bits;

// The runs of `range` whose bits are set, divided at the ends of map chunks.
std::vector<meta::DeviceRange> runs_with_bits(meta::DeviceRange range,
                                              const std::function<Bits(std::uint64_t)>& bits_of) {
  constexpr std::uint64_t kChunk = meta::kArenaChunkBlocks;
  std::vector<meta::DeviceRange> runs;
  for (std::uint64_t first = range.block, end = 0; first < range.end(); first = end) {
    end = std::min(range.end(), first - first % kChunk + kChunk);
    const Bits bits = bits_of(first / kChunk);
    if (bits.all()) runs.push_back({first, end - first});
    if (bits.all() || bits.none()) continue;
    for (std::uint64_t b = first; b < end; ++b) {
      if (!bits[b % kChunk]) continue;
      if (b == first || !bits[b % kChunk - 1]) runs.push_back({b, 0});
      ++runs.back().blocks;
    }
  }
  return runs;
}

}  // namespace

Result<OriginSurvey> OriginSurvey::read(const volume::Catalog& catalog, SnapshotId origin) {
  OriginSurvey survey;
  ETCFS_TRY(const auto super, catalog.get(catalog.tree_keys().super()));
  ETCFS_TRY(survey.super_, meta::decode_super(super ? super->value : ""));
  ETCFS_CHECK(survey.read_clones(catalog, origin));
  for (Task task; Clone & clone : survey.clones_) {
    const auto add = [&](const BorrowedRecord& record) {
      clone.borrows = true;
      return survey.add(record);
    };
    BorrowedScan scan(catalog, task, add);
    ETCFS_CHECK(scan.run(clone.families));
    survey.scanned_ += scan.scanned();
  }
  for (const ArenaNo n : survey.arenas_) {
    const meta::DeviceRange span = survey.span_of(n);
    for (std::uint64_t b = span.block; b < span.end(); b += meta::kArenaChunkBlocks) {
      survey.data_blocks_ += survey.data_.get(b / meta::kArenaChunkBlocks).count();
      survey.sum_blocks_ += survey.sums_.get(b / meta::kArenaChunkBlocks).count();
    }
    rt::yield_to_all();
  }
  return survey;
}

Result<void> OriginSurvey::read_clones(const volume::Catalog& catalog, SnapshotId origin) {
  ETCFS_TRY(const Revision at, catalog.revision());
  ETCFS_TRY(const auto keys, catalog.list(catalog.keys().clones(origin), at));
  ETCFS_TRY(const auto jobs, catalog.jobs(at));
  std::set<VolumeId> removed;
  for (const volume::StoredJob& job : jobs) {
    if (job.kind == meta::JobKind::kLoad && job.record.snapshot == origin)
      return Reason::kWouldBlock;
    if (job.kind == meta::JobKind::kReclaim) removed.insert(job.number);
  }
  for (const meta::KeyValue& stored : keys) {
    const VolumeId id = catalog.keys().parse(stored.key).value_or(meta::VolumeKey{}).volume;
    ETCFS_TRY(auto families, catalog.families(id, at));
    if (!volume::contains(families, id)) return Reason::kCorrupt;
    clones_.push_back({id, std::move(families), removed.contains(id)});
  }
  return {};
}

Result<void> OriginSurvey::check_no_other_clone(const volume::Catalog& catalog,
                                                SnapshotId origin) const {
  ETCFS_TRY(const auto volumes, catalog.volumes());
  for (const auto& [id, record] : volumes)
    if (record.origin == origin && !std::ranges::binary_search(clones_, id, {}, &Clone::id))
      return Reason::kCorrupt;
  return {};
}

Result<void> OriginSurvey::add(const BorrowedRecord& record) {
  for (const meta::Extent& extent : record.extents) {
    const meta::DeviceRange data{extent.device_block, extent.blocks};
    for (const meta::DeviceRange range : {data, extent.sum_range()}) {
      if (range.end() > super_.device_blocks) return Reason::kCorrupt;
      for (auto n = range.block / super_.arena_blocks; n * super_.arena_blocks < range.end(); ++n)
        arenas_.insert(ArenaNo{static_cast<std::uint32_t>(n)});
    }
    data_.add(data, record.may_repeat ? nullptr : &shared_);
    sums_.add(extent.sum_range());
  }
  return {};
}

// Only the arena's owner decides, so these reads need no common revision.
Result<bool> OriginSurvey::find_adoptable(const volume::Catalog& catalog) {
  const meta::Keys& keys = catalog.tree_keys();
  const auto add_freed = [this](const meta::KeyValue& stored) -> Result<void> {
    for (const meta::DeviceRange range : meta::decode_freed(stored.value).value_or({}))
      if (range.end() <= super_.device_blocks) freed_.add(range);
    return {};
  };
  const auto add_mapped = [&](const meta::KeyValue& stored) -> Result<void> {
    const auto key = keys.parse_amap(stored.key);
    if (!key) return Reason::kCorrupt;
    std::vector<meta::DeviceRange> ranges;
    ETCFS_CHECK(meta::append_mapped(key->chunk, stored.value, span_of(key->arena).block, ranges));
    for (const meta::DeviceRange range : ranges) mapped_.add(range);
    rt::yield_to_all();
    return {};
  };
  ETCFS_CHECK(catalog.scan(keys.all("freed"), {}, add_freed));
  bool any = false;
  for (const ArenaNo n : arenas_) {
    rt::yield_to_all();
    if (adoptable(span_of(n)).empty()) continue;
    ETCFS_CHECK(catalog.scan(keys.arena_map(n), {}, add_mapped));
    any = any || !adoptable(span_of(n)).empty();
  }
  return any;
}

std::vector<meta::DeviceRange> OriginSurvey::borrowed(meta::DeviceRange range) const {
  const auto bits_of = [this](std::uint64_t chunk) { return data_.get(chunk) | sums_.get(chunk); };
  std::vector<meta::DeviceRange> merged;
  for (const meta::DeviceRange run : runs_with_bits(range, bits_of))
    block::append_range(merged, run);
  return merged;
}

std::vector<meta::DeviceRange> OriginSurvey::adoptable(meta::DeviceRange range) const {
  return runs_with_bits(range, [this](std::uint64_t chunk) {
    return data_.get(chunk) & ~shared_.get(chunk) & (~mapped_.get(chunk) | freed_.get(chunk));
  });
}

}  // namespace etcfs::fs
