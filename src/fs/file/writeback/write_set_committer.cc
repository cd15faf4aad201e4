#include "fs/file/writeback/write_set_committer.h"

#include <algorithm>
#include <optional>

#include "base/log.h"

namespace etcfs::fs {
namespace {

// The first block from `from` on whose write failed. Ignores truncated blocks.
std::optional<std::uint64_t> first_failed(const WriteSet& set, std::uint64_t from) {
  for (const auto& [first, segment] : set.segments) {
    for (const Piece& piece : segment.pieces) {
      const std::uint64_t block = std::max(from, first + piece.offset);
      if (piece.failed && block < first + std::min(piece.end(), segment.blocks)) return block;
    }
  }
  return std::nullopt;
}

}  // namespace

CommitBounds CommitBounds::of(const InodeState& inode, const WriteSet& set) {
  const FileData& data = *inode.data;
  const std::uint64_t cut = data.truncate.size();
  const auto failed = first_failed(set, 0);
  const bool truncates = data.truncate.commits_with(set.round) && !failed;
  const std::uint64_t old_size = truncates ? std::min(inode.rec().size, cut) : inode.rec().size;
  std::uint64_t end = set.limit_block, size = std::min(set.size, set.most_size);
  if (data.truncate.pending() && !truncates) {
    // The block with the cut may have later data, which must stay dirty as long as the cut does.
    end = std::min(end, set.truncates ? cut >> kBlockShift : blocks_of(cut));
    size = std::min(size, cut);
  }
  if (failed) end = std::min(end, std::max(blocks_of(old_size), *failed));
  if (end < blocks_of(size)) size = end << kBlockShift;
  // The device holds arbitrary bytes beyond the old size until the last block is rewritten.
  const std::uint64_t tail = old_size >> kBlockShift;
  const bool tail_failed = failed && old_size % kBlockBytes != 0 && first_failed(set, tail) == tail;
  // An earlier set may have grown the file beyond the size with which this one began.
  const std::uint64_t new_size = tail_failed ? old_size : std::max(old_size, size);
  return {failed.has_value(), truncates, tail_failed, old_size, new_size, end};
}

Result<void> WriteSetCommitter::commit(const InodeRef& inode, WriteSet& set, Nanos min_times_age,
                                       Reason failure) {
  FileData& data = *inode->data;
  // Until finish(), the quota counts the committed blocks twice, and a truncate is incomplete.
  const block::Space::PendingFree pending(d_.space);
  // Nothing blocks from here to the first transaction.
  if (data.receipts.count() > 0 && first_failed(set, 0)) {
    // A sender can execute its write only if no part of it is published.
    WriteBuffer::fail_all_sets(*inode);
    data.receipts.postpone(data.truncate.next_round());
  }
  const CommitBounds bounds = CommitBounds::of(*inode, set);
  const auto [changes, withheld] = split(*inode, set, bounds.end_block);
  if (withheld)
    WriteBuffer::hold_back_later_sets(*inode, bounds.end_block,
                                      bounds.tail_failed ? bounds.old_size : UINT64_MAX);
  const bool incomplete = withheld || (data.truncate.pending() && !bounds.truncates);
  const std::uint64_t cut = bounds.truncates ? data.truncate.size() : kNoCut;
  const UncommittedWrite::Kind kind = bounds.failed
                                          ? UncommittedWrite::Kind::kUnrepeatable
                                          : UncommittedWrites::kind_of(data.receipts, set.round);
  if (incomplete || bounds.failed) data.receipts.defer(data.truncate.next_round());
  const auto add_receipts = [&data, &set](meta::Step& step, std::uint64_t size, bool last) {
    data.receipts.stage(step, set.round, last && set.whole ? size : 0);
  };
  d_.extents.commit(*inode, {bounds.truncates,
                             changes,
                             bounds.new_size,
                             min_times_age,
                             {data.receipts.count(set.round), add_receipts},
                             only_moves(set.segments)});
  const bool reports_error = bounds.failed && !set.write_again;
  if (bounds.failed) data.truncate.defer();
  if (reports_error) {
    data.errors.record_device_error(failure);
    ETCFS_LOG_WARN("write-back of a file to the device failed; retrying",
                   log::field("ino", inode->ino.v),
                   log::field("failures", data.errors.consecutive()));
  } else if (bounds.failed) {
    data.errors.record_rewrite();
  } else if (!set.segments.empty()) {
    data.errors.record_success();
  }
  d_.cache.keep_edges(inode, set);
  if (set.whole) data.receipts.note_whole(set.round);
  // After a failed flush, the whole set is dirty again, and a rejoin finds it there.
  if (!bounds.failed || !set.write_again)
    d_.uncommitted.add(*inode, set, cut, bounds.new_size, kind);
  d_.buffer.end_write_set(inode, set);
  if (reports_error) return failure;
  return incomplete ? Reason::kRetry : Result<void>();
}

void WriteSetCommitter::abort(const InodeRef& inode, WriteSet& set) {
  set.fail_all();
  split(*inode, set, 0);
  d_.cache.keep_edges(inode, set);
  d_.buffer.abort_write_set(inode, set);
}

void WriteSetCommitter::drop_withdrawn(const WriteSet& set) {
  std::vector<block::DeviceRange> unused;
  for (const auto& [first, segment] : set.segments)
    for (const Piece& piece : segment.pieces) unused.push_back({piece.device_block, piece.blocks});
  for (const auto& [window, sums] : set.sum_blocks) unused.push_back({sums.place.device_block, 1});
  if (!unused.empty()) d_.ledger.abandon(unused);
  d_.buffer.end_withdrawn(set);
}

// Divides each piece into three parts: [offset, good) is returned for the commit, [good, live)
// becomes dirty again with its reservation, and [live, end) was truncated during the write.
WriteSetCommitter::Split WriteSetCommitter::split(InodeState& inode, const WriteSet& set,
                                                  std::uint64_t end_block) {
  Split result;
  std::vector<block::DeviceRange> retried, truncated;
  std::uint64_t superseded = 0;  // retried blocks that have newer data
  for (const auto& [first, segment] : set.segments) {
    const auto allowed =
        static_cast<std::uint32_t>(std::clamp(end_block, first, segment.end()) - first);
    for (const Piece& piece : segment.pieces) {
      const std::uint32_t good =
          piece.failed ? piece.offset : std::clamp(allowed, piece.offset, piece.end());
      const std::uint32_t live = std::clamp(segment.blocks, piece.offset, piece.end());
      const auto on_device = [&](std::uint32_t from, std::uint32_t to) {
        return block::DeviceRange{piece.device_block + (from - piece.offset), to - from};
      };
      if (!piece.in_place && good > piece.offset)
        result.changes.push_back({first + piece.offset, good - piece.offset, piece.device_block});
      if (piece.is_new() && live < piece.end()) truncated.push_back(on_device(live, piece.end()));
      if (good == live || (piece.in_place && !piece.failed)) continue;
      result.withheld = true;
      const std::uint64_t dirty =
          d_.buffer.redirty(inode, segment, first + good, first + live, piece.is_new());
      if (!piece.is_new()) continue;
      retried.push_back(on_device(good, live));
      superseded += live - good - dirty;
    }
  }
  if (!truncated.empty()) d_.ledger.abandon(truncated);
  if (!retried.empty()) d_.ledger.unallocate(inode, retried);
  d_.ledger.release(inode, superseded);
  result.changes = d_.checksummer.finish(inode, set, std::move(result.changes));
  return result;
}

}  // namespace etcfs::fs
