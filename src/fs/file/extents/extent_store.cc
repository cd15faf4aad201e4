#include "fs/file/extents/extent_store.h"

#include <algorithm>
#include <mutex>

#include "block/block_set.h"
#include "fs/file/extents/extent_update.h"
#include "meta/schema/free_map.h"

namespace etcfs::fs {

void FragmentedFiles::note_commit(const InodeState& inode) {
  const std::size_t extents = published(inode).size();
  if (extents < min_extents_ || !is_fragmented(extents, blocks_of(inode.size()))) return;
  // Checksums also divide contiguous data.
  if (count_fragments(published(inode), min_extents_) < min_extents_) return;
  if (committed_at_.size() < kMaxFiles || committed_at_.contains(inode.ino))
    committed_at_[inode.ino] = rt::now();
}

std::vector<Ino> FragmentedFiles::take(Time committed_before) {
  std::vector<Ino> files;
  for (const auto& [ino, time] : committed_at_)
    if (time < committed_before) files.push_back(ino);
  for (const Ino ino : files) forget(ino);
  return files;
}

// --- Load

Result<void> ExtentStore::load_external(const InodeRef& inode) {
  const DataUse data(inode);
  const std::lock_guard loading(data->extents.loading_);
  if (inode->extents_loaded()) return {};
  ETCFS_TRY(ExtentRecords map, loader_.load(inode->ino, inode->rec()));
  if (inode->rec().external_extents) {
    d_.space.note_unwritten(map.extents);
    data->extents.assign(std::move(map.extents), std::move(map.records));
    data->extents.read_at_ = map.current_at;
  }
  FileRecord(*inode).set_extents_loaded(true);
  return {};
}

void ExtentStore::release(InodeState& inode) {
  if (inode.rec().external_extents && inode.extents_loaded() && inode.data) {
    StoredExtents& stored = inode.data->extents;
    if (!stored.external_.empty() && !stored.committing_)
      loader_.retain(inode.ino,
                     {std::move(stored.external_), std::move(stored.records_), stored.read_at_});
  }
  unload(inode);
}

void ExtentStore::unload(InodeState& inode) {
  if (inode.rec().external_extents) FileRecord(inode).set_extents_loaded(false);
  if (inode.data) inode.data->extents.assign({}, {});
}

// --- Commit

bool ExtentStore::needs_new_key(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  if (!inode.rec().external_extents) return inode.rec().extents.size() >= meta::kInlineExtents;
  const std::uint32_t last = meta::extent_chunk(end - 1);
  for (std::uint32_t chunk = meta::extent_chunk(first);; ++chunk) {
    if (extents_of_chunk(published(inode), chunk).empty()) return true;
    if (chunk == last) return false;
  }
}

int ExtentStore::splits(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  const Extents& extents = published(inode);
  const auto is_inside = [&](std::uint64_t block) {
    const auto extent = find_extent(extents, block);
    return extent != extents.end() && extent->file_block < block && block < void_block(inode);
  };
  return extents.size() < kFreeExtents || first >= end ? 0 : is_inside(first) + is_inside(end);
}

void ExtentStore::commit(InodeState& inode, const Commit& commit) {
  FileData& data = *inode.data;
  data.extents.committing_ = true;  // a truncate that arrives meanwhile stays pending
  ExtentUpdate update(d_.records, d_.space, inode, ExtentUpdate::Pace::kYield, d_.max_changes);
  update.carry_receipts(commit.round, commit.whole);
  if (commit.truncate) data.truncate.commit([&](std::uint64_t size) { update.truncate(size); });
  update.apply(commit.changes, commit.size);
  const bool times_due = inode.has_unstored_times() &&
                         (commit.min_times_age == Nanos(0) ||
                          data.buffered.times_since() + commit.min_times_age <= rt::now());
  if (update.finish(commit.size, commit.truncate || times_due)) d_.fragmented.note_commit(inode);
  data.extents.committing_ = false;
}

void ExtentStore::remap(InodeState& inode, std::span<const MapChange> changes) {
  ExtentUpdate update(d_.records, d_.space, inode, ExtentUpdate::Pace::kAtOnce, d_.max_changes);
  update.apply(changes, inode.rec().size);
  if (update.finish(inode.rec().size, false)) d_.fragmented.note_commit(inode);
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
  for (const meta::Extent& e : published(inode)) {
    const std::uint64_t first_map = e.device_block >> meta::kArenaChunkShift;
    const std::uint64_t last_map = (e.device_block + e.blocks - 1) >> meta::kArenaChunkShift;
    ops += meta::kKeysPerMapChunk * (last_map - first_map + (previous_map == first_map ? 0 : 1));
    if (inode.rec().external_extents) {
      const meta::RecordStart record = meta::record_for(inode.data->extents.records_, e.file_block);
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

void ExtentStore::shrink_for_erase(InodeState& inode) {
  const auto prefix = erasable_prefix(inode);
  if (!prefix) return;
  ExtentUpdate update(d_.records, d_.space, inode, ExtentUpdate::Pace::kYield, d_.max_changes);
  update.keep_records();  // more of them might not fit erase()
  update.truncate(std::min(inode.rec().size, *prefix << kBlockShift));
  if (update.finish(inode.rec().size, false)) d_.fragmented.note_commit(inode);
}

void ExtentStore::erase(InodeState& inode, Transaction& txn) {
  BlockChanges blocks;
  block::BlockSet sum_blocks;
  for (const meta::Extent& e : published(inode)) {
    (e.borrowed() ? blocks.returned : blocks.unmapped).push_back({e.device_block, e.blocks});
    if (e.owns_sum_block()) sum_blocks.add(e.sum_range());
  }
  blocks.freed_sum_blocks = sum_blocks.inside(block::BlockSet::kAll);
  txn.count_extents(inode, -meta::extent_usage(published(inode)).metadata);
  if (inode.data)
    for (const meta::RecordStart record : inode.data->extents.records_)
      txn.erase_extents(inode.ino, record);
  update_free_map(txn, d_.space, inode, std::move(blocks));
  txn.erase_inode(inode);  // until here, its stored owner is charged
  clear(inode);
}

void ExtentStore::surrender(InodeState& inode, Transaction& txn) {
  if (inode.rec().external_extents) txn.erase_all_extents(inode.ino);
  clear(inode);
  txn.put_inode(inode);
}

void ExtentStore::clear(InodeState& inode) {
  FileRecord(inode).clear();
  unload(inode);
}

}  // namespace etcfs::fs
