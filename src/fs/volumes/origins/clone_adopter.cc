#include "fs/volumes/origins/clone_adopter.h"

#include <algorithm>

#include "fs/lifecycle/fanout.h"

namespace etcfs::fs {
namespace {

// A shorter piece is not worth the extents that it would add.
constexpr std::uint64_t kMinAdoptedPiece = 256 * kKiB >> kBlockShift;
constexpr std::size_t kAdoptedPerLock = 64, kAdoptedPerCommit = 128;
constexpr std::size_t kMaxQueuedExtents = 8192, kAdoptingFamilies = 8;
constexpr unsigned kAdoptionAttempts = 3;
constexpr Nanos kFreeTimeout = 1s, kFreePoll = 10ms;
constexpr Nanos kRejoinPatience = 30s;

// Adjacent pieces count together, because they become one extent again.
void drop_short_pieces(std::vector<meta::DeviceRange>& pieces, std::uint64_t extent_blocks) {
  std::vector<meta::DeviceRange> kept;
  for (auto first = pieces.begin(), end = first; first != pieces.end(); first = end) {
    std::uint64_t blocks = 0;
    for (; end != pieces.end() && end->block == first->block + blocks; ++end) blocks += end->blocks;
    if (blocks >= std::min(kMinAdoptedPiece, extent_blocks)) kept.insert(kept.end(), first, end);
  }
  pieces = std::move(kept);
}

}  // namespace

Result<CloneAdopter::Outcome> CloneAdopter::run() {
  Task task;
  BorrowedScan scan(d_.catalog, task, [this](const auto& record) { return enqueue(record); });
  for (const OriginSurvey::Clone& clone : survey_.clones())
    if (clone.borrows && !clone.removed) ETCFS_CHECK(scan.run(clone.families));
  ETCFS_CHECK(adopt_queued());
  ETCFS_CHECK(d_.stream.sync());
  return outcome_;
}

Result<void> CloneAdopter::enqueue(const BorrowedRecord& record) {
  bool first = true;
  for (const meta::Extent& extent : record.extents) {
    std::vector<meta::DeviceRange> pieces = survey_.adoptable({extent.device_block, extent.blocks});
    drop_short_pieces(pieces, extent.blocks);
    for (const meta::DeviceRange piece : pieces) {
      if (queue_.empty() || queue_.back().back().ino.family() != record.ino.family())
        queue_.emplace_back();
      std::vector<Part>& parts = queue_.back();
      if (std::exchange(first, false) || parts.back().extents.size() == kAdoptedPerLock)
        parts.push_back({record.ino});
      parts.back().extents.push_back(
          extent.slice(extent.file_block + (piece.block - extent.device_block), piece.blocks));
      ++queued_extents_;
    }
  }
  return queued_extents_ < kMaxQueuedExtents ? Result<void>() : adopt_queued();
}

Result<void> CloneAdopter::adopt_queued() {
  const auto families = std::exchange(queue_, {});
  if (std::exchange(queued_extents_, 0) == 0) return {};
  return try_fan_out(d_.lifecycle.fibers(), families.size(), kAdoptingFamilies,
                     [&](std::size_t i) { return adopt_family(families[i]); });
}

Result<bool> CloneAdopter::note_members() {
  const meta::Keys& keys = d_.catalog.tree_keys();
  ETCFS_TRY(const auto heartbeats, d_.catalog.list(keys.all("beat")));
  for (const meta::KeyValue& stored : heartbeats) {
    const auto node = keys.parse_node("beat", stored.key);
    const auto beat = meta::decode_beat(stored.value);
    if (!node || !beat) continue;
    if (d_.membership.is_current(*node, beat->epoch))
      members_.emplace_back(*node, beat->epoch);
    else if (rt::now() < d_.membership.grace_ends_at(*node, beat->epoch, kRejoinPatience))
      return false;
  }
  return true;
}

bool CloneAdopter::has_lost_a_member() const {
  return std::ranges::any_of(members_, [this](const Holder& member) {
    return !d_.membership.is_current(member.first, member.second);
  });
}

Result<CloneAdopter::Writers> CloneAdopter::read_writers(Family family) const {
  const meta::Keys& keys = d_.catalog.tree_keys();
  ETCFS_TRY(const auto locks, d_.catalog.list(keys.family_locks(family)));
  Writers writers;
  for (const meta::KeyValue& stored : locks) {
    const auto key = keys.parse_lock(stored.key);
    const auto record = meta::decode_lock(stored.value);
    if (key && record && !record->borrower && d_.membership.is_current(key->node, key->epoch))
      writers.emplace_back(Holder{key->node, key->epoch}, cluster::FileModes::of(record->files));
  }
  return writers;
}

// The node that writes a file has its lock and its extents, and needs its arenas afterwards.
Result<void> CloneAdopter::adopt_family(const std::vector<Part>& parts) {
  ETCFS_TRY(const Writers writers, read_writers(parts.front().ino.family()));
  for (const Part& part : parts) {
    const auto writer = std::ranges::find_if(writers, [&part](const auto& item) {
      return item.second.at(part.ino.index()) == LockMode::kExclusive;
    });
    const bool held = writer != writers.end();
    if (held && writer->first.first != job_.owner &&
        std::ranges::count(job_.adopters, writer->first.first) == 0) {
      outcome_.next = writer->first;
      continue;
    }
    const bool allowed = !has_lost_a_member() && !d_.read_only() && !d_.limits.full();
    const Result<void> done = allowed ? adopt_part(part) : Reason::kBusy;
    ETCFS_CHECK(d_.reader.may_wait());
    if (!done && done.error() == Reason::kShutdown) return done;
    if (!done && done.error() != Reason::kStale) outcome_.complete = false;
    rt::yield_to_all();
  }
  return {};
}

Result<void> CloneAdopter::adopt_part(const Part& part) {
  ETCFS_CHECK(d_.limits.pace(meta::Work::kDeletion));
  // An fsync waits for everything before it in the stream.
  unsynced_extents_ += part.extents.size();
  if (unsynced_extents_ > kAdoptedPerCommit) {
    unsynced_extents_ = 0;
    ETCFS_CHECK(d_.stream.sync());
  }
  for (unsigned attempt = 0; attempt < kAdoptionAttempts; ++attempt) {
    const GatePass pass = d_.lifecycle.enter();
    if (!pass) return Reason::kShutdown;
    ETCFS_TRY(const bool possible, obtain_arenas(part, attempt == 0));
    if (!possible || has_lost_a_member()) break;
    outcome_.changed = true;
    ETCFS_TRY(const InodeRef file, d_.runner.regular_for_change(part.ino));
    if (has_lost_a_member()) break;  // that fence may have freed the lock
    const Pin pin = d_.runner.pin(file);
    ETCFS_TRY(const bool complete, d_.io.adopt(file, part.extents));
    if (complete) return {};
  }
  return Reason::kBusy;
}

// This comes before the file's lock, because an owner may take seconds to release an arena.
Result<bool> CloneAdopter::obtain_arenas(const Part& part, bool await_frees) {
  const auto arena_of = [this](meta::DeviceRange range) {
    return range.block / survey_.super().arena_blocks;
  };
  std::vector<meta::DeviceRange> data, missing;
  for (const meta::Extent& extent : part.extents) {
    data.push_back({extent.device_block, extent.blocks});
    for (const meta::DeviceRange range : {data.back(), extent.sum_range()})
      if (range.blocks > 0 && !d_.space.owns(range) && !given_up_.contains(arena_of(range)))
        missing.push_back(range);
  }
  if (!missing.empty()) ETCFS_CHECK(d_.space.request_arenas(missing));
  for (const meta::DeviceRange range : missing)
    if (!d_.space.owns(range)) given_up_.insert(arena_of(range));
  // The previous owner's free may still be on its way.
  const Time deadline = rt::now() + kFreeTimeout;
  for (const meta::DeviceRange range : data)
    while (await_frees && d_.space.owns(range) && !d_.space.is_retained(range) &&
           !given_up_.contains(arena_of(range))) {
      if (rt::now() >= deadline) given_up_.insert(arena_of(range));
      ETCFS_CHECK(d_.stream.sync());
      rt::sleep_for(kFreePoll);
    }
  return std::ranges::any_of(data, [this](auto range) { return d_.space.is_retained(range); });
}

}  // namespace etcfs::fs
