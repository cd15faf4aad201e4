// Write-back of one or many files: take what is dirty, find places, write, flush the device once,
// then publish file by file (I4).
//
// A file's write-backs go through two turns, write and publish, in the same order. The second is
// taken before the first is given up, so the next write-back may write while this one flushes, and
// yet publications keep their order. Nobody who holds a publish turn waits for a write turn.
#include <algorithm>

#include "base/log.h"
#include "fs/file/file_io_impl.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

using log::field;

namespace {

void record_space_failure(FileData& data, Reason reason) {
  data.error = reason;
  ++data.failures;
  ++data.failed_total;
  data.retry_at = rt::now() + kNoSpaceRetry;
}

// Replaces reserved blocks that a quarantine took away; blocks only then. If there is no space,
// fails the parts that would allocate, which stay dirty, and returns false.
bool cover_reservations(block::Space& space, auto& parts) {
  const auto allocates = [](const auto& part) {
    return part.result && std::any_of(part.data->dirty.begin(), part.data->dirty.end(),
                                      [](const auto& item) { return item.second.reserved; });
  };
  if (space.unreserved_blocks() > 0 || std::none_of(parts.begin(), parts.end(), allocates))
    return true;
  const Result<void> covered = space.reserve(0);
  if (covered) return true;
  for (auto& part : parts) {
    if (!allocates(part)) continue;
    record_space_failure(*part.data, covered.error());
    part.result = covered;
  }
  return false;
}

}  // namespace

void FileIo::Impl::write_back(std::vector<Part>& parts, RoundOptions options) {
  struct Registered {
    Impl& io;
    std::uint64_t round;
    ~Registered() {
      io.rounds.erase(round);
      io.round_ended.notify_all();
    }
  } registered{*this, next_round++};
  rounds.insert(registered.round);

  for (Part& part : parts) part.result = reserve_missing(part);
  if (!cover_reservations(d.space, parts))
    ++space_failures;
  else if (std::any_of(parts.begin(), parts.end(),
                       [](const Part& p) { return p.result && p.data->failures > 0; }))
    space_failures = 0;
  // From here to the start of the writes nothing blocks.
  std::vector<BlockIo::Write> ios;
  // Also keeps the arenas of in-place writes ours. (Not until it is published: that may wait for
  // space, which may wait for the end of this.)
  std::optional<block::Space::ReadGuard> guard(std::in_place, d.space);
  for (Part& part : parts) {
    if (!part.result || part.inode->gone) continue;
    take_dirty(part, options.most_bytes);
    if (!part.set) continue;
    for (auto& [first, s] : part.set->segments)
      for (Piece& p : s.pieces)
        ios.push_back({p.device_block,
                       {s.at(first + p.offset), std::size_t{p.blocks} << kBlockShift},
                       p.in_place,
                       &p.failed});
  }
  const std::uint64_t failed_before = d.device.failed_flushes();
  mark_in_place(parts, ios);
  const auto wrote = io.write(std::move(ios));
  guard.reset();
  for (Part& part : parts) {
    part.publish_turn = std::unique_lock(part.data->publish_turn);
    part.write_turn.unlock();
  }
  if (wrote == BlockIo::Durability::kNeedsFlush) {
    if (!io.flush(failed_before)) {
      for (Part& part : parts)
        if (part.set)
          for (auto& [first, s] : part.set->segments)
            for (Piece& p : s.pieces) p.failed = true;
    }
  }
  std::size_t n = 0;
  for (Part& part : parts) {
    publish(part, options.data_only);
    part.publish_turn.unlock();
    if (++n % 64 == 0) rt::yield();
  }
}

// Segments that were to be written in place and no longer can be get a reservation now. Blocks.
Result<void> FileIo::Impl::reserve_missing(Part& part) {
  ETCFS_CHECK(extents.load(part.inode));
  InodeState& inode = *part.inode;
  const auto movable = [&](const Segment& s) {
    for (std::uint64_t b = s.first; b < s.end();) {
      const MapRun run = policy.target(inode, s, b);
      if (run.kind == MapRun::Kind::kHole) return true;
      b += run.blocks;
    }
    return false;
  };
  FileData& data = *part.data;
  for (auto it = data.dirty.begin(); it != data.dirty.end();) {
    if (it->second.reserved || !movable(it->second)) {
      ++it;
      continue;
    }
    const std::uint64_t first = it->first;
    const std::uint32_t blocks = it->second.blocks;
    if (claim_reserved(inode, first, first + blocks)) {
      it = data.dirty.begin();
      continue;
    }
    SpaceReservation held(ledger, inode);
    if (auto r = ledger.reserve_for_redirect(held, blocks); !r) {
      record_space_failure(data, r.error());
      ++space_failures;
      return r;
    }
    space_failures = 0;
    it = data.dirty.find(first);  // it may have been cut, or extended, or be gone
    if (it != data.dirty.end() && !it->second.reserved && it->second.blocks <= blocks) {
      it->second.reserved = true;
      held.hand_over(it->second.blocks);
    }
    it = data.dirty.begin();
  }
  return {};
}

