#include "fs/forward/forward_policy.h"

#include <algorithm>

namespace etcfs::fs::forward {
namespace {

constexpr Nanos kThreadPause = 1500us, kBurstMemory = 1s;
constexpr Nanos kPausePerOperation = 100us, kPausePerChange = 1ms;
constexpr unsigned kBurstOperations = 128, kBurstChanges = 24;
constexpr unsigned kLeastHandoffs = 4, kLeastPauses = 2, kLeastRequests = 4;
constexpr Nanos kLongestHandoffInterval = 30ms;  // beyond it, cached names are worth more
constexpr unsigned kToleratedOtherGrants = 3;
// An interruption costs two handoffs, which is about the price of so many requests.
constexpr unsigned kRequestsPerInterruption = 16;
constexpr Nanos kFirstBackoff = 1s, kEagerBackoff = 20ms, kLongService = 5s;
constexpr unsigned kMaxFailures = 7;
constexpr std::size_t kCrowd = 2;
constexpr Nanos kIdle = 1ms, kTrialInterval = 2s;

Nanos backoff(unsigned failures) {
  return failures == 0 ? Nanos{0} : kFirstBackoff * (1 << (std::min(failures, kMaxFailures) - 1));
}

}  // namespace

// A pause cancels work in proportion to its length, because preemption looks like a short one.
bool Run::add(bool change, Time now) {
  const bool paused = operations == 0 || now >= last_end + kThreadPause;
  if (paused) {
    const Nanos pause = std::min<Nanos>(now - last_end, kBurstMemory);
    operations -= std::min(operations, static_cast<unsigned>(pause / kPausePerOperation));
    changes -= std::min(changes, static_cast<unsigned>(pause / kPausePerChange));
  }
  operations = std::min(operations, kBurstOperations);
  changes = std::min(changes, kBurstChanges);
  ++operations;
  changes += change;
  return paused;
}

bool Run::is_burst() const { return operations >= kBurstOperations || changes >= kBurstChanges; }

void Usage::roll(Time now) {
  if (now < window + kPolicyWindow) return;
  window = now;
  handoffs = grants = other_grants = operations = local_operations = pauses = 0;
}

bool Policy::should_offer(const Usage& usage, bool pauses, Time now) const {
  if (eager_) return now >= usage.ended + kEagerBackoff;
  return pauses && usage.handoffs >= kLeastHandoffs &&
         now - usage.window <= usage.handoffs * kLongestHandoffInterval &&
         usage.pauses >= kLeastPauses && now < usage.changed + kPolicyWindow &&
         now >= usage.ended + backoff(usage.failures) && accepts(usage, now);
}

bool Policy::should_try(const Usage& usage, std::size_t waiters, Time now) const {
  return waiters >= kCrowd && now < usage.changed + kPolicyWindow && now >= usage.used + kIdle &&
         now >= usage.ended + std::max(kTrialInterval, backoff(usage.failures)) &&
         accepts(usage, now);
}

bool Policy::accepts(const Usage& usage, Time now) const {
  if (eager_) return true;
  const bool waits =
      usage.other_grants > kToleratedOtherGrants && 2 * usage.other_grants > usage.grants;
  const bool interrupts = usage.local_operations > 1 + usage.operations / kRequestsPerInterruption;
  const bool needs_lock = now < usage.window + kPolicyWindow && (waits || interrupts);
  return !needs_lock && !is_bursting(usage, now);
}

bool Policy::is_bursting(const Usage& usage, Time now) const {
  return !eager_ && now < usage.burst + kBurstMemory;
}

Review Policy::review(const Load& load, const Usage& own, std::size_t nodes, Time now) const {
  // At the start of a service, each node may still be waiting for the lock.
  if (!eager_ && load.interruptions > nodes + 2 + load.requests / kRequestsPerInterruption)
    return Review::kFailed;
  if (is_bursting(own, now)) return Review::kFailed;
  if (now < load.window + kPolicyWindow) return Review::kContinue;
  if (eager_) return load.requests > 0 ? Review::kContinue : Review::kUnneeded;
  if (load.interruptions > std::max(load.requests, kLeastRequests) / 2) return Review::kFailed;
  const bool changed = load.changes > 0 || own.changed >= load.window;
  return changed && load.requests >= kLeastRequests ? Review::kContinue : Review::kUnneeded;
}

unsigned Policy::failures_after(unsigned failures, Review review, Nanos lasted) {
  if (lasted >= kLongService) failures = 0;
  return review == Review::kFailed ? std::min(failures + 1, kMaxFailures) : failures;
}

}  // namespace etcfs::fs::forward
