#include "fs/volumes/origins/origin_scheduler.h"

#include <algorithm>
#include <mutex>

#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kHintInterval = 3s, kReviewInterval = 60s;
constexpr std::uint64_t kPassRequestsPerSecond = 20;  // on average, for one snapshot
constexpr std::uint64_t kMinPassPause = 3, kMaxRetryPause = 60, kMaxPassPause = 3600;  // seconds
constexpr std::int64_t kPausesWithoutHint = 1200, kMaxPauseWithoutHint = 86'400;
constexpr int kFutileShare =
    10;  // writers wait in vain for at most one part of the time in so many
constexpr std::size_t kBackgroundPasses = 4;  // at a time
constexpr std::size_t kOriginsReadSingly = 32;
constexpr Nanos kRoomTimeout = 10s, kRoomPoll = 10ms;

// Seconds until so many pauses have passed. A wrong clock delays no pass by more than those.
std::int64_t seconds_left(const meta::Snapshot& origin, std::int64_t pauses) {
  const meta::OriginPass last = origin.last_pass.value_or(meta::OriginPass{});
  const std::int64_t now = wall_now().sec;
  const std::int64_t pause = std::min(pauses * last.pause_seconds, kMaxPauseWithoutHint);
  return last.ended > now + pause || last.ended < now - pause ? 0 : last.ended + pause - now;
}

std::uint64_t kept_by(const meta::Snapshot& origin) {
  return origin.last_pass ? origin.last_pass->kept_blocks : 0;
}

}  // namespace

std::uint32_t OriginScheduler::pause_after(std::uint64_t requests, std::uint32_t failed_after) {
  const std::uint64_t pause = std::max(requests / kPassRequestsPerSecond,
                                       std::min(2 * std::uint64_t{failed_after}, kMaxRetryPause));
  return static_cast<std::uint32_t>(std::clamp(pause, kMinPassPause, kMaxPassPause));
}

bool OriginScheduler::enabled() const {
  return (d_.space.features() & meta::kFeatureAdoption) != 0 && !d_.space.restoring() &&
         !d_.read_only();
}

// A damaged record is left to fsck.
Result<OriginScheduler::Origins> OriginScheduler::read_origins() const {
  ETCFS_TRY(const auto clones, d_.catalog.list(d_.catalog.tree_keys().all("clone")));
  std::set<SnapshotId> ids;
  for (const meta::KeyValue& clone : clones)
    if (const auto key = d_.catalog.keys().parse(clone.key)) ids.insert(key->snapshot);
  Origins origins;
  if (ids.size() > kOriginsReadSingly) {
    ETCFS_TRY(origins, d_.catalog.snapshots());
  } else {
    for (const SnapshotId id : ids)
      if (auto stored = d_.catalog.snapshot(id)) origins[id] = std::move(stored->record);
  }
  std::erase_if(origins, [&ids](const auto& item) {
    return !item.second.removed || !ids.contains(item.first);
  });
  return origins;
}

Result<void> OriginScheduler::request(SnapshotId origin) const {
  const std::string clones = d_.catalog.keys().clones(origin);
  for (;;) {
    const auto snapshot = d_.catalog.snapshot(origin);
    ETCFS_TRY(const auto clone, d_.catalog.read({clones, meta::prefix_end(clones), 1}));
    if (clone.kvs.empty() || !snapshot || !snapshot->record.removed) return {};
    meta::Txn txn{.compares = {exists(clone.kvs[0].key)}};
    d_.snapshots.release_again(origin, *snapshot, txn);
    ETCFS_TRY(const auto stored, d_.writer.attempt(std::move(txn)));
    if (stored) return {};
  }
}

// The pin chain also lists removed snapshots. Those outside it wait for the next review.
Result<void> OriginScheduler::request_for_source(VolumeId lineage) const {
  if (!enabled()) return {};
  ETCFS_TRY(const auto chain, d_.catalog.list(d_.catalog.keys().chain(lineage)));
  if (chain.empty()) return {};
  const auto names = d_.catalog.live_snapshots(lineage).value_or({});
  const std::set<SnapshotId> live(names.begin(), names.end());
  for (const meta::KeyValue& member : chain)
    if (const auto key = d_.catalog.keys().parse(member.key); key && !live.contains(key->snapshot))
      ETCFS_CHECK(request(key->snapshot));
  return {};
}

// --- In the background

void OriginScheduler::run() {
  for (Time review_at{}; d_.lifecycle.sleep_for(kHintInterval);) {
    if (!enabled()) continue;
    (void)follow_returns();
    if (rt::now() >= review_at && review_origins()) review_at = rt::now() + kReviewInterval;
    (void)request_due();
  }
}

