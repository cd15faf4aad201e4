#include "fs/file/writeback/writeback.h"

#include <algorithm>
#include <mutex>

#include "rt/pacer.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kNoSpaceRetryDelay = 200ms;
constexpr unsigned kMaxConsecutiveFailures = 5;
constexpr unsigned kMaxUnlockedRounds = 16;  // of one flush
constexpr std::size_t kCommitsPerYield = 64;
constexpr std::uint64_t kMaxRoundBytes = 64 * kMiB, kRoundBytesPerSegment = 16 * kKiB;

bool must_retry(const Result<void>& result) { return !result && result.error() == Reason::kRetry; }

}  // namespace

void Writeback::run_round(std::span<Job> jobs, WriteSetLimit per_file, bool data_only) {
  const struct Running {
    Writeback& self;
    std::uint64_t round;
    ~Running() {
      self.running_rounds_.erase(round);
      self.round_ended_.notify_all();
    }
  } running{*this, next_round_++};
  running_rounds_.insert(running.round);

  for (Job& job : jobs) await_clusters(job);
  for (Job& job : jobs) job.result = reserve_missing(job.inode, per_file);
  for (Job& job : jobs) remove_sums(job, per_file);
  ensure_backed(jobs);
  const std::uint64_t failed_flushes = d_.io.failed_flushes();
  const BlockIo::Durability durability = write(jobs, per_file);
  for (Job& job : jobs) job.turn.begin_commit();
  const BlockIo::Flush flushed = durability == BlockIo::Durability::kNeedsFlush
                                     ? d_.io.flush(failed_flushes)
                                     : BlockIo::Flush::kDurable;
  for (Job& job : jobs) {
    if (!job.set || flushed == BlockIo::Flush::kDurable) continue;
    job.set->fail_all();
    job.set->write_again = flushed == BlockIo::Flush::kWriteAgain;
  }
  std::size_t committed = 0;
  for (Job& job : jobs) {
    if (job.set) commit(job, data_only);
    // The data of an earlier round is dirty again, and this one may have begun without it.
    if (job.result && job.data->errors.rewrites() != job.rewrites) job.result = Reason::kRetry;
    job.turn.end();
    if (++committed % kCommitsPerYield == 0) rt::yield();
  }
  if (flushed == BlockIo::Flush::kWriteAgain) ++rewrites_;
}

// While an earlier round gives a cluster its blocks, newer data in it would get yet other ones.
void Writeback::await_clusters(Job& job) const {
  if (d_.policy.cluster_blocks(*job.inode, job.inode->size()) > 1 &&
      job.data->buffered.dirty_while_moving())
    job.turn.exclude_commits().unlock();
}

bool Writeback::lacks_reservation(const InodeState& inode, std::uint64_t end) const {
  const SegmentMap& dirty = inode.data->buffered.dirty();
  return std::any_of(dirty.begin(), dirty.lower_bound(end), [&](const auto& item) {
    return d_.policy.lacks_reservation(inode, item.second);
  });
}

// A segment that can no longer be written in place gets its arena back, or else a reservation.
Result<void> Writeback::reserve_missing(const InodeRef& inode, WriteSetLimit limit) {
  const SegmentMap& dirty = inode->data->buffered.dirty();
  rt::Pacer pacer;
  // A reservation may block, and earlier segments may need one by then.
  for (bool again = true; std::exchange(again, false);) {
    const std::uint64_t end = inode->data->buffered.next_set_end(limit);
    for (auto next = dirty.begin(); next != dirty.end() && next->first < end;) {
      const std::uint64_t first = next->first, blocks = next->second.blocks;
      if (!d_.policy.lacks_reservation(*inode, next->second)) {
        ++next;
        if (pacer.step()) next = dirty.upper_bound(first);
        continue;
      }
      ETCFS_CHECK(reserve_segment(inode, first, blocks));
      pacer.step();
      next = dirty.lower_bound(first);
      again = true;
    }
  }
  return {};
}

Result<void> Writeback::reserve_segment(const InodeRef& inode, std::uint64_t first,
                                        std::uint64_t blocks) {
  const auto ranges = d_.policy.writable_by_owner(*inode, first, first + blocks);
  if (!ranges.empty() && d_.space.take_over(ranges).value_or(false)) return {};
  SpaceReservation reservation(d_.ledger, *inode);
  if (const auto reserved = d_.ledger.reserve_for_redirect(reservation, blocks); !reserved) {
    inode->data->errors.record(reserved.error(), kNoSpaceRetryDelay);
    ++space_failures_;
    return reserved;
  }
  space_failures_ = 0;
  WriteBuffer::attach(*inode, first, reservation);  // the segment may have changed meanwhile
  return {};
}

