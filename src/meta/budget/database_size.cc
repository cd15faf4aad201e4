#include "meta/budget/database_size.h"

#include <algorithm>
#include <utility>

#include "meta/budget/work.h"

namespace etcfs::meta {
namespace {

constexpr double kSmallFill = 0.25, kLargeFileFill = 0.90;
// Small values still fit scattered pages, so those must not stop overwrites and mapped pages.
constexpr double kStrandedFill = 0.87;
// Nor must the room for copies, in a database that was filled without it.
constexpr double kCopyRoomFill = 0.85;
constexpr Nanos kShrinkingPause = 1s, kLongestSampleGap = 10s;
// A creation holds its directory's lock in the kernel, so it must not wait for minutes.
constexpr Nanos kExternalPatience = 3s;

}  // namespace

std::uint64_t DatabaseSize::part(double fill) const {
  const std::uint64_t quota = fill < kReserveFill
                                  ? std::min(last_.quota_bytes, last_.configured_quota_bytes)
                                  : last_.quota_bytes;
  return static_cast<std::uint64_t>(static_cast<double>(quota) * fill);
}

bool DatabaseSize::is_small() const { return used_bytes() <= part(kSmallFill); }

void DatabaseSize::note(const SizeSample& sample) {
  const SizeSample before = std::exchange(last_, sample);
  const bool defragmented = sample.member == before.member && sample.file_bytes < before.file_bytes;
  const bool other_quota = sample.quota_bytes != before.quota_bytes;
  if (defragmented || other_quota) stranded_bytes_ = 0;
  if (other_quota) copy_room_bytes_ = 0;
  note_stranded(before);
  raise_copy_room();
  const std::uint64_t used = used_bytes();
  if (used < part(kFullFill) || other_quota) last_below_ceiling_ = sample.asked;
  if (other_quota || is_small()) {
    live_bytes_ = std::min(used, part(kResumeFill));
    ++cycles_;
    restart_cycle();
  }
  if (defragmented || other_quota || sample.alarm) assumed_live_bytes_ = initial_bytes_ = used;
  advance_cycle();
  // A survey reads only live records, so their room counts before the cycle has ended.
  if (const std::uint64_t room = std::min(copy_room_bytes_, copy_room_for(large_bytes_)); room > 0)
    live_bytes_ = std::max(live_bytes_, large_bytes_ + room);
  for (std::uint64_t* bytes : {&live_bytes_, &assumed_live_bytes_, &initial_bytes_})
    *bytes = std::min(*bytes, used);
  if (live_bytes_ >= part(kFullFill)) full_of_records_ = true;
  if (live_bytes_ <= part(kResumeFill)) full_of_records_ = false;
}

// The quota limits the file. A large value needs adjacent pages, so the file can grow although
// many are free. Those count as used, until deletions have joined them.
void DatabaseSize::note_stranded(const SizeSample& before) {
  const std::uint64_t file = last_.file_bytes, used = last_.used_bytes;
  if (before.file_bytes > 0 && file > std::max(before.file_bytes, part(kLargeFileFill)) &&
      last_.member == before.member && last_.asked < before.asked + kLongestSampleGap) {
    const std::uint64_t most = part(kStrandedFill), peak = std::max(used, before.used_bytes);
    stranded_bytes_ = std::max(stranded_bytes_, most - std::min(most, peak));
  }
  stranded_bytes_ = std::min({stranded_bytes_, file - std::min(file, used), 4 * used});
}

// A compaction copies each leaf that loses a version, and its neighbour, before it frees any. The
// holes that this leaves are too small for many later copies, so one copy's room is not enough.
std::uint64_t DatabaseSize::copy_room_for(std::uint64_t large_bytes) const {
  return 2 * large_bytes - std::min(2 * large_bytes, last_.quota_bytes / 10);
}

// The room shrinks only with the database or after a cycle, because deleted records are copied too.
void DatabaseSize::raise_copy_room() {
  const std::uint64_t used = last_.used_bytes;
  const auto most =
      static_cast<std::uint64_t>(static_cast<double>(last_.quota_bytes) * kCopyRoomFill);
  const std::uint64_t wanted = std::min(copy_room_for(large_bytes_), most - std::min(most, used));
  copy_room_bytes_ = std::min(std::max(copy_room_bytes_, wanted), copy_room_for(used));
}

void DatabaseSize::restart_cycle() {
  cycle_ = {last_.asked, last_.revision, used_bytes(), used_bytes()};
}

void DatabaseSize::advance_cycle() {
  const std::uint64_t used = used_bytes();
  if (!cycle_.end) {
    // Earlier compactions may intervene. A sum of all increases would also count etcd's jitter.
    cycle_.trough_bytes = std::min(cycle_.trough_bytes, used);
    cycle_.rise_bytes = std::max(cycle_.rise_bytes, used - cycle_.trough_bytes);
    if (last_.revision < cycle_.revision) restart_cycle();  // etcd was restored from a backup
    return;
  }
  if (used < cycle_.least_bytes) {
    cycle_.least_bytes = used;
    cycle_.end = std::max<Time>(*cycle_.end, last_.asked + kShrinkingPause);
  }
  if (last_.asked < *cycle_.end) return;
  const std::uint64_t kept = cycle_.least_bytes - std::min(cycle_.least_bytes, cycle_.rise_bytes);
  live_bytes_ = assumed_live_bytes_ = std::min(kept, cycle_.trough_bytes);
  copy_room_bytes_ = std::min(copy_room_bytes_, copy_room_for(large_bytes_));
  ++cycles_;
  restart_cycle();
}

// The revision of a compaction itself stays readable.
std::optional<Revision> DatabaseSize::awaited() const {
  if (cycle_.end || is_small()) return std::nullopt;
  return Revision{cycle_.revision.v - 1};
}

void DatabaseSize::note_compacted() {
  cycle_.least_bytes = used_bytes();
  cycle_.end = last_.asked + compaction_time(used_bytes());
}

bool DatabaseSize::full() const {
  return full_of_records_ ||
         (last_.external_compaction && last_.asked >= last_below_ceiling_ + kExternalPatience);
}

}  // namespace etcfs::meta