// Moves dirty segments into a new write set, from the lowest on, and gives each block its place.
void FileIo::Impl::take_dirty(Part& part, std::uint64_t most_bytes) {
  InodeState& inode = *part.inode;
  FileData& data = *part.data;
  if (!needs_flush(inode)) return;
  for (const auto& [first, s] : data.dirty) {  // reserve_missing() may have blocked for other parts
    if (s.reserved) continue;
    for (std::uint64_t b = s.first; b < s.end();) {
      const MapRun run = policy.target(inode, s, b);
      if (run.kind == MapRun::Kind::kHole) {
        part.result = Reason::kRetry;
        return;
      }
      b += run.blocks;
    }
  }
  buffer.begin_write_set(part.inode, most_bytes, [&](WriteSet& set) {
    part.set = &set;
    placer.place(inode, set);
  });
}

// If this node dies, those who take the files over must know that writes may still arrive. Waits
// for a commit, the first time since the files are ours. Where that fails nothing is written in
// place.
void FileIo::Impl::mark_in_place(const std::vector<Part>& parts, std::vector<BlockIo::Write>& ios) {
  if (!d.mark_in_place || d.overwrite != meta::Overwrite::kInPlace) return;
  std::vector<Ino> files;
  for (const Part& part : parts) {
    if (!part.set) continue;
    const auto stays = [](const auto& item) {
      return std::any_of(item.second.pieces.begin(), item.second.pieces.end(),
                         [](const Piece& p) { return p.in_place; });
    };
    if (std::any_of(part.set->segments.begin(), part.set->segments.end(), stays))
      files.push_back(part.inode->ino);
  }
  if (files.empty() || d.mark_in_place(files)) return;
  std::erase_if(ios, [](const BlockIo::Write& write) {
    *write.failed = write.in_place;
    return write.in_place;
  });
}

Result<void> FileIo::Impl::flush_once(const InodeRef& inode, bool data_only) {
  std::vector<Part> parts;
  parts.emplace_back(inode);
  Part& part = parts.front();
  part.write_turn = std::unique_lock(part.data->write_turn);
  write_back(parts, {.most_bytes = UINT64_MAX, .data_only = data_only});
  return part.result;
}

// A truncate that comes in between takes away what is being written, and what that would have
// replaced must not stay: then all is done again, with the truncates kept out if need be.
Result<void> FileIo::Impl::flush(const InodeRef& inode, bool data_only) {
  constexpr unsigned kFreeTries = 16;
  const FileData* data = inode->data.get();
  if (!(data && data->error)) {
    if (!needs_flush(*inode)) return {};
    if (data_only && inode->size == inode->rec.size &&
        (!data || (data->dirty.empty() && data->sets.empty() && data->cut == kNoCut)))
      return {};
  }
  DataUse use(inode);
  const rt::WaitScope wait_scope(rt::WaitCause::kWriteback);
  const std::uint64_t failed_before = use->failed_total;
  Result<void> result = flush_once(inode, data_only);
  for (unsigned tries = 1; !result && result.error() == Reason::kRetry; ++tries) {
    std::unique_lock<RwLock> lock;
    if (tries >= kFreeTries) lock = std::unique_lock(use->lock);
    result = flush_once(inode, data_only);
  }
  // Another caller may have taken the error of what this one waited for.
  if (!use->error && result && use->failed_total != failed_before) return Reason::kIo;
  if (!use->error) return result;
  const Reason error = *use->error;
  use->error.reset();
  return error;
}

Result<void> FileIo::Impl::flush_many(std::span<const InodeRef> inodes, bool data_only) {
  Result<void> result;
  std::vector<InodeRef> todo;
  for (const InodeRef& inode : inodes)
    if (needs_flush(*inode)) todo.push_back(inode);
  // All take their turns in the same order.
  std::sort(todo.begin(), todo.end(),
            [](const InodeRef& a, const InodeRef& b) { return a->ino < b->ino; });
  todo.erase(std::unique(todo.begin(), todo.end()), todo.end());
  for (std::size_t i = 0; i < todo.size(); i += kRoundFiles) {
    std::vector<Part> parts;
    for (std::size_t k = i; k < std::min(todo.size(), i + kRoundFiles); ++k) {
      parts.emplace_back(todo[k]);
      parts.back().write_turn = std::unique_lock(parts.back().data->write_turn);
    }
    write_back(parts, {.most_bytes = UINT64_MAX, .data_only = data_only});
    for (Part& part : parts) {
      if (!part.result && part.result.error() == Reason::kRetry)
        part.result = flush(part.inode, data_only);
      if (!part.result && result) result = part.result;
    }
  }
  return result;
}

}  // namespace etcfs::fs