// A crash during a write in place would leave data that does not match its sums.
void Writeback::remove_sums(Job& job, WriteSetLimit limit) {
  const auto changes = [&] {
    return d_.policy.sums_to_remove(*job.inode, job.data->buffered.next_set_end(limit));
  };
  if (!job.result || changes().empty()) return;
  job.result = d_.stream.wait_room();
  const auto no_commit = job.turn.exclude_commits();
  if (!job.result || job.inode->gone()) return;
  d_.extents.remap(*job.inode, changes());
  sums_removed_by_ = d_.stream.last_appended();
}

// If lost reservations cannot be replaced, the jobs that would allocate fail and stay dirty.
void Writeback::ensure_backed(std::span<Job> jobs) {
  const auto allocates = [](const Job& job) {
    return job.result && std::ranges::any_of(job.data->buffered.dirty(),
                                             [](const auto& item) { return item.second.reserved; });
  };
  Result<void> backed;
  if (!d_.ledger.surely_backed() && std::any_of(jobs.begin(), jobs.end(), allocates))
    backed = d_.ledger.ensure_backed();
  if (backed) {
    const auto recovers = [](const Job& job) {
      return job.result && job.data->errors.consecutive() > 0;
    };
    if (std::any_of(jobs.begin(), jobs.end(), recovers)) space_failures_ = 0;
    return;
  }
  ++space_failures_;
  for (Job& job : jobs) {
    if (!allocates(job)) continue;
    job.data->errors.record(backed.error(), kNoSpaceRetryDelay);
    job.result = backed;
  }
}

void Writeback::begin_write_set(Job& job, WriteSetLimit limit) {
  InodeState& inode = *job.inode;
  if (!job.result || inode.gone() || !needs_flush(inode)) return;
  const std::uint64_t end = job.data->buffered.next_set_end(limit);
  // The file may have changed while the round has blocked for another job.
  if (lacks_reservation(inode, end) || !d_.policy.sums_to_remove(inode, end).empty()) {
    job.result = Reason::kRetry;
    return;
  }
  job.set =
      &d_.buffer.begin_write_set(job.inode, end, [&](WriteSet& set) { placer_.place(inode, set); });
  job.cut_short = !job.set->whole && job.set->segments.size() >= limit.segments;
}

// Nothing blocks before all blocks are allocated.
BlockIo::Durability Writeback::write(std::span<Job> jobs, WriteSetLimit per_file) {
  // The guard also keeps the arenas of in-place writes on this node. It must end before the commit,
  // which may wait for space that the guard withholds.
  const auto guard = d_.io.prevent_reuse();
  std::vector<BlockIo::Write> writes;
  std::vector<Ino> overwritten;
  for (Job& job : jobs) {
    begin_write_set(job, per_file);
    if (!job.set) continue;
    bool in_place = false;
    for (auto& [first, segment] : job.set->segments) {
      for (Piece& piece : segment.pieces) {
        const std::span bytes(segment.at(first + piece.offset),
                              std::size_t{piece.blocks} << kBlockShift);
        writes.push_back({piece.device_block, bytes, piece.in_place, &piece.failed});
        in_place = in_place || piece.in_place;
      }
    }
    if (in_place) overwritten.push_back(job.inode->ino);
  }
  for (std::uint64_t unyielded = 0; Job & job : jobs)
    if (job.set) d_.checksummer.prepare(*job.inode, *job.set, writes, unyielded);
  const auto sums_are_gone = [this] {
    return sums_removed_by_ <= d_.stream.last_committed() ||
           d_.stream.wait_committed(sums_removed_by_);
  };
  // If this node dies, the next holder of these files must know that writes may still arrive.
  if (!overwritten.empty() && !(d_.host.mark_in_place(overwritten) && sums_are_gone())) {
    for (const BlockIo::Write& write : writes) *write.failed = write.in_place;
    std::erase_if(writes, [](const BlockIo::Write& write) { return write.in_place; });
  }
  return d_.io.write(std::move(writes));
}

void Writeback::commit(Job& job, bool data_only) {
  WriteSet& set = *std::exchange(job.set, nullptr);
  job.result = d_.committer.wait_for_room();
  if (job.result) job.result = d_.stream.wait_room();
  if (set.withdrawn) return d_.committer.drop_withdrawn(set);
  if (!job.result) return d_.committer.abort(job.inode, set);
  job.result = d_.committer.commit(job.inode, set, data_only ? d_.data_only_times_age : Nanos(0),
                                   d_.io.last_failure());
}

Result<void> Writeback::run_limited(const InodeRef& inode, WriteSetLimit limit, bool data_only) {
  Job job(inode);
  run_round({&job, 1}, limit, data_only);
  return job.result;
}

// A round takes the lowest segments. Without a whole one, a writer that keeps adding those would
// leave the higher ones dirty for ever.
void Writeback::write_some(std::span<Job> jobs, bool data_only) {
  const WriteSetLimit limit = round_limit();
  run_round(jobs, limit, data_only);
  for (Job& job : jobs) {
    if (!job.cut_short) continue;
    const auto fits = [&] {
      return job.data->buffered.dirty_blocks() * kBlockBytes <= limit.bytes;
    };
    for (auto rounds = kRoundBytesPerSegment / kBlockBytes; job.result && !fits() && --rounds > 0;)
      job.result = run_limited(job.inode, limit, data_only);
    if (job.result && fits()) job.result = run_single(job.inode, data_only);
  }
}

