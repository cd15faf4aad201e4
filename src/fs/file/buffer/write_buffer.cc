#include "fs/file/buffer/write_buffer.h"

#include <algorithm>
#include <cstring>
#include <iterator>

#include "fs/legacy.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/lifecycle/request_context.h"

namespace etcfs::fs {
namespace {

// Counts the blocks that are neither in a write set nor in a committed extent.
std::uint32_t fresh_blocks(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  std::uint64_t fresh = 0;
  for (std::uint64_t b = first; b < end;) {
    const auto memory = inode.data->buffered.memory_at(b, end, false);
    const MapRun run = memory.data ? MapRun{MapRun::Kind::kData, memory.blocks, 0}
                                   : published_at(inode, b, b + memory.blocks);
    if (run.kind == MapRun::Kind::kHole) fresh += run.blocks;
    b += run.blocks;
  }
  return static_cast<std::uint32_t>(fresh);
}

// The first segment that ends after `block`.
SegmentMap::iterator segment_from(SegmentMap& segments, std::uint64_t block) {
  const auto next = segments.upper_bound(block);
  return next != segments.begin() && std::prev(next)->second.end() > block ? std::prev(next) : next;
}

std::uint32_t holes(const InodeState& inode, std::uint64_t first, std::uint64_t end) {
  std::uint64_t blocks = 0;
  for (std::uint64_t b = first; b < end;) {
    const MapRun run = published_at(inode, b, end);
    if (run.kind == MapRun::Kind::kHole) blocks += run.blocks;
    b += run.blocks;
  }
  return static_cast<std::uint32_t>(blocks);
}

// Counts the blocks of a segment of `segments` that are neither in an older write set nor in a
// committed extent.
std::uint32_t fresh_blocks(const InodeState& inode, const SegmentMap& segments,
                           const Segment& segment) {
  const auto& sets = inode.data->buffered.sets();
  const auto own = std::ranges::find(sets, &segments, [](auto& set) { return &set.segments; });
  std::uint32_t fresh = 0;
  for (std::uint64_t b = segment.first; b < segment.end(); ++b)
    if (std::none_of(sets.begin(), own, [b](auto& set) { return find_segment(set.segments, b); }))
      fresh += holes(inode, b, b + 1);
  return fresh;
}

Segment& new_segment(SegmentMap& dirty, std::uint64_t first, block::Buffer buffer, bool reserved) {
  Segment& segment = dirty[first];
  segment.first = first;
  segment.reserved = reserved;
  segment.buffer = std::move(buffer);
  return segment;
}

Segment& copy_segment(SegmentMap& dirty, const Segment& from, std::uint64_t first,
                      std::uint64_t end, bool reserved) {
  const std::size_t bytes = (end - first) << kBlockShift;
  Segment& copy = new_segment(dirty, first, block::Buffer::allocate(bytes), reserved);
  copy.blocks = static_cast<std::uint32_t>(end - first);
  copy.clears = from.clears;
  copy.padding = from.padding >> (first - from.first);
  std::memcpy(copy.buffer.data(), from.at(first), bytes);
  return copy;
}

// A dirty block must hold zeros beyond the end of the file.
void zero_beyond(Segment& segment, std::uint64_t size) {
  const std::size_t used = size % kBlockBytes;
  if (used != 0 && blocks_of(size) == segment.end())
    std::memset(segment.at(segment.end() - 1) + used, 0, kBlockBytes - used);
}

}  // namespace

void WriteBuffer::list(const InodeRef& inode) {
  BufferedData& data = inode->data->buffered;
  if (std::exchange(data.listed_, true)) return;
  data.listed_since_ = rt::now();
  data.place_ = dirty_files_.insert(dirty_files_.end(), inode);
  if (dirty_files_.size() == 1) work_.notify_one();
}

void WriteBuffer::unlist(InodeState& inode) {
  if (!inode.data) return;
  BufferedData& data = inode.data->buffered;
  if (std::exchange(data.listed_, false)) dirty_files_.erase(data.place_);
}

void WriteBuffer::touch(const InodeRef& inode, bool forwarded) {
  if (!forwarded) inode->data->receipts.note_own_change(inode->data->truncate.next_round());
  BufferedData& data = inode->data->buffered;
  const Time now = rt::now();
  if (FileRecord(*inode).touch(wall_now())) data.times_since_ = now;
  if (data.changed_since_ == Time::max()) data.changed_since_ = now;
  data.authors_.add(RequestContext::current_author(), now, now);
  list(inode);
  journal(*inode);
}

void WriteBuffer::count_added(BufferedData& data, std::uint64_t blocks) {
  const bool was_half_full = half_full();
  data.dirty_blocks_ += blocks;
  blocks_ += blocks;
  if (!was_half_full && half_full()) work_.notify_all();
}

void WriteBuffer::expect_commit(std::uint64_t bytes, std::uint64_t limit_bytes) {
  constexpr std::uint64_t kLeastLimitBytes = 8 * kKiB;
  const bool was_half_full = half_full();
  commit_bytes_ += bytes;
  commit_limit_bytes_ = std::max(limit_bytes, kLeastLimitBytes);
  if (!was_half_full && half_full()) work_.notify_all();
}

void WriteBuffer::set_fresh(InodeState& inode, Segment& segment, std::uint32_t blocks) {
  const std::int64_t change = std::int64_t{blocks} - std::exchange(segment.fresh, blocks);
  inode.data->buffered.fresh_blocks_ += static_cast<std::uint64_t>(change);
  ledger_.charge_quota(inode, change);
}

void WriteBuffer::count_removed(std::uint64_t blocks) {
  ETCFS_ASSERT(blocks_ >= blocks);
  if (blocks > 0) commit_bytes_ -= commit_bytes_ * blocks / blocks_;
  blocks_ -= blocks;
  if (shrunk_.has_waiters()) shrunk_.notify_all();
}

bool WriteBuffer::has_pending_truncate() const {
  return std::any_of(write_sets_.begin(), write_sets_.end(),
                     [](const WriteSet* set) { return set->truncates; }) ||
         std::any_of(dirty_files_.begin(), dirty_files_.end(),
                     [](const InodeRef& inode) { return inode->data->truncate.pending(); });
}

// --- Journal

void WriteBuffer::journal(const InodeState& inode) const {
  if (!journal_ || !inode.data) return;
  if (!needs_flush(inode)) return inode.data->buffered.journaled_.drop();
  const LegacyFile file{.ino = inode.ino,
                        .size = inode.size(),
                        .cut = inode.data->truncate.void_from(),
                        .mtime = inode.rec().mtime,
                        .ctime = inode.rec().ctime,
                        .mode = inode.rec().mode};
  inode.data->buffered.journaled_.put(journal_, MemoryFile::Table::kFiles, record_of(file));
}

// Records the segment as the newest version of its blocks.
void WriteBuffer::journal_newest(const InodeState& inode, Segment& segment) {
  if (!journal_) return;
  segment.ino = inode.ino;
  segment.order = ++last_order_;
  if (!journal_->has(segment.buffer.data())) return journal_->give_up("the bytes of files");
  journal_segment(segment);
}

void WriteBuffer::journal_segment(Segment& segment) const {
  const LegacySegment record{segment.ino, segment.first, segment.blocks,
                             journal_->position(segment.buffer.data()), segment.order};
  segment.kept.put(journal_, MemoryFile::Table::kSegments, record_of(record));
}

// --- Adding blocks

std::span<std::byte> WriteBuffer::add_blocks(InodeState& inode, std::uint64_t first,
                                             std::uint64_t blocks, SpaceReservation* reservation) {
  const bool reserved = reservation != nullptr;
  Segment* segment = first > 0 ? find_segment(inode.data->buffered.dirty_, first - 1) : nullptr;
  if (!segment || segment->reserved != reserved || segment->blocks == segment->capacity() ||
      segment->padding.any()) {
    // Sequential writers get ever larger segments, so that a large file needs few of them.
    const std::uint64_t doubled = segment && segment->padding.none() ? 2 * segment->capacity() : 0;
    const std::uint64_t capacity =
        std::min<std::uint64_t>(std::max(blocks, doubled), kSegmentBlocks);
    segment = &new_segment(inode.data->buffered.dirty_, first,
                           block::Buffer::allocate(capacity << kBlockShift), reserved);
  }
  extend(inode, *segment, std::min<std::uint64_t>(blocks, segment->capacity() - segment->blocks),
         reservation);
  return {segment->at(first), (segment->end() - first) << kBlockShift};
}

void WriteBuffer::add_buffer(InodeState& inode, std::uint64_t first, std::uint64_t blocks,
                             block::Buffer buffer, SpaceReservation* reservation) {
  Segment& segment =
      new_segment(inode.data->buffered.dirty_, first, std::move(buffer), reservation != nullptr);
  extend(inode, segment, blocks, reservation);
}

void WriteBuffer::add_padding(InodeState& inode, std::uint64_t first,
                              std::span<const std::byte> content, SpaceReservation* reservation) {
  const std::uint64_t blocks = content.size() >> kBlockShift;
  block::Buffer buffer = block::Buffer::allocate(content.size());
  std::memcpy(buffer.data(), content.data(), content.size());
  add_buffer(inode, first, blocks, std::move(buffer), reservation);
  inode.data->buffered.dirty_.at(first).padding.set();
  inode.data->copies.invalidate(first, first + blocks);
}

void WriteBuffer::add_relocated(const InodeRef& inode, std::uint64_t first, block::Buffer buffer,
                                SpaceReservation& reservation) {
  Segment& segment = new_segment(inode->data->buffered.dirty_, first, std::move(buffer), true);
  segment.blocks = static_cast<std::uint32_t>(reservation.blocks());
  segment.relocated = true;
  reservation.hand_over(segment.blocks);
  zero_beyond(segment, inode->size());
  inode->data->copies.invalidate(first, segment.end());
  count_added(inode->data->buffered, segment.blocks);
  list(inode);
  journal_newest(*inode, segment);
  journal(*inode);
}

void WriteBuffer::mark_cleared(InodeState& inode, std::uint64_t first, std::uint64_t end) {
  while (first < end) {
    Segment& segment = *find_segment(inode.data->buffered.dirty_, first);
    segment.clears = true;
    first = segment.end();
  }
}

void WriteBuffer::attach(InodeState& inode, std::uint64_t first, SpaceReservation& reservation) {
  Segment* segment = find_segment(inode.data->buffered.dirty_, first);
  if (!segment || segment->first != first || segment->reserved ||
      segment->blocks > reservation.blocks())
    return;
  segment->reserved = true;
  reservation.hand_over(segment->blocks);
}

void WriteBuffer::extend(InodeState& inode, Segment& segment, std::uint64_t blocks,
                         SpaceReservation* reservation) {
  set_fresh(inode, segment,
            segment.fresh + fresh_blocks(inode, segment.end(), segment.end() + blocks));
  segment.blocks += static_cast<std::uint32_t>(blocks);
  if (reservation) reservation->hand_over(blocks);
  count_added(inode.data->buffered, blocks);
  journal_newest(inode, segment);
}

// --- Dropping blocks

// No segment may cross `end`. The device may still be reading a write set's buffers, so its
// segments only become shorter, and their writeback returns the allocated blocks.
void WriteBuffer::drop_blocks(InodeState& inode, SegmentMap& segments, std::uint64_t first,
                              std::uint64_t end) {
  BufferedData& data = inode.data->buffered;
  const bool dirty = &segments == &data.dirty_;
  for (auto it = segment_from(segments, first); it != segments.end() && it->first < end;) {
    Segment& segment = it->second;
    const auto dropped = static_cast<std::uint32_t>(segment.end() - std::max(first, segment.first));
    segment.blocks -= dropped;
    if (segment.fresh > 0)
      set_fresh(inode, segment, std::min(segment.fresh, fresh_blocks(inode, segments, segment)));
    if (segment.kept) journal_segment(segment);
    count_removed(dropped);
    if (dirty) {
      ETCFS_ASSERT(data.dirty_blocks_ >= dropped);
      data.dirty_blocks_ -= dropped;
      if (segment.reserved) ledger_.release(inode, dropped);
    }
    it = dirty && segment.blocks == 0 ? segments.erase(it) : std::next(it);
  }
}

void WriteBuffer::truncate(InodeState& inode, std::uint64_t new_size) {
  BufferedData& data = inode.data->buffered;
  const std::uint64_t end = blocks_of(new_size);
  drop_blocks(inode, data.dirty_, end);
  for (WriteSet& set : data.sets_) {
    drop_blocks(inode, set.segments, end);
    set.size = std::min(set.size, new_size);
  }
  inode.data->copies.invalidate(end);
  if (!data.dirty_.empty()) zero_beyond(data.dirty_.rbegin()->second, new_size);
  const bool frees = inode.data->extents.committing() || published(inode).end() > end;
  if (frees) ledger_.expect_truncate(inode);
  PendingTruncate& truncate = inode.data->truncate;
  if (inode.rec().size > new_size || truncate.pending() || frees) truncate.add(new_size);
}

void WriteBuffer::punch(InodeState& inode, std::uint64_t first, std::uint64_t end) {
  ETCFS_ASSERT(inode.data->buffered.sets_.empty());
  split(inode, end);
  drop_blocks(inode, inode.data->buffered.dirty_, first, end);
  inode.data->copies.invalidate(first, end);
}

void WriteBuffer::split(InodeState& inode, std::uint64_t block) {
  BufferedData& data = inode.data->buffered;
  Segment* head = find_segment(data.dirty_, block);
  if (!head || head->first == block) return;
  Segment& tail = copy_segment(data.dirty_, *head, block, head->end(), head->reserved);
  head->blocks -= tail.blocks;
  for (Segment* segment : {head, &tail})
    set_fresh(inode, *segment, fresh_blocks(inode, segment->first, segment->end()));
  if (head->kept) journal_segment(*head);
  journal_newest(inode, tail);
}

void WriteBuffer::discard(InodeState& inode) {
  punch(inode, 0, UINT64_MAX);
  inode.data->truncate.discard();
  inode.data->receipts.discard();
  unlist(inode);
}

bool WriteBuffer::may_withdraw(const InodeState& inode) {
  const FileData& data = *inode.data;
  const auto is_redirected = [](const auto& item) {
    return !item.second.relocated && std::ranges::all_of(item.second.pieces, &Piece::is_new);
  };
  const auto all_redirected = [&](const SegmentMap& segments) {
    return std::ranges::all_of(segments, is_redirected);
  };
  return data.receipts.may_withdraw() && !inode.gone() && !data.extents.committing() &&
         !data.truncate.pending() && all_redirected(data.buffered.dirty_) &&
         std::ranges::all_of(data.buffered.sets_, all_redirected, &WriteSet::segments);
}

void WriteBuffer::withdraw(InodeState& inode, meta::Step& step) {
  BufferedData& data = inode.data->buffered;
  for (WriteSet& set : data.sets_) {
    drop_blocks(inode, set.segments, 0);
    for (auto& [first, segment] : set.segments) segment.kept.drop();
    set.withdrawn = true;
    write_sets_.erase(&set);
  }
  withdrawn_.splice(withdrawn_.end(), data.sets_);
  data.changed_since_ = Time::max();
  inode.data->receipts.withdraw(step);
  discard(inode);
  FileRecord(inode).discard_staged();
  journal(inode);
}

// --- Writeback

WriteSet& WriteBuffer::begin_write_set(const InodeRef& inode, std::uint64_t end,
                                       const std::function<void(WriteSet&)>& place) {
  BufferedData& data = inode->data->buffered;
  PendingTruncate& truncate = inode->data->truncate;
  std::list<WriteSet> started(1);
  WriteSet& set = started.front();
  set.round = truncate.begin_round();
  set.size = inode->size();
  set.truncates = truncate.pending();
  std::uint64_t taken = 0;
  if (end == UINT64_MAX) {
    set.segments.swap(data.dirty_);
    taken = data.dirty_blocks_;
  }
  while (!data.dirty_.empty() && data.dirty_.begin()->first < end) {
    taken += data.dirty_.begin()->second.blocks;
    set.segments.insert(set.segments.end(), data.dirty_.extract(data.dirty_.begin()));
  }
  data.dirty_blocks_ -= taken;
  unlist(*inode);
  set.changed_since = data.changed_since_;
  set.authors = data.authors_;
  set.whole = data.dirty_.empty();
  if (set.whole) data.authors_.clear();
  if (data.dirty_.empty()) data.changed_since_ = Time::max();
  if (!data.dirty_.empty()) {  // the size must not cover the data that stays behind
    const std::uint64_t committed = std::min(inode->rec().size, truncate.void_from());
    set.size =
        std::max(committed, std::min(inode->size(), data.dirty_.begin()->first << kBlockShift));
    list(inode);
  }
  place(set);
  write_sets_.insert(&set);
  data.sets_.splice(data.sets_.end(), started);
  return set;
}

std::uint64_t WriteBuffer::redirty(InodeState& inode, const Segment& from, std::uint64_t first,
                                   std::uint64_t end, bool reserved) {
  BufferedData& data = inode.data->buffered;
  const auto hidden = [&](std::uint64_t block) {
    return find_segment(data.dirty_, block) ||
           std::any_of(std::next(data.sets_.begin()), data.sets_.end(),
                       [&](const auto& newer) { return find_segment(newer.segments, block); });
  };
  data.changed_since_ = std::min(data.changed_since_, data.sets_.front().changed_since);
  data.authors_.add(data.sets_.front().authors);
  std::uint64_t total = 0;
  for (std::uint64_t b = first; b < end; ++b) {
    const std::uint64_t start = b;
    while (b < end && !hidden(b)) ++b;
    if (b == start) continue;
    Segment& segment = copy_segment(data.dirty_, from, start, b, reserved);
    set_fresh(inode, segment, holes(inode, start, b));
    zero_beyond(segment, inode.size());
    count_added(data, segment.blocks);
    journal_newest(inode, segment);
    total += segment.blocks;
  }
  // The newer data was not counted, because these blocks were about to get an extent.
  const auto recount = [&](SegmentMap& newer) {
    for (auto it = segment_from(newer, first); it != newer.end() && it->first < end; ++it)
      set_fresh(inode, it->second, holes(inode, it->first, it->second.end()));
  };
  if (total < end - first) {
    recount(data.dirty_);
    for (auto newer = std::next(data.sets_.begin()); newer != data.sets_.end(); ++newer)
      recount(newer->segments);
  }
  return total;
}

void WriteBuffer::hold_back_later_sets(InodeState& inode, std::uint64_t end_block,
                                       std::uint64_t max_size) {
  std::list<WriteSet>& sets = inode.data->buffered.sets_;
  for (auto later = std::next(sets.begin()); later != sets.end(); ++later) {
    later->limit_block = std::min(later->limit_block, end_block);
    later->most_size = std::min(later->most_size, max_size);
  }
  inode.data->truncate.defer();
}

void WriteBuffer::fail_all_sets(InodeState& inode) {
  std::list<WriteSet>& sets = inode.data->buffered.sets_;
  for (WriteSet& set : sets) {
    set.fail_all();
    set.most_size = std::min(set.most_size, inode.rec().size);  // not even a hole before the data
    set.write_again = sets.front().write_again;  // only the oldest decides whether this is an error
  }
}

void WriteBuffer::end_withdrawn(const WriteSet& set) {
  if (journal_) journal_->commit();  // no record may refer to the buffers any more
  withdrawn_.remove_if([ended = &set](const WriteSet& other) { return &other == ended; });
}

void WriteBuffer::abort_write_set(const InodeRef& inode, const WriteSet& oldest) {
  BufferedData& data = inode->data->buffered;
  data.changed_since_ = std::min(data.changed_since_, oldest.changed_since);
  data.authors_.add(oldest.authors);
  inode->data->truncate.defer();
  inode->data->receipts.defer(inode->data->truncate.next_round());
  end_write_set(inode, oldest);
}

void WriteBuffer::end_write_set(const InodeRef& inode, const WriteSet& oldest) {
  BufferedData& data = inode->data->buffered;
  ETCFS_ASSERT(!data.sets_.empty() && &data.sets_.front() == &oldest);
  for (auto& [first, segment] : data.sets_.front().segments) {
    set_fresh(*inode, segment, 0);
    count_removed(segment.blocks);
  }
  write_sets_.erase(&oldest);
  data.sets_.pop_front();
  if (needs_flush(*inode)) {
    list(inode);
  } else {
    unlist(*inode);
  }
  journal(*inode);
  if (journal_) journal_->commit();  // frees the set's buffers
}

}  // namespace etcfs::fs
