#include "block/space/arena_follower.h"

#include <algorithm>
#include <vector>

namespace etcfs::block {
namespace {

constexpr Nanos kMinDelay = 1s, kMaxDelay = 300s;
constexpr Nanos kBusyQueueDelay = 100ms;
// After a wait in vain, the owner or etcd is probably unwell, and writes do not wait for a while.
constexpr Nanos kMaxArenaWait = 1s, kImpatience = 10s;

}  // namespace

void ArenaFollower::want(std::span<const DeviceRange> ranges, Space::Want how) {
  const Time now = rt::now();
  const std::set<ArenaNo> arenas = geometry_.arenas_of(ranges);
  for (const ArenaNo n : arenas) {
    if (!geometry_.exists(n) || under_way_.contains(n)) continue;
    Backoff& backoff = backoff_[n];
    if (now < backoff.until) continue;
    const bool repeated = now < backoff.until + backoff.delay;
    backoff.delay = repeated ? std::min(2 * backoff.delay, kMaxDelay) : kMinDelay;
    backoff.until = now + backoff.delay;
    under_way_[n] = how;
    to_claim_.insert(n);
    changed_.notify_all();
  }
  const auto awaited = [&](ArenaNo n) {
    if (!under_way_.contains(n)) return false;
    return (how.waits_for_owner && backoff_[n].delay == kMinDelay) || ownership_.claimable(n);
  };
  const auto done = [&] { return !session_.usable() || std::ranges::none_of(arenas, awaited); };
  if (how.waits && no_wait_until_ <= now && !changed_.wait_until(now + kMaxArenaWait, done))
    no_wait_until_ = rt::now() + kImpatience;
}

void ArenaFollower::run() {
  while (true) {
    changed_.wait([this] { return !under_way_.empty() || session_.stopped(); });
    if (!session_.usable()) return;
    if (!queue_.may_claim()) {  // a node that lacks space goes first
      queue_.wait_for_change(rt::now() + kBusyQueueDelay);
      continue;
    }
    claim_batch();
    request_one();
  }
}

// After a failure of either function, a later overwrite causes the next attempt.
void ArenaFollower::claim_batch() {
  const std::vector<ArenaNo> batch = take_batch(to_claim_, session_.batch_size(kRangesPerArena));
  std::vector<DeviceRange> spans;
  spans.reserve(batch.size());
  for (const ArenaNo n : batch) spans.push_back(geometry_.span(n));
  (void)ownership_.take_over(spans);
  for (const ArenaNo n : batch) {
    if (under_way_[n].asks_owner && !ownership_.owns(n)) {
      to_request_.insert(n);
    } else {
      under_way_.erase(n);
    }
  }
  changed_.notify_all();
}

void ArenaFollower::request_one() {
  for (const ArenaNo n : take_batch(to_request_, 1)) {
    const DeviceRange span = geometry_.span(n);
    (void)requester_.request_arenas({&span, 1}, SpaceRequester::Urgency::kBackground);
    under_way_.erase(n);
    changed_.notify_all();
  }
}

}  // namespace etcfs::block
