#include "fs/file/extents/extent_store.h"

#include <algorithm>
#include <mutex>

#include "block/block_set.h"
#include "fs/file/extents/extent_update.h"
#include "meta/schema/free_map.h"
#include "rt/pacer.h"

namespace etcfs::fs {
namespace {

// A write can fill its allocation cluster, and give new sums to the other extents of its window.
// Their old sum blocks are freed unless an extent within another window's length refers to them.
constexpr std::uint64_t kMarginBlocks = 2 * (kSegmentBlocks + meta::kSumSlots);
static_assert(kMarginBlocks > kSegmentBlocks + FragmentedRanges::kBlocks);
constexpr std::size_t kSmallTreeLeaves = 1024;
// A slice of a deletion has the records of about so many of the loader's replies, and this length.
constexpr std::uint64_t kSlicePages = 4, kSliceBlocks = 64 * kGiB >> kBlockShift;

}  // namespace

ExtentStore::ExtentStore(const Deps& deps)
    : d_(deps),
      loader_({deps.kv, deps.records.keys, deps.records.stream, deps.host,
               std::bind_front(&block::Space::note_unwritten, &deps.space)}) {}

// --- Load

Result<void> ExtentStore::load_records(const InodeRef& inode, std::uint64_t first,
                                       std::uint64_t end) {
  const bool all = !published_blocks(*inode);
  first = all ? 0 : first - std::min(first, kMarginBlocks);
  end = all ? UINT64_MAX : end + std::min(UINT64_MAX - end, kMarginBlocks);
  const DataUse data(inode);
  if (!data->extents.tree().missing(first, end)) return {};
  const std::lock_guard loading(data->extents.loading_);
  if (published(*inode).complete()) return {};
  return loader_.load(*inode, data->extents.records_, first, end);
}

bool ExtentStore::prefetch(const InodeState& inode) {
  return !published(inode).complete() && published(inode).size() == 0 && loader_.prefetch(inode);
}

void ExtentStore::release(InodeState& inode) {
  if (!inode.data) return;
  ExtentRecords map = std::exchange(inode.data->extents.records_, {});
  if (!inode.data->extents.committing_) loader_.retain(inode.ino, map);
  if (map.tree.leaves().size() <= kSmallTreeLeaves) return;
  // Freeing millions of extents at once would hold up the event loop.
  d_.fibers.get().spawn([tree = std::make_shared<ExtentTree>(std::move(map.tree))] {
    for (rt::Pacer pacer; !tree->leaves().empty(); pacer.step())
      tree->erase(tree->leaves().begin()->first);
  });
}

// --- Commit

int ExtentStore::splits(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  const ExtentView extents = published(inode);
  const auto is_inside = [&](std::uint64_t block) {
    const meta::Extent* extent = published_at(inode, block, block + 1).extent;
    return extent && extent->file_block < block;
  };
  const bool few = extents.complete() && extents.size() < kFreeExtents;
  return few || first >= end ? 0 : is_inside(first) + is_inside(end);
}

void ExtentStore::commit(InodeState& inode, const Commit& commit) {
  FileData& data = *inode.data;
  data.extents.committing_ = true;  // a truncate that arrives meanwhile stays pending
  ExtentUpdate update(d_.records, d_.space, inode, ExtentUpdate::Pace::kYield, d_.max_changes);
  update.publish_write_set(commit.attachment);
  if (commit.truncate) data.truncate.commit([&](std::uint64_t size) { update.truncate(size); });
  update.apply(commit.changes, commit.size);
  const bool times_due = inode.has_unstored_times() &&
                         (commit.min_times_age == Nanos(0) ||
                          data.buffered.times_since() + commit.min_times_age <= rt::now());
  update.finish(commit.size, commit.truncate || times_due);
  if (!commit.only_moves) d_.fragmented.note(inode.ino, published(inode), commit.changes);
  data.extents.committing_ = false;
}

void ExtentStore::remap(InodeState& inode, std::span<const MapChange> changes) {
  ExtentUpdate update(d_.records, d_.space, inode, ExtentUpdate::Pace::kAtOnce, d_.max_changes);
  update.apply(changes, inode.rec().size);
  update.finish(inode.rec().size, false);
}

// --- Erase

// erase() may use half of the caller's transaction. Returns how many leading file blocks it can
// free within that limit, or nothing if it can free them all.
std::optional<std::uint64_t> ExtentStore::erasable_prefix(const InodeState& inode) const {
  const std::size_t max_ops = (d_.records.stream.limits().txn_ops - reserved_ops(inode)) / 2;
  const std::size_t max_extents = d_.records.stream.limits().txn_bytes / 2 / kFreedRangeBytes;
  std::size_t ops = 1, extents = 0;
  std::uint64_t prefix = 0;
  std::optional<std::uint64_t> previous_map;
  std::optional<meta::RecordStart> previous_record;
  std::set<std::uint64_t> sum_maps;
  for (const meta::Extent& e : published(inode).in(0, UINT64_MAX, max_extents + 1)) {
    const std::uint64_t first_map = e.device_block >> meta::kArenaChunkShift;
    const std::uint64_t last_map = (e.device_block + e.blocks - 1) >> meta::kArenaChunkShift;
    ops += meta::kKeysPerMapChunk * (last_map - first_map + (previous_map == first_map ? 0 : 1));
    if (inode.rec().external_extents) {
      const meta::RecordStart record =
          meta::record_for(inode.data->extents.tree().leaves(), e.file_block);
      if (std::exchange(previous_record, record) != record) ++ops;
    }
    if (e.owns_sum_block()) {
      ++extents;
      if (sum_maps.insert(e.sum_range().block >> meta::kArenaChunkShift).second)
        ops += meta::kKeysPerMapChunk;
    }
    if (ops > max_ops || ++extents > max_extents) return prefix;
    previous_map = last_map;
    prefix = e.file_end();
  }
  return std::nullopt;
}

Result<bool> ExtentStore::shrink_for_erase(const InodeRef& inode) {
  const std::uint64_t size = inode->rec().size;
  ETCFS_CHECK(load(inode, size >> kBlockShift, UINT64_MAX));
  const std::uint64_t page = inode->data->extents.records_.page_blocks;
  const std::uint64_t slice = page == 0 ? kSliceBlocks : std::min(kSlicePages * page, kSliceBlocks);
  const std::uint64_t end = published(*inode).end(), first = end - std::min(end, slice);
  ETCFS_CHECK(load(inode, std::min(first, size >> kBlockShift), UINT64_MAX));
  const auto prefix = published(*inode).complete() ? erasable_prefix(*inode) : std::uint64_t{0};
  if (!prefix) return true;
  FileRecord(*inode).mark_deleting();
  ExtentUpdate update(d_.records, d_.space, *inode, ExtentUpdate::Pace::kYield, d_.max_changes);
  update.start_deletion();
  update.truncate(std::min(size, std::max(first, *prefix) << kBlockShift));
  update.finish(inode->rec().size, false);
  return first <= *prefix;
}

void ExtentStore::erase(InodeState& inode, Transaction& txn) {
  BlockChanges blocks;
  block::BlockSet sum_blocks;
  const Extents extents = published(inode).copy();
  for (const meta::Extent& e : extents) {
    (e.borrowed() ? blocks.returned : blocks.unmapped).push_back({e.device_block, e.blocks});
    if (e.owns_sum_block()) sum_blocks.add(e.sum_range());
  }
  blocks.freed_sum_blocks = sum_blocks.inside(block::BlockSet::kAll);
  txn.count_extents(inode, -meta::extent_usage(extents).metadata);
  if (inode.data)
    for (const auto& [record, leaf] : inode.data->extents.tree().leaves())
      txn.erase_extents(inode.ino, record);
  update_free_map(txn, d_.space, inode, std::move(blocks));
  txn.erase_inode(inode);  // until here, its stored owner is charged
  d_.fragmented.forget(inode.ino);
  clear(inode);
}

void ExtentStore::surrender(InodeState& inode, Transaction& txn) {
  if (inode.rec().external_extents) txn.erase_all_extents(inode.ino);
  clear(inode);
  txn.put_inode(inode);
}

void ExtentStore::clear(InodeState& inode) {
  FileRecord(inode).clear();
  if (inode.data) inode.data->extents.records_ = {};
}

}  // namespace etcfs::fs
