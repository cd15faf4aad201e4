#include "cluster/locks/stale_records.h"

#include <algorithm>

#include "base/log.h"

namespace etcfs::cluster::locks {
namespace {
constexpr Nanos kPagePause = 2ms;
// The nodes start at different times, so that one of them does most of the work.
constexpr Nanos kSweepDelay = 500ms, kSweepJitter = 1s;
}  // namespace

Time StaleRecords::expiry(const HolderId& holder, const Record& record) const {
  return record.in_place.none() ? Time{} : writes_end_(holder);
}

StaleRecords::Assessment StaleRecords::assess(const Records& records, Time now) const {
  Assessment out;
  for (const auto& [id, record] : records) {
    if (record.in_place.none() || !is_stale(id.holder)) continue;
    out.needs_flush = true;
    if (id.holder == holders_.self()) continue;
    const Time expires = expiry(id.holder, record);
    if (expires <= now) continue;
    out.blocked = merge(out.blocked, record.in_place);
    out.next_unblock = std::min(out.next_unblock, expires);
  }
  for (const auto& [id, record] : records) {
    if (id.holder == holders_.self()) continue;
    if (is_stale(id.holder) && !conflict(out.blocked, record.in_place))
      out.removable.push_back(id);
    else
      out.others_remain = true;
  }
  return out;
}

void Sweeper::run() {
  const auto due = [this] { return lifecycle_.ended() || scheduled_; };
  while (true) {
    if (next_expiry_ == Time::max())
      lifecycle_.changed().wait(due);
    else
      lifecycle_.changed().wait_until(next_expiry_, due);
    const Nanos jitter(rt::Runtime::current().random_below(kSweepJitter.count()));
    if (!lifecycle_.sleep_for(kSweepDelay + jitter)) return;
    scheduled_ = false;
    if (!sweep()) scheduled_ = true;
  }
}

void Sweeper::schedule() {
  scheduled_ = true;
  lifecycle_.changed().notify_all();
}

bool Sweeper::sweep() {
  std::vector<std::string> keys;
  for (const auto& [family, requests] : requests_.all())
    for (const auto& [id, request] : requests)
      if (stale_.is_stale(id)) keys.push_back(store_.request_key(family, id));
  std::size_t removed = 0;
  next_expiry_ = Time::max();
  for (meta::PagedRange scan = store_.begin_scan(); !scan.done() && !lifecycle_.ended();) {
    const auto page = store_.read_page(scan);
    if (!page) return false;
    bool has_marks = false;
    for (const auto& [key, id, record] : *page) {
      if (!record || !stale_.is_stale(id.holder)) continue;
      if (const Time expires = stale_.expiry(id.holder, *record); expires > rt::now()) {
        next_expiry_ = std::min(next_expiry_, expires);
        continue;
      }
      has_marks = has_marks || !record->in_place.none();
      keys.push_back(key);
    }
    // Without the marks, the next holder would not know that it has to flush.
    if (has_marks && !stale_.flush()) return false;
    if (!remove(keys)) return false;
    removed += keys.size();
    keys.clear();
    if (!scan.done()) rt::sleep_for(kPagePause);
  }
  if (removed > 0)
    ETCFS_LOG_INFO("removed stale lock records and lock requests", log::field("keys", removed));
  return true;
}

// What a failure leaves becomes stale with the epoch, and the next sweep of any node deletes it.
void Sweeper::sweep_own() {
  for (meta::PagedRange scan = store_.begin_scan(); !scan.done() && !lifecycle_.ended();) {
    const auto page = store_.read_page(scan);
    if (!page) return;
    std::vector<std::string> keys;
    bool has_marks = false;
    for (const auto& [key, id, record] : *page) {
      if (!record || id.holder != store_.self()) continue;
      has_marks = has_marks || !record->in_place.none();
      keys.push_back(key);
    }
    const bool flushed = !has_marks || stale_.flush();
    if (!flushed || !remove(keys)) return;
  }
}

bool Sweeper::remove(std::span<const std::string> keys) {
  while (!keys.empty() && !lifecycle_.ended()) {
    const std::size_t count = std::min(keys.size(), batch_size_);
    if (!store_.delete_keys(keys.first(count))) return false;
    keys = keys.subspan(count);
  }
  return true;
}

}  // namespace etcfs::cluster::locks
