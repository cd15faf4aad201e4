#include "fs/file/extents/extent_update.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/assert.h"
#include "block/space/geometry.h"
#include "meta/schema/features.h"
#include "meta/schema/free_map.h"

namespace etcfs::fs {
namespace {

// Upper bounds of encoded sizes.
constexpr std::size_t kExtentBytes = 40;
constexpr std::size_t kSumBlockBytes = 17, kRecordSumBytes = 4 + 4 * meta::kRecordSums;
constexpr std::size_t kMapChunkBytes = 1280;
constexpr std::size_t kKeyBytes = 128;
// The tail of a file with more small extents than this is truncated in device order.
constexpr std::size_t kManyFragments = 256;
constexpr std::size_t kMaxTailBytes = kExtentBytes << meta::kExtentChunkShift;

std::uint64_t map_chunk(std::uint64_t device_block) {
  return device_block >> meta::kArenaChunkShift;
}
std::uint64_t blocks_to_chunk_end(std::uint64_t device_block) {
  return meta::kArenaChunkBlocks - device_block % meta::kArenaChunkBlocks;
}
std::uint64_t count_blocks(BlockRanges ranges) {
  std::uint64_t blocks = 0;
  for (const block::DeviceRange range : ranges) blocks += range.blocks;
  return blocks;
}
std::size_t encoded_bytes(std::span<const meta::Extent> extents) {
  std::size_t bytes = extents.size() * kExtentBytes;
  for (const meta::Extent& e : extents)
    if (!e.sums.empty())
      bytes += e.sums.in_block() ? kSumBlockBytes : 4 + e.sums.values().size_bytes();
  return bytes;
}

}  // namespace

void update_free_map(Transaction& txn, block::Space& space, const InodeState& file,
                     BlockChanges changes) {
  auto& [mapped, unmapped, returned, new_sum_blocks, freed_sum_blocks] = changes;
  txn.remap_blocks(file, mapped, unmapped);
  if (!returned.empty()) txn.remap_blocks(file, {}, returned);
  mapped.insert(mapped.end(), new_sum_blocks.begin(), new_sum_blocks.end());
  unmapped.insert(unmapped.end(), freed_sum_blocks.begin(), freed_sum_blocks.end());
  if (!mapped.empty()) space.publish(txn.step(), mapped);
  if (!unmapped.empty()) space.release(txn.step(), unmapped);
}

ExtentUpdate::ExtentUpdate(const RecordStore& records, block::Space& space, InodeState& inode,
                           Pace pace, std::size_t max_changes)
    : records_(records),
      space_(space),
      inode_(inode),
      pace_(pace),
      max_changes_(max_changes),
      max_bytes_(records.stream.limits().txn_bytes / 10 * 9),
      max_ops_(records.stream.limits().txn_ops - reserved_ops(inode)),
      balances_((space.features() & meta::kFeatureExtentRanges) != 0),
      new_extent_bytes_(kExtentBytes +
                        (space.features() & meta::kFeatureChecksums ? kRecordSumBytes : 0)) {
  start_batch();
}

void ExtentUpdate::carry_receipts(std::uint64_t round, bool whole) {
  round_ = round;
  whole_ = whole;
  max_ops_ -= inode_.data->receipts.count(round);
}

Extents& ExtentUpdate::extents() const {
  return inode_.rec().external_extents ? inode_.data->extents.external_
                                       : FileRecord(inode_).inline_extents();
}

// --- Filling a batch

void ExtentUpdate::start_batch() {
  batch_ = {};
  batch_.inode_bytes = 512 + inode_.rec().symlink.size();
  for (const auto& [name, value] : inode_.rec().xattrs)
    batch_.inode_bytes += name.size() + value.size() + 16;
}

// An estimate of the keys after a split. commit() defers what does not fit to further transactions.
std::size_t ExtentUpdate::record_keys(meta::RecordStart record) const {
  return balances_ ? 1 + (layout().extents_of(record).size() + 1) / meta::kRecordExtents : 1;
}

std::size_t ExtentUpdate::record_bytes(meta::RecordStart record) const {
  return kKeyBytes + encoded_bytes(layout().extents_of(record));
}

// Whether the batch can take these as well. Each map chunk may add keys of its arena, and each
// change up to two extents.
bool ExtentUpdate::fits(std::initializer_list<block::DeviceRange> ranges,
                        const RecordStarts& records, std::size_t changes) const {
  if (batch_.unmapped.size() + batch_.changes.size() >= max_changes_) return !batch_.started;
  std::size_t maps = batch_.map_chunks.size();
  for (const block::DeviceRange range : ranges)
    if (range.blocks > 0 && !batch_.map_chunks.contains(map_chunk(range.block))) ++maps;
  std::size_t ops = 1 + meta::kKeysPerMapChunk * maps,
              bytes = batch_.inode_bytes + maps * kMapChunkBytes +
                      batch_.old_sum_blocks.size() * kFreedRangeBytes;
  const std::size_t added = 2 * (batch_.changes.size() + changes);
  if (inode_.rec().external_extents) {
    ops += batch_.record_keys + (balances_ ? added / meta::kRecordExtents : 0);
    bytes += batch_.record_bytes + added * new_extent_bytes_;
    for (const meta::RecordStart record : records) {
      if (batch_.records.contains(record)) continue;
      ops += record_keys(record);
      bytes += record_bytes(record);
    }
  } else {
    const std::size_t count = inode_.rec().extents.size() + added;
    // Without range records, each may move to its own chunk.
    if (count > meta::kInlineExtents) ops += balances_ ? 1 + count / meta::kRecordExtents : count;
    bytes += count * (new_extent_bytes_ + kKeyBytes);
  }
  return ops <= max_ops_ && bytes <= max_bytes_;
}

// `range` touches at most two map chunks.
void ExtentUpdate::add_range(std::vector<block::DeviceRange>& to, block::DeviceRange range) {
  batch_.map_chunks.insert({map_chunk(range.block), map_chunk(range.end() - 1)});
  block::append_range(to, range);
}

// A part of the extent goes, or gets other sums. Its sum block is freed with the last reference.
void ExtentUpdate::drop_sums_of(const meta::Extent& extent) {
  if (!extent.owns_sum_block()) return;
  batch_.map_chunks.insert(map_chunk(extent.sum_range().block));
  batch_.old_sum_blocks.emplace(extent.sum_range().block, extent.sum_end());
}

void ExtentUpdate::add_records(const RecordStarts& records) {
  batch_.started = true;
  if (!inode_.rec().external_extents) return;
  for (const meta::RecordStart record : records) {
    if (!batch_.records.insert(record).second) continue;
    batch_.record_keys += record_keys(record);
    batch_.record_bytes += record_bytes(record);
  }
}

void ExtentUpdate::add_change(const MapChange& change) {
  if (!batch_.changes.empty()) {
    MapChange& last = batch_.changes.back();
    if (last.end() == change.file_block && last.hole == change.hole &&
        last.unwritten == change.unwritten &&
        (change.hole || last.device_block + last.blocks == change.device_block) &&
        last.sums.append(last.blocks, change.sums)) {
      last.blocks += change.blocks;
      return;
    }
  }
  batch_.changes.push_back(change);
}

void ExtentUpdate::apply(std::span<const MapChange> changes, std::uint64_t final_size) {
  for (const MapChange& change : changes) {
    for (std::uint64_t b = change.file_block; b < change.end();) {
      const MapRun old = map_at(extents(), b, change.end());
      const bool was_mapped = old.kind != MapRun::Kind::kHole;
      if (change.hole && !was_mapped) {
        b += old.blocks;
        continue;
      }
      const std::uint64_t target = change.device_block + (b - change.file_block);
      const bool stays = was_mapped && !change.hole && old.device_block == target;
      const bool maps = !change.hole && !stays, unmaps = was_mapped && !stays && !old.borrowed;
      std::uint64_t n = old.blocks;  // limited to one map chunk on each side
      if (maps) n = std::min(n, blocks_to_chunk_end(target));
      if (unmaps) n = std::min(n, blocks_to_chunk_end(old.device_block));
      const block::DeviceRange none, to{target, n}, from{old.device_block, n};
      const block::DeviceRange old_sums = was_mapped ? old.extent->sum_range() : none;
      block::DeviceRange new_sums;
      if (change.sums.in_block() && change.sums.block().device_block != last_sum_block_)
        new_sums = {change.sums.block().device_block, 1};
      RecordStarts records;
      if (inode_.rec().external_extents) records = layout().touched_by(b, n);
      if (batch_.started &&
          !fits({maps ? to : none, unmaps ? from : none, old_sums, new_sums}, records, 1)) {
        commit(std::max(inode_.rec().size, std::min(final_size, b << kBlockShift)), false);
        continue;  // the extents may have become external
      }
      if (maps) add_range(batch_.mapped, to);
      if (unmaps) add_range(batch_.unmapped, from);
      if (old.borrowed) batch_.returned.push_back(from);
      if (was_mapped) drop_sums_of(*old.extent);
      if (new_sums != none) {
        add_range(batch_.new_sum_blocks, new_sums);
        last_sum_block_ = new_sums.block;
      }
      add_records(records);
      add_change({b, n, change.hole ? 0 : target, change.hole, change.unwritten,
                  change.sums.slice(b - change.file_block, n)});
      b += n;
    }
  }
}

// --- Truncate

// The size that matches the extents removed so far. It never exceeds the committed size.
std::uint64_t ExtentUpdate::truncated_size(std::uint64_t new_size) const {
  const std::uint64_t end = extents().empty() ? 0 : extents().back().file_end() << kBlockShift;
  return std::min(inode_.rec().size, std::max(new_size, end));
}

void ExtentUpdate::truncate(std::uint64_t new_size) {
  const std::uint64_t end = blocks_of(new_size);
  const bool balances = std::exchange(balances_, false);  // records that will go are not split
  while (!extents().empty() && extents().back().file_end() > end) {
    if (truncate_fragments(new_size)) continue;
    const meta::Extent last = extents().back();
    const std::uint64_t device_end = last.device_block + last.blocks;
    const std::uint64_t in_map_chunk = (device_end - 1) % meta::kArenaChunkBlocks + 1;
    const std::uint64_t blocks = std::min({last.blocks, last.file_end() - end, in_map_chunk});
    const block::DeviceRange tail{device_end - blocks, blocks};
    const RecordStarts records{meta::record_for(inode_.data->extents.records_, last.file_block)};
    if (batch_.started && !fits({tail, last.sum_range()}, records, 0)) {
      commit(truncated_size(new_size), false);
      continue;
    }
    if (!last.borrowed()) batch_.map_chunks.insert(map_chunk(tail.block));
    (last.borrowed() ? batch_.returned : batch_.unmapped).push_back(tail);
    add_records(records);
    drop_sums_of(last);
    cut_extents(extents(), last.file_end() - blocks);
    batch_.metadata -= meta::extent_metadata(last);
    if (blocks < last.blocks) batch_.metadata += meta::extent_metadata(extents().back());
  }
  FileRecord(inode_).limit_stored_size(new_size);
  balances_ = balances;
}

// The tail is the last record that has extents, and the range records before it that lie beyond
// `end`, up to a number of extents that fits one record.
std::uint64_t ExtentUpdate::start_of_tail(std::uint64_t end) const {
  const RecordStarts& records = inode_.data->extents.records_;
  auto first = records.find(meta::record_for(records, extents().back().file_block));
  std::size_t bytes = encoded_bytes(layout().extents_of(*first));
  for (; first != records.begin() && first->is_range; --first) {
    const meta::RecordStart previous = *std::prev(first);
    bytes += encoded_bytes(layout().extents_of(previous));
    if (!previous.is_range || previous.block < end || bytes > kMaxTailBytes) break;
  }
  return first->block;
}

// Commits one transaction if the tail of the file is very fragmented, and returns whether it did.
//
// In file order, a few such extents fill a transaction with map chunks. So they are merged into one
// record and marked unwritten, which is valid beyond the end of a file, and then freed in device
// order. The first extents are left for the transaction that also adds the data written after the
// truncate, so that the file is never empty in between.
bool ExtentUpdate::truncate_fragments(std::uint64_t new_size) {
  if (!inode_.rec().external_extents) return false;
  if (extents().back().file_block < tail_.first_block)
    tail_ = {start_of_tail(blocks_of(new_size)), true};
  if (!tail_.fragmented) return false;
  const auto last = extents().end();
  auto first = std::partition_point(extents().begin(), last, [&](const meta::Extent& e) {
    return e.file_block < std::max(tail_.first_block, blocks_of(new_size));
  });
  const std::size_t max_left = std::min(max_ops_ / meta::kKeysPerMapChunk - 4, max_changes_);
  for (std::set<std::uint64_t> left; first != last && left.size() < max_left; ++first) {
    left.insert(map_chunk(first->device_block));
    if (first->owns_sum_block()) left.insert(map_chunk(first->sum_range().block));
  }
  std::vector<meta::Extent> fragments;
  std::copy_if(first, last, std::back_inserter(fragments),
               [](const meta::Extent& e) { return e.blocks <= meta::kArenaChunkBlocks; });
  // Checksums also divide contiguous data. A borrowed extent cannot be marked unwritten.
  if (fragments.size() <= std::min(kManyFragments, max_changes_) ||
      2 * count_fragments(fragments) < fragments.size() ||
      std::any_of(first, last, [](const meta::Extent& e) { return e.borrowed(); })) {
    tail_.fragmented = false;
    return false;
  }
  if (batch_.started) {
    commit(truncated_size(new_size), false);
    return true;
  }
  const meta::RecordStart record = *inode_.data->extents.records_.rbegin();
  if (record.block > tail_.first_block) {
    merge_tail();
    return true;
  }
  const std::uint64_t from = first->file_block;
  add_records({record});
  if (written_end(extents()) > from) {
    mark_unwritten(from);
  } else {
    unmap_in_device_order(std::move(fragments));
  }
  commit(std::min(inode_.rec().size, std::max(new_size, from << kBlockShift)), false);
  return true;
}

void ExtentUpdate::merge_tail() {
  Transaction merge(records_);
  put_records(merge, layout().merge_tail(tail_.first_block, max_ops_ - 1));
  merge.put_inode(inode_);
  merge.commit();
  pause();
}

// Unlike apply_changes(), this merges no extents, which could change another record. They keep
// their sums, because one transaction might not be able to free all the sum blocks.
void ExtentUpdate::mark_unwritten(std::uint64_t from) {
  for (auto e = extents().rbegin(); e != extents().rend() && e->file_block >= from; ++e) {
    if (e->unwritten()) continue;
    e->flags |= meta::Extent::kUnwritten;
    space_.set_unwritten({e->device_block, e->blocks}, true);
  }
}

// Adds as many fragments to the empty batch as fit.
void ExtentUpdate::unmap_in_device_order(std::vector<meta::Extent> fragments) {
  std::sort(fragments.begin(), fragments.end(),
            [](const auto& a, const auto& b) { return a.device_block < b.device_block; });
  std::size_t bytes = batch_.inode_bytes + batch_.record_bytes;
  for (const meta::Extent& e : fragments) {
    bytes += kFreedRangeBytes * (1 + e.sum_range().blocks);
    const std::size_t maps = batch_.map_chunks.size() + 2 + e.sum_range().blocks;
    const bool full =
        3 + meta::kKeysPerMapChunk * maps > max_ops_ || bytes + maps * kMapChunkBytes > max_bytes_;
    if (full && !batch_.changes.empty()) break;
    add_range(batch_.unmapped, {e.device_block, e.blocks});
    drop_sums_of(e);
    batch_.changes.push_back({.file_block = e.file_block, .blocks = e.blocks, .hole = true});
  }
  std::sort(batch_.changes.begin(), batch_.changes.end(),
            [](const auto& a, const auto& b) { return a.file_block < b.file_block; });
}

// --- Commit

bool ExtentUpdate::finish(std::uint64_t final_size, bool force) {
  if (!batch_.started && !force && final_size == inode_.rec().size) return false;
  commit(final_size, true);
  return true;
}

void ExtentUpdate::commit(std::uint64_t size, bool last) {
  batch_.metadata += apply_changes(extents(), batch_.changes);
  if (auto& count = inode_.data->extents.blocks_; count && inode_.rec().external_extents) {
    *count += count_blocks(batch_.mapped);
    *count -= count_blocks(batch_.unmapped) + count_blocks(batch_.returned);
  } else {
    count.reset();
  }
  ETCFS_ASSERT(written_end(extents()) <= blocks_of(size));
  Transaction txn(records_);
  txn.edit(inode_).size = size;
  txn.count_extents(inode_, batch_.metadata);
  RecordStarts unfinished = put_extents(txn, last);
  update_free_map(txn, space_, inode_,
                  {std::move(batch_.mapped), std::move(batch_.unmapped), std::move(batch_.returned),
                   std::move(batch_.new_sum_blocks), unused_sum_blocks()});
  for (const MapChange& change : batch_.changes)
    if (!change.hole) space_.set_unwritten({change.device_block, change.blocks}, change.unwritten);
  if (round_) inode_.data->receipts.stage(txn.step(), *round_, last && whole_ ? size : 0);
  txn.commit();
  if (round_) FileRecord(inode_).note_times_stored();  // only writeback makes a file clean
  // These transactions only move extents between records, so a crash may end them at any point.
  // Like every change of a record they rewrite the inode, which the scrubber relies on.
  while (!unfinished.empty()) {
    Transaction split(records_);
    RecordLayout records = layout();
    RecordLayout::Writes writes = records.update({*unfinished.begin()});
    unfinished.erase(unfinished.begin());
    unfinished.merge(records.balance(writes, max_ops_ - 1));
    put_records(split, writes);
    split.put_inode(inode_);
    split.commit();
  }
  if (!last) pause();
  start_batch();
}

std::vector<block::DeviceRange> ExtentUpdate::unused_sum_blocks() const {
  std::vector<block::DeviceRange> unused;
  for (const auto& [block, end] : batch_.old_sum_blocks) {
    const block::DeviceRange range{block, 1};
    if (std::ranges::none_of(extents_in(extents(), end - std::min(end, meta::kSumSlots), end),
                             [range](const meta::Extent& e) { return e.sum_range() == range; }))
      block::append_range(unused, range);
  }
  return unused;
}

void ExtentUpdate::pause() const {
  if (pace_ != Pace::kYield) return;
  rt::yield();
  (void)records_.stream.wait_room();
}

void ExtentUpdate::put_records(Transaction& txn, const RecordLayout::Writes& writes) const {
  for (const meta::RecordStart record : writes.erased) txn.erase_extents(inode_.ino, record);
  for (const meta::RecordStart record : writes.put)
    txn.put_extents(inode_.ino, record, layout().extents_of(record));
}

// Stores the changed records, and moves the extents into or out of the inode as needed. Returns the
// records that are still to be split.
RecordStarts ExtentUpdate::put_extents(Transaction& txn, bool last) {
  meta::Inode& rec = txn.edit(inode_);
  StoredExtents& stored = inode_.data->extents;
  const std::size_t other_keys = 1 + meta::kKeysPerMapChunk * batch_.map_chunks.size();
  if (!rec.external_extents) {
    if (rec.extents.size() <= meta::kInlineExtents) return {};
    stored.external_ = std::exchange(rec.extents, {});
    rec.external_extents = true;
    FileRecord(inode_).set_extents_loaded(true);
    for (const meta::Extent& e : stored.external_)
      batch_.records.insert(balances_ ? meta::RecordStart{0, true}
                                      : meta::RecordStart::of_chunk(e.file_block));
  } else if (stored.external_.empty() ||
             (last && stored.external_.size() <= meta::kInlineExtents / 2 &&
              other_keys + stored.records_.size() <= max_ops_)) {
    put_records(txn, {.erased = std::exchange(stored.records_, {})});
    rec.extents = std::exchange(stored.external_, {});
    rec.external_extents = false;
    return {};
  }
  rec.external_blocks = stored.external_blocks();
  RecordLayout records = layout();
  RecordLayout::Writes writes = records.update(batch_.records);
  RecordStarts unfinished;
  if (balances_) unfinished = records.balance(writes, max_ops_ - std::min(max_ops_, other_keys));
  put_records(txn, writes);
  return unfinished;
}

}  // namespace etcfs::fs