// --- Flush

// A flush ends with a round that takes all dirty data. These rounds keep that one small. Their
// number is fixed at the start, because a writer may add segments faster than they go.
Result<void> Writeback::write_excess(const InodeRef& inode, bool data_only) {
  const DataUse data(inode);
  const std::size_t most = round_limit().segments;
  const SegmentMap& dirty = data->buffered.dirty();
  for (std::size_t rounds = dirty.size() / most; rounds > 0 && dirty.size() > most; --rounds)
    ETCFS_CHECK(run_limited(inode, {.segments = most}, data_only));
  return {};
}

Result<void> Writeback::run_single(const InodeRef& inode, bool data_only) {
  ETCFS_CHECK(write_excess(inode, data_only));
  return run_limited(inode, {}, data_only);
}

Result<void> Writeback::write_once(const InodeRef& inode) {
  for (const DataUse data(inode);;) {
    const std::uint64_t rewrites = data->errors.rewrites();
    const Result<void> result = run_single(inode, false);
    if (!must_retry(result)) return result;
    if (data->errors.rewrites() == rewrites) return {};
  }
}

// A concurrent truncate drops data from the round, and the older data must not survive in its
// place. The flush then repeats, and finally takes the file's lock to keep truncates out.
Result<void> Writeback::flush(const InodeRef& inode, bool data_only) {
  const bool dirty = data_only ? has_uncommitted_data(*inode) : needs_flush(*inode);
  if (!dirty && !(inode->data && inode->data->errors.has_unreported())) return {};
  const DataUse data(inode);
  const rt::WaitScope wait_scope(rt::WaitCause::kWriteback);
  const std::uint64_t failed_before = data->errors.total();
  Result<void> result = Reason::kRetry;
  for (unsigned rounds = 0; must_retry(result); ++rounds) {
    std::unique_lock lock(data->lock, std::defer_lock);
    if (rounds >= kMaxUnlockedRounds) lock.lock();
    result = run_single(inode, data_only);
  }
  if (const auto error = data->errors.take()) return *error;
  // Another caller may have consumed the error of a round that this one waited for.
  if (result && data->errors.total() != failed_before) return data->errors.last();
  return result;
}

Result<void> Writeback::flush_many(std::span<const InodeRef> inodes) {
  std::vector<InodeRef> files;
  for (const InodeRef& inode : inodes)
    if (needs_flush(*inode)) files.push_back(inode);
  // Inode order is the lock order.
  std::sort(files.begin(), files.end(),
            [](const InodeRef& a, const InodeRef& b) { return a->ino < b->ino; });
  files.erase(std::unique(files.begin(), files.end()), files.end());
  for (const InodeRef& inode : files) (void)write_excess(inode, false);  // repeated below
  Result<void> result;
  for (auto next = files.begin(); next != files.end();) {
    std::vector<Job> jobs;
    std::size_t segments = 0;
    do {
      segments += jobs.emplace_back(*next++).data->buffered.dirty().size();
    } while (next != files.end() && jobs.size() < kMaxRoundFiles &&
             segments < round_limit().segments);
    run_round(jobs, {}, false);
    for (Job& job : jobs) {
      if (must_retry(job.result)) job.result = flush(job.inode, false);
      if (result) result = job.result;
    }
  }
  return result;
}

// --- State

WriteSetLimit Writeback::round_limit() const {
  const std::uint64_t bytes = std::min(kMaxRoundBytes, d_.buffer.limit_bytes() / 4);
  return {bytes, std::max<std::size_t>(4, bytes / kRoundBytesPerSegment)};
}

void Writeback::wait_for_rounds_before(std::uint64_t round) {
  round_ended_.wait([&] { return running_rounds_.empty() || *running_rounds_.begin() >= round; });
}

Result<void> Writeback::health() const {
  if (d_.io.consecutive_failures() >= kMaxConsecutiveFailures) return d_.io.last_failure();
  if (space_failures_ >= kMaxConsecutiveFailures) return Reason::kNoSpace;
  return {};
}

bool Writeback::will_overwrite(block::DeviceRange range) const {
  // Write sets count until they end, because a failed flush makes their data dirty again.
  for (const WriteSet* set : d_.buffer.write_sets())
    for (const auto& [first, segment] : set->segments)
      for (const Piece& piece : segment.pieces)
        if (!piece.is_new() && piece.device_block < range.end() &&
            range.block < piece.device_block + piece.blocks)
          return true;
  for (const InodeRef& inode : d_.buffer.dirty_files())
    for (const auto& [first, segment] : inode->data->buffered.dirty())
      if (d_.policy.relies_on(*inode, segment, range)) return true;
  return false;
}

}  // namespace etcfs::fs
