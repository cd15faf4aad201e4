#include "fs/file/extents/extent_update.h"

#include <algorithm>
#include <iterator>
#include <unordered_map>
#include <utility>

#include "base/assert.h"
#include "block/space/geometry.h"
#include "meta/schema/features.h"
#include "meta/schema/free_map.h"

namespace etcfs::fs {
namespace {

// Upper bounds of encoded sizes.
constexpr std::size_t kExtentBytes = 40;
constexpr std::size_t kSumBlockBytes = 19, kRecordSumBytes = 6 + 4 * meta::kRecordSums;
constexpr std::size_t kMapChunkBytes = 1280;
constexpr std::size_t kKeyBytes = 128;
// The tail of a file with more small extents than this is truncated in device order.
constexpr std::size_t kManyFragments = 256;
constexpr std::size_t kMaxTailBytes = kExtentBytes << meta::kExtentChunkShift;
// A long update waits for etcd after so much, because each fsync of the node queues behind it.
constexpr std::size_t kMaxQueuedBytes = kMiB;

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
      bytes += e.sums.in_block() ? kSumBlockBytes : 6 + e.sums.values().size_bytes();
  return bytes;
}

}  // namespace

void update_free_map(Transaction& txn, block::Space& space, const InodeState& file,
                     BlockChanges changes) {
  auto& [mapped, unmapped, returned, new_sum_blocks, freed_sum_blocks] = changes;
  txn.remap_blocks(file, mapped, unmapped);
  if (!returned.empty()) txn.return_blocks(file, returned);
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
      layout_(inode.data->extents.records_.tree),
      pace_(pace),
      max_changes_(max_changes),
      max_bytes_(records.stream.limits().txn_bytes / 10 * 9),
      max_ops_(records.stream.limits().txn_ops - reserved_ops(inode)),
      balances_((space.features() & meta::kFeatureExtentRanges) != 0),
      new_extent_bytes_(kExtentBytes +
                        (space.features() & meta::kFeatureChecksums ? kRecordSumBytes : 0)) {
  start_batch();
}

void ExtentUpdate::start_deletion() {
  deleting_ = true;
  balances_ = false;
}

void ExtentUpdate::publish_write_set(const StepAttachment& attachment) {
  attachment_ = &attachment;
  max_ops_ -= attachment.ops;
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
  return balances_ ? 1 + (layout_.extents_of(record).size() + 1) / meta::kRecordExtents : 1;
}

std::size_t ExtentUpdate::record_bytes(meta::RecordStart record) const {
  return kKeyBytes + encoded_bytes(layout_.extents_of(record));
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
      const MapRun old = extents().at(b, change.end());
      const bool was_mapped = old.kind != MapRun::Kind::kHole;
      if (change.hole && !was_mapped) {
        b += old.blocks;
        continue;
      }
      const std::uint64_t target = change.device_block + (b - change.file_block);
      const bool stays = was_mapped && !change.hole && !old.borrowed && old.device_block == target;
      const bool maps = !change.hole && !stays, unmaps = was_mapped && !stays && !old.borrowed;
      std::uint64_t n = old.blocks;  // limited to one map chunk on each side
      if (maps) n = std::min(n, blocks_to_chunk_end(target));
      if (unmaps) n = std::min(n, blocks_to_chunk_end(old.device_block));
      const block::DeviceRange none, to{target, n}, from{old.device_block, n};
      const block::DeviceRange old_sums = was_mapped ? old.extent->sum_range() : none;
      block::DeviceRange new_sums;
      if (change.sums.in_block() && !change.has_sum_block &&
          change.sums.block().device_block != last_sum_block_)
        new_sums = {change.sums.block().device_block, 1};
      RecordStarts records;
      if (inode_.rec().external_extents) records = layout_.touched_by(b, n);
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
  return std::min(inode_.rec().size, std::max(new_size, extents().end() << kBlockShift));
}

void ExtentUpdate::truncate(std::uint64_t new_size) {
  const std::uint64_t end = blocks_of(new_size);
  const bool balances = std::exchange(balances_, false);  // records that will go are not split
  while (extents().end() > end) {
    if (truncate_fragments(new_size)) continue;
    const meta::Extent last = extents().tail().back();
    const std::uint64_t device_end = last.device_block + last.blocks;
    const std::uint64_t in_map_chunk = (device_end - 1) % meta::kArenaChunkBlocks + 1;
    const std::uint64_t blocks = std::min({last.blocks, last.file_end() - end, in_map_chunk});
    const block::DeviceRange tail{device_end - blocks, blocks};
    const RecordStarts records{meta::record_for(leaves(), last.file_block)};
    if (batch_.started && !fits({tail, last.sum_range()}, records, 0)) {
      commit(truncated_size(new_size), false);
      continue;
    }
    if (!last.borrowed()) batch_.map_chunks.insert(map_chunk(tail.block));
    (last.borrowed() ? batch_.returned : batch_.unmapped).push_back(tail);
    add_records(records);
    drop_sums_of(last);
    if (inode_.rec().external_extents)
      layout_.cut_last_extent(last.file_end() - blocks);
    else
      cut_extents(FileRecord(inode_).inline_extents(), last.file_end() - blocks);
    batch_.metadata -= meta::extent_metadata(last);
    if (blocks < last.blocks) batch_.metadata += meta::extent_metadata(extents().tail().back());
  }
  FileRecord(inode_).limit_stored_size(new_size);
  balances_ = balances;
}

// The tail is the last record, and the range records before it that lie beyond
// `end`, up to a number of extents that fits one record.
std::uint64_t ExtentUpdate::start_of_tail(std::uint64_t end) const {
  auto first = std::prev(leaves().end());
  std::size_t bytes = encoded_bytes(first->second);
  for (; first != leaves().begin() && first->first.is_range; --first) {
    const auto& [previous, its_extents] = *std::prev(first);
    bytes += encoded_bytes(its_extents);
    if (!previous.is_range || previous.block < end || bytes > kMaxTailBytes) break;
  }
  return first->first.block;
}

// Whether freeing in device order sends fewer bytes to etcd. It rewrites each map chunk once, but
// the rest of the tail in each transaction. File order rewrites a chunk in each transaction that
// has one of its extents, and only the last record.
bool ExtentUpdate::device_order_pays(const ExtentView::Refs& fragments) const {
  if (fragments.size() <= std::min(kManyFragments, max_changes_)) return false;
  const std::size_t chunks_per_step = max_ops_ / meta::kKeysPerMapChunk;
  std::unordered_map<std::uint64_t, std::size_t> all;  // map chunks, each with its last step
  std::size_t in_file_order = 0, changes = 0, step = 1, of_step = 0;
  for (const meta::Extent& e : fragments) {
    if (of_step == chunks_per_step || ++changes % max_changes_ == 0) {
      ++step;
      of_step = 0;
      in_file_order += extents().tail().size() * kExtentBytes / 2;
    }
    if (std::exchange(all[map_chunk(e.device_block)], step) == step) continue;
    ++of_step;
    in_file_order += kMapChunkBytes;
  }
  const std::size_t rewrites = 2 + all.size() / chunks_per_step / 2;
  return all.size() * kMapChunkBytes + rewrites * fragments.size() * kExtentBytes < in_file_order;
}

// Commits one transaction if the tail of the file is very fragmented, and returns whether it did.
//
// In file order, a few such extents fill a transaction with map chunks. So they are merged into one
// record and marked unwritten, which is valid beyond the end of a file, and then freed in device
// order. The first extents are left for the transaction that also adds the data written after the
// truncate, so that the file is never empty in between.
bool ExtentUpdate::truncate_fragments(std::uint64_t new_size) {
  if (!inode_.rec().external_extents) return false;
  if (extents().tail().back().file_block < tail_.first_block)
    tail_ = {start_of_tail(blocks_of(new_size)), true};
  if (!tail_.fragmented) return false;
  const std::uint64_t start = std::max(tail_.first_block, blocks_of(new_size));
  const ExtentView::Refs tail = extents().in(start, UINT64_MAX);
  const auto last = tail.end();
  auto first =
      std::ranges::find_if(tail, [start](const meta::Extent& e) { return e.file_block >= start; });
  const std::size_t max_left = std::min(max_ops_ / meta::kKeysPerMapChunk - 4, max_changes_);
  for (std::set<std::uint64_t> left; first != last && left.size() < max_left; ++first) {
    const meta::Extent& e = *first;
    left.insert(map_chunk(e.device_block));
    if (e.owns_sum_block()) left.insert(map_chunk(e.sum_range().block));
  }
  ExtentView::Refs fragments;
  std::copy_if(first, last, std::back_inserter(fragments),
               [](const meta::Extent& e) { return e.blocks <= meta::kArenaChunkBlocks; });
  // A borrowed extent cannot be marked unwritten.
  tail_.fragmented =
      std::none_of(first, last, [](const meta::Extent& e) { return e.borrowed(); }) &&
      device_order_pays(fragments);
  if (pace_ == Pace::kYield && !batch_.started && fragments.size() > kManyFragments) rt::yield();
  if (!tail_.fragmented) return false;
  if (batch_.started) {
    commit(truncated_size(new_size), false);
    return true;
  }
  const meta::RecordStart record = leaves().rbegin()->first;
  if (record.block > tail_.first_block) {
    merge_tail();
    return true;
  }
  const std::uint64_t from = first->get().file_block;
  add_records({record});
  if (written_end(extents().tail()) > from) {
    mark_unwritten(from);
  } else {
    unmap_in_device_order(std::move(fragments));
  }
  commit(std::min(inode_.rec().size, std::max(new_size, from << kBlockShift)), false);
  return true;
}

void ExtentUpdate::merge_tail() {
  Transaction merge(records_);
  layout_.merge_tail(tail_.first_block, max_ops_ - 1);
  put_records(merge);
  merge.put_inode(inode_);
  append(merge);
  pause();
}

// Unlike apply_changes(), this merges no extents, which could change another record. They keep
// their sums, because one transaction might not be able to free all the sum blocks.
void ExtentUpdate::mark_unwritten(std::uint64_t from) {
  Extents& tail = layout_.edit(leaves().rbegin()->first);
  for (auto e = tail.rbegin(); e != tail.rend() && e->file_block >= from; ++e) {
    if (e->unwritten()) continue;
    e->flags |= meta::Extent::kUnwritten;
    space_.set_unwritten({e->device_block, e->blocks}, true);
  }
}

// Adds as many fragments to the empty batch as fit.
void ExtentUpdate::unmap_in_device_order(ExtentView::Refs fragments) {
  std::ranges::sort(fragments, {}, &meta::Extent::device_block);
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

void ExtentUpdate::finish(std::uint64_t final_size, bool force) {
  if (batch_.started || force || final_size != inode_.rec().size) commit(final_size, true);
}

void ExtentUpdate::commit(std::uint64_t size, bool last) {
  batch_.metadata += inode_.rec().external_extents
                         ? layout_.apply(batch_.records, batch_.changes)
                         : apply_changes(FileRecord(inode_).inline_extents(), batch_.changes);
  queued_bytes_ += batch_.record_bytes + batch_.map_chunks.size() * kMapChunkBytes;
  ETCFS_ASSERT(written_end(extents().tail()) <= blocks_of(size));
  Transaction txn(records_);
  txn.edit(inode_).size = size;
  txn.count_extents(inode_, batch_.metadata);
  RecordStarts unfinished = put_extents(txn, last);
  update_free_map(txn, space_, inode_,
                  {std::move(batch_.mapped), std::move(batch_.unmapped), std::move(batch_.returned),
                   std::move(batch_.new_sum_blocks), unused_sum_blocks()});
  for (const MapChange& change : batch_.changes)
    if (!change.hole) space_.set_unwritten({change.device_block, change.blocks}, change.unwritten);
  if (attachment_ && attachment_->add_to) attachment_->add_to(txn.step(), size, last);
  append(txn);
  if (attachment_) FileRecord(inode_).note_times_stored();  // only writeback makes a file clean
  // These transactions only move extents between records, so a crash may end them at any point.
  // Like every change of a record they rewrite the inode, which the scrubber relies on.
  while (!unfinished.empty()) {
    Transaction split(records_);
    layout_.edit(unfinished.extract(unfinished.begin()).value());
    unfinished.merge(layout_.balance(max_ops_ - 1));
    put_records(split);
    split.put_inode(inode_);
    append(split);
  }
  if (!last) pause();
  start_batch();
}

std::vector<block::DeviceRange> ExtentUpdate::unused_sum_blocks() const {
  std::vector<block::DeviceRange> unused;
  for (const auto& [block, end] : batch_.old_sum_blocks) {
    const block::DeviceRange range{block, 1};
    if (std::ranges::none_of(
            extents().in(end - std::min(end, meta::kSumSlots), end),
            [range](const meta::Extent& e) { return !e.borrowed() && e.sum_range() == range; }))
      block::append_range(unused, range);
  }
  return unused;
}

void ExtentUpdate::append(Transaction& txn) const {
  txn.step().housekeeping = deleting_;
  txn.commit();
}

// A deletion prepares one step while another commits, so that others do not queue behind many.
void ExtentUpdate::pause() {
  if (pace_ != Pace::kYield) return;
  const StepNo step = records_.stream.last_appended();
  rt::yield();
  if (deleting_) {
    (void)records_.stream.wait_committed(std::exchange(previous_step_, step));
  } else if (queued_bytes_ >= kMaxQueuedBytes) {
    queued_bytes_ = 0;
    (void)records_.stream.sync();
  }
  (void)records_.stream.wait_room();
}

void ExtentUpdate::put_records(Transaction& txn) {
  const RecordLayout::Writes writes = layout_.take_writes();
  for (const meta::RecordStart record : writes.erased) txn.erase_extents(inode_.ino, record);
  for (const meta::RecordStart record : writes.put)
    txn.put_extents(inode_.ino, record, layout_.extents_of(record));
}

// Stores the changed records, and moves the extents into or out of the inode as needed. Returns the
// records that are still to be split.
RecordStarts ExtentUpdate::put_extents(Transaction& txn, bool last) {
  meta::Inode& rec = txn.edit(inode_);
  const ExtentTree& tree = inode_.data->extents.tree();
  const std::size_t other_keys = 1 + meta::kKeysPerMapChunk * batch_.map_chunks.size();
  const bool fits_inode = last && tree.extents() <= meta::kInlineExtents / 2 &&
                          other_keys + leaves().size() + layout_.erased_keys() <= max_ops_;
  if (!rec.external_extents) {
    if (rec.extents.size() <= meta::kInlineExtents) return {};
    layout_.assign(std::exchange(rec.extents, {}), balances_);
    rec.external_extents = true;
  } else if (tree.complete() && (tree.extents() == 0 || fits_inode)) {
    rec.extents = layout_.dissolve();
    rec.external_extents = false;
    put_records(txn);
    return {};
  }
  if (tree.complete()) {
    rec.external_blocks = tree.blocks();
  } else if (rec.external_blocks != 0) {  // a damaged count ends as 0, which means unknown
    rec.external_blocks += count_blocks(batch_.mapped);
    rec.external_blocks -= std::min(rec.external_blocks,
                                    count_blocks(batch_.unmapped) + count_blocks(batch_.returned));
  }
  RecordStarts unfinished;
  if (balances_) unfinished = layout_.balance(max_ops_ - std::min(max_ops_, other_keys));
  put_records(txn);
  return unfinished;
}

}  // namespace etcfs::fs
