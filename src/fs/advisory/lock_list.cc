#include "fs/advisory/lock_list.h"

#include <algorithm>

namespace etcfs::fs {
namespace {

constexpr std::int32_t kPlaceholderPid = -1;
constexpr std::size_t kMaxPlaceholderParts = 64;

bool same_process(const AdvisoryLock& a, const AdvisoryLock& b) {
  return a.node == b.node && a.epoch == b.epoch && a.pid == b.pid && a.pid != 0;
}
bool joins(const AdvisoryLock& a, const AdvisoryLock& b) {
  return same_owner(a, b) && a.exclusive == b.exclusive && a.end != UINT64_MAX &&
         a.end + 1 == b.start;
}

// `held` is in the order of AdvisoryLock: by owner, then by place.
void insert(std::vector<AdvisoryLock>& held, const AdvisoryLock& lock) {
  auto at = held.insert(std::upper_bound(held.begin(), held.end(), lock), lock);
  if (auto next = at + 1; next != held.end() && joins(*at, *next)) {
    at->end = next->end;
    held.erase(next);
  }
  if (at != held.begin() && joins(*(at - 1), *at)) {
    (at - 1)->end = at->end;
    held.erase(at);
  }
}

bool held_back_before(const AdvisoryLocks& list, const AdvisoryLock& lock, std::size_t before) {
  bool behind = false;
  for (std::size_t i = 0; i < before && !behind; ++i)
    behind = conflict(list.waiting[i], lock) && !same_wait(list.waiting[i], lock);
  return behind && std::none_of(list.held.begin(), list.held.end(), [&](const AdvisoryLock& h) {
           return same_owner(h, lock) || same_process(h, lock);
         });
}

}  // namespace

AdvisoryLock as_placeholder(AdvisoryLock lock, Placeholder kind) {
  lock.owner = static_cast<std::uint64_t>(kind);
  lock.pid = kPlaceholderPid;
  return lock;
}

bool is_placeholder(const AdvisoryLock& lock) {
  return lock.pid == kPlaceholderPid &&
         lock.owner >= static_cast<std::uint64_t>(Placeholder::kUntaken);
}

void add_placeholder(AdvisoryLocks& list, const AdvisoryLock& placeholder) {
  AdvisoryLocks rest{.held = {placeholder}};
  for (const AdvisoryLock& held : list.held) {
    const bool own = held.node == placeholder.node && held.epoch == placeholder.epoch;
    if (own || is_placeholder(held)) continue;
    while (const AdvisoryLock* hit = find_conflict(rest, held)) {
      AdvisoryLock part = *hit;
      part.start = std::max(part.start, held.start);
      part.end = std::min(part.end, held.end);
      part.exclusive = false;
      held.exclusive ? drop(rest, part) : take(rest, part);
    }
    if (rest.held.size() > kMaxPlaceholderParts) return;
  }
  if (list.held.size() + list.waiting.size() >= kMostAdvisoryLocks / 2) return;
  for (const AdvisoryLock& part : rest.held) insert(list.held, part);
}

void add_placeholders(AdvisoryLocks& list, const NodeName& node, Epoch epoch, Placeholder kind) {
  for (const bool flock : {false, true}) {
    const AdvisoryLock all{.node = node, .epoch = epoch, .flock = flock, .exclusive = true};
    add_placeholder(list, as_placeholder(all, kind));
  }
}

bool overlap(const AdvisoryLock& a, const AdvisoryLock& b) {
  return a.start <= b.end && b.start <= a.end;
}

bool same_owner(const AdvisoryLock& a, const AdvisoryLock& b) {
  return a.owner == b.owner && a.flock == b.flock && a.epoch == b.epoch && a.node == b.node;
}

bool conflict(const AdvisoryLock& a, const AdvisoryLock& b) {
  return a.flock == b.flock && (a.exclusive || b.exclusive) && overlap(a, b) && !same_owner(a, b) &&
         !meta::released_beside_own(a, b);
}

bool same_wait(const AdvisoryLock& a, const AdvisoryLock& b) {
  return a.serial == b.serial && a.serial != 0 && a.epoch == b.epoch && a.node == b.node;
}

const AdvisoryLock* find_conflict(const AdvisoryLocks& list, const AdvisoryLock& lock) {
  const AdvisoryLock* found = nullptr;
  for (const AdvisoryLock& h : list.held) {
    if (!conflict(h, lock)) continue;
    found = &h;
    if (h.owner != kReleasedOwner) break;
  }
  return found;
}

bool waits(const AdvisoryLocks& list, const AdvisoryLock& lock) {
  return std::any_of(list.waiting.begin(), list.waiting.end(),
                     [&](const AdvisoryLock& w) { return same_wait(w, lock); });
}

bool held_back(const AdvisoryLocks& list, const AdvisoryLock& lock) {
  const auto own = std::find_if(list.waiting.begin(), list.waiting.end(),
                                [&](const AdvisoryLock& w) { return same_wait(w, lock); });
  return held_back_before(list, lock, static_cast<std::size_t>(own - list.waiting.begin()));
}

bool holds(const AdvisoryLocks& list, const AdvisoryLock& lock) {
  std::uint64_t from = lock.start;
  for (const AdvisoryLock& h : list.held) {  // ascending by place within an owner
    if (!same_owner(h, lock) || h.end < from) continue;
    if (h.start > from || (lock.exclusive && !h.exclusive)) return false;
    if (h.end >= lock.end) return true;
    from = h.end + 1;
  }
  return false;
}

bool needs_room_to_drop(const AdvisoryLocks& list, const AdvisoryLock& lock) {
  if (list.held.size() + list.waiting.size() < kMostAdvisoryLocks) return false;
  return std::any_of(list.held.begin(), list.held.end(), [&](const AdvisoryLock& h) {
    return same_owner(h, lock) && h.start < lock.start && h.end > lock.end;
  });
}

bool drop(AdvisoryLocks& list, const AdvisoryLock& lock) {
  std::vector<AdvisoryLock> left;
  const auto cut = [&](const AdvisoryLock& h) {
    if (!same_owner(h, lock) || !overlap(h, lock)) return false;
    if (h.start < lock.start) {
      left.push_back(h);
      left.back().end = lock.start - 1;
    }
    if (h.end > lock.end) {
      left.push_back(h);
      left.back().start = lock.end + 1;
    }
    return true;
  };
  const bool any = std::erase_if(list.held, cut) > 0;
  for (const AdvisoryLock& part : left) insert(list.held, part);
  return any;
}

bool take(AdvisoryLocks& list, const AdvisoryLock& lock) {
  const bool weaker =
      !lock.exclusive && std::any_of(list.held.begin(), list.held.end(), [&](const auto& h) {
        return h.exclusive && same_owner(h, lock) && overlap(h, lock);
      });
  drop(list, lock);
  AdvisoryLock held = lock;
  held.serial = held.ticket = 0;
  insert(list.held, held);
  return weaker;
}

void stop_waiting(AdvisoryLocks& list, const AdvisoryLock& lock) {
  std::erase_if(list.waiting, [&](const AdvisoryLock& w) { return same_wait(w, lock); });
}

void grant(AdvisoryLocks& list) {
  for (bool again = true; again;) {
    again = false;
    for (std::size_t i = 0; i < list.waiting.size();) {
      const AdvisoryLock lock = list.waiting[i];
      if (find_conflict(list, lock) || held_back_before(list, lock, i)) {
        ++i;
        continue;
      }
      list.waiting.erase(list.waiting.begin() + static_cast<std::ptrdiff_t>(i));
      again = take(list, lock) || again;
    }
  }
}

bool drop_dead(AdvisoryLocks& list, const std::function<bool(const NodeName&, Epoch)>& is_current) {
  const auto dead = [&](const AdvisoryLock& l) {
    return is_placeholder(l) || !is_current(l.node, l.epoch);
  };
  return std::erase_if(list.held, dead) + std::erase_if(list.waiting, dead) > 0;
}

void keep_uncontested(AdvisoryLocks& list, const AdvisoryLocks& before,
                      const std::function<bool(const AdvisoryLock&)>& ended,
                      const std::optional<AdvisoryLock>& found_free) {
  const auto place_of = [&](const AdvisoryLock& l) {
    return std::ranges::lower_bound(list.held, l);
  };
  if (found_free) list.held.insert(place_of(*found_free), *found_free);
  for (const AdvisoryLock& lock : before.held) {
    if (list.held.size() + list.waiting.size() >= kMostAdvisoryLocks / 2) break;
    if (!is_placeholder(lock) && ended(lock) && !find_conflict(list, lock))
      list.held.insert(place_of(lock), lock);
  }
  for (const AdvisoryLock& lock : before.held)
    if (is_placeholder(lock) && ended(lock)) add_placeholder(list, lock);
  if (found_free) list.held.erase(place_of(*found_free));
}

Locked request_lock(AdvisoryLocks& list, const AdvisoryLock& lock) {
  // flock changes its mode by dropping the lock and asking again: others may come in between, and
  // what was held is gone even where the new one is refused.
  if (lock.flock) {
    const auto held = std::find_if(list.held.begin(), list.held.end(),
                                   [&](const AdvisoryLock& h) { return same_owner(h, lock); });
    if (held != list.held.end()) {
      if (held->exclusive == lock.exclusive) return Locked::kYes;
      list.held.erase(held);
      grant(list);
    }
  }
  if (waits(list, lock)) return Locked::kWaits;
  const bool blocked = find_conflict(list, lock);
  if (blocked && lock.serial == 0) return Locked::kRefused;
  if (list.held.size() + list.waiting.size() >= kMostAdvisoryLocks) return Locked::kNoRoom;
  if (blocked || (lock.serial != 0 && held_back(list, lock))) {
    if (list.waiting.size() >= kMostAdvisoryWaits) return Locked::kNoRoom;
    list.waiting.push_back(lock);
    return Locked::kWaits;
  }
  if (take(list, lock)) grant(list);
  return Locked::kYes;
}

}  // namespace etcfs::fs
