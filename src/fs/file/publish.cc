// What follows the flush: the part of a write set that is safely on the device becomes the file,
// the rest goes back to be written again.
#include <algorithm>
#include <cstring>
#include <utility>

#include "base/log.h"
#include "fs/file/file_io_impl.h"

namespace etcfs::fs {

using log::field;

namespace {

// Where data alone is synced, time and again, its times follow when they are so many times as old
// as unsynced data may become.
constexpr int kTimesWait = 10;
constexpr Nanos kFirstRetry = 100ms, kLastRetry = 10s;

// The first block of the set that is still wanted and was not written.
std::optional<std::uint64_t> first_failed(const WriteSet& set) {
  for (const auto& [first, s] : set.segments) {
    std::optional<std::uint64_t> lowest;
    for (const Piece& p : s.pieces)
      if (p.failed && p.offset < s.blocks)
        lowest = std::min(lowest.value_or(UINT64_MAX), first + p.offset);
    if (lowest) return lowest;
  }
  return std::nullopt;
}

bool piece_failed(const WriteSet& set, std::uint64_t block) {
  auto it = set.segments.upper_bound(block);
  if (it == set.segments.begin()) return false;
  const Segment& s = std::prev(it)->second;
  if (block >= s.end()) return false;
  const auto at = static_cast<std::uint32_t>(block - s.first);
  return std::any_of(s.pieces.begin(), s.pieces.end(),
                     [&](const Piece& p) { return p.failed && p.offset <= at && at < p.end(); });
}

}  // namespace

void FileIo::Impl::publish(Part& part, bool data_only) {
  if (!part.set) return;
  if (auto r = d.stream.wait_room(); !r) return give_up(part, r.error());
  // Nothing blocks from here to the first step.
  InodeState& inode = *part.inode;
  FileData& data = *part.data;
  WriteSet& set = *part.set;
  const auto failed = first_failed(set);
  const bool carries_cut = data.cut != kNoCut && set.round >= data.cut_round && !failed;
  // Blocks from `limit` on must wait for others that have failed, or for a cut.
  std::uint64_t limit = set.limit_block, size = set.size;
  if (data.cut != kNoCut && !carries_cut) {
    limit = std::min(limit, blocks_of(data.cut));
    size = std::min(size, data.cut);
    part.result = Reason::kRetry;
  }
  const std::uint64_t base = carries_cut ? std::min(inode.rec.size, data.cut) : inode.rec.size;
  // A set that took only a part was given its size by what was published then; a set before it may
  // have made the file longer since.
  size = std::max(size, base);
  if (failed) limit = std::min(limit, std::max(blocks_of(base), *failed));
  if (limit < blocks_of(size)) size = std::max(base, std::min(size, limit << kBlockShift));
  // Where the block with the present end is not rewritten, what stands behind the end on the device
  // is nobody's: the file must not grow over it.
  const bool tail_failed = (base & (kBlockBytes - 1)) && piece_failed(set, base >> kBlockShift);
  size = std::max(base, std::min(size, set.most_size));
  if (tail_failed) size = base;

  bool withheld = false;
  std::vector<MapChange> changes;
  Unpublished unpublished;
  for (auto& [first, s] : set.segments) {
    const auto wanted = static_cast<std::uint32_t>(
        std::min<std::uint64_t>(s.blocks, limit > first ? limit - first : 0));
    for (const Piece& p : s.pieces) {
      const std::uint32_t good = p.failed ? p.offset : std::clamp(wanted, p.offset, p.end());
      if (!p.in_place && good > p.offset)
        changes.push_back({first + p.offset, good - p.offset, p.device_block});
      withheld = take_back(inode, s, p, good, unpublished) || withheld;
    }
  }
  if (withheld) {  // what comes after it in the file must not go out before it, nor a cut without
                   // it
    for (auto& later : data.sets) {
      if (later.get() == &set) continue;
      later->limit_block = std::min(later->limit_block, limit);
      if (tail_failed) later->most_size = std::min(later->most_size, base);
    }
    data.cut_round = data.rounds;
    part.result = Reason::kRetry;
  }
  give_places_back(*part.inode, unpublished);
  extents.commit(inode,
                 {carries_cut, changes, size, data_only ? kTimesWait * d.dirty_age : Nanos(0)});

  if (failed) {
    ++data.failures;
    ++data.failed_total;
    data.error = Reason::kIo;
    part.result = Reason::kIo;
    data.cut_round = data.rounds;
    data.retry_at =
        rt::now() + std::min<Nanos>(kLastRetry, kFirstRetry * (1 << std::min(data.failures, 7u)));
    ETCFS_LOG_WARN("write-back of a file failed; it is tried again", field("ino", inode.ino.v),
                   field("failures", data.failures));
  } else if (!set.segments.empty()) {
    data.failures = 0;
  }
  finish_set(part);
}

// The stream takes nothing any more: all stays dirty.
void FileIo::Impl::give_up(Part& part, Reason reason) {
  Unpublished unpublished;
  for (auto& [first, s] : part.set->segments)
    for (Piece& p : s.pieces) {
      p.failed = true;
      take_back(*part.inode, s, p, p.offset, unpublished);
    }
  give_places_back(*part.inode, unpublished);
  if (part.data->cut != kNoCut) part.data->cut_round = part.data->rounds;
  part.result = reason;
  finish_set(part);
}

// What of the piece is not published, from `good` on: new blocks go back, and bytes that did not
// get where they belong are dirty again, with the reservation that they had. True: some are.
bool FileIo::Impl::take_back(InodeState& inode, Segment& s, const Piece& p, std::uint32_t good,
                             Unpublished& out) {
  const std::uint32_t live = std::clamp(s.blocks, p.offset, p.end());
  const auto add = [&](std::vector<block::DeviceRange>& to, std::uint32_t from, std::uint32_t end) {
    if (p.is_new() && from < end) to.push_back({p.device_block + (from - p.offset), end - from});
  };
  add(out.again, good, live);
  add(out.unused, std::max(good, live), p.end());
  if (good >= live || (!p.failed && p.in_place)) return false;
  const std::uint64_t restored =
      buffer.redirty(inode, s, s.first + good, s.first + live, p.is_new());
  if (p.is_new()) out.hidden += live - good - restored;
  return true;
}

void FileIo::Impl::give_places_back(InodeState& inode, const Unpublished& unpublished) {
  if (!unpublished.unused.empty()) ledger.abandon(unpublished.unused);
  if (!unpublished.again.empty()) ledger.unallocate(inode, unpublished.again);
  if (unpublished.hidden > 0) ledger.release(inode, unpublished.hidden);
}

void FileIo::Impl::finish_set(Part& part) {
  cache.keep_edges(part.inode, *part.set);
  buffer.end_write_set(part.inode, *std::exchange(part.set, nullptr));
}

}  // namespace etcfs::fs
