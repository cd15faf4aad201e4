#include "fs/forward/activity.h"

#include "fs/lifecycle/request_context.h"
#include "rt/rt.h"

namespace etcfs::fs::forward {
namespace {

// Only the backoff after a failed service needs a long memory.
constexpr Nanos kUsageLifetime = 3s, kFailureLifetime = 120s;
constexpr std::size_t kMaxRuns = 256;

std::int32_t calling_thread() {
  const RequestContext* request = RequestContext::current();
  return request ? request->thread() : 0;
}

}  // namespace

void Activity::Scope::begin(Activity& activity, Family family, Use use) {
  const Time now = rt::now();
  activity.expire(now);
  const auto found = activity.entries_.find(family);
  if (found == activity.entries_.end()) return;
  Usage& usage = found->second->usage;
  usage.roll(now);
  if (use == Use::kLocal) return (void)usage.local_operations++;
  usage.operations++;
  entry_ = found->second;
  entry_->running++;
  if (entry_->runs.size() > kMaxRuns) entry_->runs.clear();
  thread_ = calling_thread();
  Run& run = entry_->runs[thread_];

  change_ = use == Use::kChange || use == Use::kFileChange;
  usage.pauses += run.add(change_, now);
  usage.used = now;
  if (run.is_burst()) usage.burst = now;
}

// A change counts from its end, because it may have waited long for the lock.
void Activity::Scope::end() {
  const Time now = rt::now();
  entry_->running--;
  entry_->runs[thread_].last_end = now;
  if (change_) entry_->usage.changed = now;
}

void Activity::expire(Time now) {
  if (now < swept_ + kUsageLifetime) return;
  swept_ = now;
  std::erase_if(entries_, [now](const auto& item) {
    const Entry& entry = *item.second;
    const Nanos lifetime = entry.usage.failures > 0 ? kFailureLifetime : kUsageLifetime;
    return entry.running == 0 && now >= entry.needed + lifetime;
  });
}

Usage& Activity::usage(Family family) {
  expire(rt::now());
  std::shared_ptr<Entry>& entry = entries_[family];
  if (!entry) entry = std::make_shared<Entry>();
  entry->needed = rt::now();
  entry->usage.roll(entry->needed);
  return entry->usage;
}

const Usage* Activity::find(Family family) const {
  const auto found = entries_.find(family);
  return found == entries_.end() ? nullptr : &found->second->usage;
}

// A tree walk gets each of many families once, so a grant does not start the recording.
void Activity::note_grant(Family family, bool of_directory) {
  if (!entries_.contains(family)) return;
  Usage& counts = usage(family);
  counts.grants++;
  counts.other_grants += of_directory && entries_.at(family)->running == 0;
}

void Activity::note_sync(Family family) {
  if (const auto found = entries_.find(family); found != entries_.end())
    found->second->runs.erase(calling_thread());
}

}  // namespace etcfs::fs::forward
