#include "meta/budget/budget.h"

#include <algorithm>

#include "base/log.h"
#include "rt/wait_account.h"

namespace etcfs::meta {
namespace {

// etcd updates its size when it commits its backend, which it does every 100 ms.
constexpr Nanos kSizeLag = 250ms;
constexpr Nanos kRecheckInterval = 50ms, kLongWait = 10s, kWaitWarningInterval = 60s;
// With a retention of five minutes, etcd keeps up to ten minutes of history.
constexpr Nanos kExternalCycle = 660s, kLongestTricklePause = 5s;
constexpr std::uint64_t kFirstShareBytes = 16 * kKiB;
// Rewritten records leave half-empty pages, so even overwrites can add to the live size.
constexpr double kOverwriteFill = 0.93;

// Work may fill this part of the quota or, if that is more, a part of the room above live records.
struct WorkLimit {
  double fill;
  std::uint64_t room_divisor;
};
WorkLimit limit_of(Work level) {
  switch (level) {
    case Work::kCreation:
      return {0.83, 0};  // above kFullFill, which live records could otherwise only approach
    case Work::kRewrite:
    case Work::kOverwrite:
      return {0.88, 6};
    case Work::kDeletion:
      return {0.89, 4};
    case Work::kAccepted:
      return {0.91, 3};
    case Work::kCommit:
      break;
  }
  return {0.94, 2};
}

}  // namespace

void Budget::note(const SizeSample& sample, std::size_t writers) {
  const bool trickled = size_.last().asked >= next_trickle_;
  size_.note(sample);
  writers_ = std::max<std::size_t>(1, writers);
  unmeasurable_ = has_waited_ = false;
  const std::uint64_t before = unmeasured_bytes_;
  for (; !sent_.empty() && sent_.front().measurable <= sample.asked; sent_.pop_front())
    unmeasured_bytes_ -= sent_.front().bytes;
  if (trickled) delay_trickle(before - unmeasured_bytes_);
  changed_.notify_all();
}

// One operation can be much larger than the trickle of room_bytes(), and pays for that afterwards.
void Budget::delay_trickle(std::uint64_t sent_bytes) {
  const std::uint64_t limit = limit_bytes(level_of(Work::kOverwrite)), used = size_.used_bytes();
  if (used >= limit) return;
  const std::uint64_t pause_ms = sent_bytes * writers_ * (kExternalCycle / 1ms) / (limit - used);
  next_trickle_ = size_.last().asked + std::chrono::milliseconds(std::min<std::uint64_t>(
                                           pause_ms, kLongestTricklePause / 1ms));
}

void Budget::note_unmeasurable() {
  size_ = {};
  note({.asked = rt::now()}, 1);
  unmeasurable_ = true;
}

double Budget::live_fill() const {
  if (is_unlimited()) return size_.full() ? kFullFill : 0;
  return static_cast<double>(size_.live_bytes()) /
         static_cast<double>(std::max<std::uint64_t>(1, size_.last().quota_bytes));
}

// If etcd holds more than the quota without an alarm, its real quota is another one.
bool Budget::is_unlimited() const {
  const SizeSample& last = size_.last();
  return unmeasurable_ || (last.used_bytes > last.quota_bytes && !last.alarm);
}

// Until etcd is full, all new work has the same limit, so that none crowds out the creation of
// files. From then on, a creation only has to get as far as its refusal. A node that starts on a
// database that may be full overwrites and deletes without waiting for its first cycle.
Work Budget::level_of(Work work) const {
  if (work >= Work::kAccepted) return work;
  if (phase_ == Phase::kRecovering) return Work::kAccepted;
  const bool began_full = size_.cycles() == 1 && size_.cycle_begin_bytes() >= size_.part(kFullFill);
  if (work >= Work::kOverwrite && began_full) return work;
  if (!size_.full()) return Work::kCreation;
  return work == Work::kCreation ? Work::kDeletion : work;
}

std::uint64_t Budget::limit_bytes(Work level) const {
  const auto [fill, room_divisor] = limit_of(level);
  if (room_divisor == 0) return size_.part(fill);
  const std::uint64_t quota = size_.last().quota_bytes;
  std::uint64_t live = std::min(size_.assumed_live_bytes(), quota);
  if (level < Work::kDeletion)
    live = std::min(live, std::max(size_.initial_bytes(), size_.part(kOverwriteFill)));
  return std::max(size_.part(fill), live + (quota - live) / room_divisor);
}

// Without a compaction on demand, half of the room is there at once and the rest over a whole
// cycle, so that work slows down instead of stopping for minutes. The cycles of nodes differ, so
// each keeps a trickle of its own.
std::uint64_t Budget::room_bytes(Work work) const {
  const Work level = level_of(work);
  const std::uint64_t limit = limit_bytes(level), used = size_.used_bytes();
  if (used >= limit) return 0;
  const Nanos left = size_.cycle_begin() + kExternalCycle - size_.last().asked;
  if (!size_.last().external_compaction || left <= 0s) return limit - used;
  std::uint64_t begin = size_.cycle_begin_bytes();
  if (level != Work::kCreation) begin = std::max(begin, size_.part(kFullFill));
  const std::uint64_t divisor = work == Work::kDeletion ? 4 : 2;  // writers do not slow them down
  const std::uint64_t withheld = (limit - std::min(limit, begin)) / divisor *
                                 static_cast<std::uint64_t>(left / 1ms) / (kExternalCycle / 1ms);
  const bool trickles = level >= Work::kAccepted || size_.last().asked >= next_trickle_;
  return std::max(limit - std::min(limit, used + withheld), trickles ? (limit - used) / 512 : 0);
}

// Pages may be half empty, so a byte can take two. The upper bound limits what nodes with an old
// sample can add to a database that others have filled since, or to a file that reuses no pages.
std::uint64_t Budget::share_bytes(Work work) const {
  if (is_unlimited()) return UINT64_MAX;
  const std::uint64_t quota = size_.last().quota_bytes;
  if (quota == 0) return kFirstShareBytes;
  const std::uint64_t beyond_file = quota - std::min(quota, size_.last().file_bytes);
  const std::uint64_t most = std::clamp(beyond_file / 4, quota / 64, quota / 16);
  return (std::min(room_bytes(work) / 2, most) + writers_ - 1) / writers_;
}

// Under the alarm, an operation waits for the lease instead, where a soft mount can time out.
bool Budget::admits(Work work, std::uint64_t queued_bytes) const {
  if (size_.last().alarm && queued_bytes < kFirstShareBytes) return true;
  return unmeasured_bytes_ + queued_bytes < share_bytes(work);
}

bool Budget::refuses(Work work) const {
  return work == Work::kRewrite && phase_ != Phase::kRecovering && live_fill() >= kReserveFill;
}

// Nodes take turns by chance with transactions that would not fit if all sent one at once.
bool Budget::admits_transaction(std::uint64_t bytes) const {
  const std::uint64_t share = share_bytes(Work::kCommit), needed = unmeasured_bytes_ + bytes;
  if (needed <= share) return true;
  if (unmeasured_bytes_ >= share) return false;
  const std::uint64_t free = size_.last().quota_bytes - size_.used_bytes();
  return 2 * needed * writers_ <= free ||
         (has_turn_ && rt::now() < next_draw_ && needed <= free / 3 * 2);
}

bool Budget::needs_sample() const {
  return has_waited_ || unmeasured_bytes_ > share_bytes(Work::kOverwrite) / 4;
}

void Budget::wait_for_demand(Time deadline) {
  demand_.wait_until(deadline, [this] { return needs_sample(); });
}

void Budget::wait_for_change(Time since) {
  const Time now = rt::now();
  if (now >= since + kLongWait && now >= next_warning_ && size_.last().asked > since) {
    next_warning_ = now + kWaitWarningInterval;
    ETCFS_LOG_WARN(
        "changes wait for room in etcd; if this lasts, compact and defragment etcd, shorten its "
        "retention or raise its quota",
        log::field("used_bytes", size_.used_bytes()), log::field("live_bytes", size_.live_bytes()),
        log::field("quota_bytes", size_.last().quota_bytes));
  }
  has_waited_ = true;
  demand_.notify_all();
  const rt::WaitScope wait_scope(rt::WaitCause::kCommit);
  changed_.wait_until(now + kRecheckInterval);
  if (rt::now() < next_draw_) return;
  next_draw_ = rt::now() + kSizeLag;
  has_turn_ = rt::Runtime::current().random_below(2 * writers_) == 0;
}

void Budget::Charge::add(std::uint64_t bytes) {
  bytes_ += bytes;
  budget_.unmeasured_bytes_ += bytes;
  if (budget_.needs_sample()) budget_.demand_.notify_all();
}

Budget::Charge::~Charge() {
  budget_.sent_.push_back({rt::now() + kSizeLag, bytes_});
  budget_.changed_.notify_all();  // a batch is often much smaller than its queued steps
}

}  // namespace etcfs::meta