Result<void> OriginScheduler::follow_returns() {
  for (const VolumeId id : d_.hints.take_returned()) {
    const auto volume = d_.catalog.volume(id);
    if (volume && volume->record.origin != SnapshotId{}) want(volume->record.origin);
  }
  return {};
}

// The first review also stands in for the hints that the previous process has lost.
Result<void> OriginScheduler::review_origins() {
  ETCFS_TRY(const Origins origins, read_origins());
  const std::set<VolumeId> freed = d_.hints.take_freed();
  std::set<VolumeId> sources;
  if (!origins.empty())
    for (const VolumeId id : freed) sources.insert(d_.catalog.lineage(id).value_or(id));
  for (const auto& [id, origin] : origins)
    if (!reviewed_ || !origin.last_pass || !origin.last_pass->complete ||
        sources.contains(origin.volume) || seconds_left(origin, kPausesWithoutHint) == 0)
      want(id);
  reviewed_ = true;
  return {};
}

Result<void> OriginScheduler::request_due() {
  std::set<SnapshotId> running;
  std::size_t own = 0;
  for (const StoredJob& job : d_.board.jobs()) {
    if (job.kind != JobKind::kRelease) continue;
    running.insert(job.number);
    own += d_.board.is_own(job.record) ? 1 : 0;
  }
  std::set<std::pair<Time, SnapshotId>> due;  // the longest wait first
  for (const auto& [id, at] : wanted_)
    if (at <= rt::now() && !running.contains(id)) due.emplace(at, id);
  if (!due.empty()) ETCFS_CHECK(d_.stream.sync());  // the changes behind the hints
  for (const auto& [at, id] : due) {
    if (own >= kBackgroundPasses) break;
    wanted_.erase(id);
    const auto origin = d_.catalog.snapshot(id);
    if (!origin || !origin->record.removed) continue;
    if (const std::int64_t left = seconds_left(origin->record, 1); left > 0) {
      wanted_[id] = rt::now() + std::chrono::seconds(left);
      continue;
    }
    ETCFS_CHECK(request(id));
    ++own;
  }
  return {};
}

// --- For a writer on a full device

bool OriginScheduler::make_room(VolumeId writer) {
  if (!enabled()) return false;
  const std::uint64_t successes = successes_;
  const std::lock_guard one_at_a_time(making_room_);
  if (successes != successes_) return true;
  const Time begin = rt::now();
  if (begin < rest_until_ && d_.hints.returns() == returns_at_failure_) return false;
  if (release_now(writer, begin + kRoomTimeout).value_or(false)) {
    ++successes_;
    return true;
  }
  rest_until_ = rt::now() + kFutileShare * (rt::now() - begin);
  returns_at_failure_ = d_.hints.returns();
  return false;
}

Result<bool> OriginScheduler::release_now(VolumeId writer, Time deadline) {
  ETCFS_TRY(const Origins origins, read_origins());
  ETCFS_TRY(const auto jobs, d_.catalog.jobs());
  for (const StoredJob& job : jobs) {
    const bool last_pins = job.record.partial && !origins.contains(job.number);
    if (!last_pins && (job.kind != JobKind::kSettle || job.record.since != Revision{})) continue;
    ETCFS_CHECK(await_jobs(job.number, writer, deadline));
    return true;
  }
  if (origins.empty()) return false;
  ETCFS_CHECK(d_.stream.sync());
  // The writer's own origin comes first, and then those that have waited longest.
  const SnapshotId own = d_.catalog.volume(writer).value_or({}).record.origin;
  std::set<std::tuple<bool, std::int64_t, SnapshotId>> order;
  for (const auto& [id, origin] : origins)
    order.emplace(id != own, origin.last_pass ? origin.last_pass->ended : 0, id);
  for (const auto& [foreign, ended, id] : order) {
    ETCFS_CHECK(request(id));
    ETCFS_CHECK(await_jobs(id, writer, deadline));
    const auto now = d_.catalog.snapshot(id);
    if (!now) return now.error() == Reason::kNotFound;
    if (kept_by(now->record) != kept_by(origins.at(id))) return true;
  }
  return false;
}

// A volume that becomes read-only waits for the writer, and this node acknowledges no job
// meanwhile.
Result<void> OriginScheduler::await_jobs(SnapshotId origin, VolumeId writer, Time deadline) const {
  for (const JobKind kind : {JobKind::kRelease, JobKind::kSettle})
    for (;; rt::sleep_for(kRoomPoll)) {
      ETCFS_CHECK(d_.access.may_change(writer));
      if (rt::now() >= deadline || d_.lifecycle.closed()) return Reason::kTimeout;
      ETCFS_TRY(const auto job, d_.board.read(kind, origin));
      if (!job) break;
    }
  return {};
}

}  // namespace etcfs::fs
