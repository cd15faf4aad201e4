#include "fs/advisory/lock_op.h"

#include <algorithm>
#include <iterator>

namespace etcfs::fs {
namespace {

// Whether the owner has an entry of the other mode in the range.
bool has_other_mode(const std::vector<AdvisoryLock>& entries, const AdvisoryLock& lock) {
  return std::ranges::any_of(entries, [&](const AdvisoryLock& entry) {
    return same_owner(entry, lock) && overlap(entry, lock) && entry.exclusive != lock.exclusive;
  });
}

auto belongs_to(const peer::PeerId& node) {
  return [&node](const AdvisoryLock& l) { return l.epoch == node.epoch && l.node == node.node; };
}

}  // namespace

LockOutcome apply(AdvisoryLocks& list, const LockOp& op) {
  const AdvisoryLock& lock = op.lock;
  switch (op.kind) {
    case LockOp::Kind::kLock:
      if (const Locked result = request_lock(list, lock); result != Locked::kRefused)
        return {result};
      return {Locked::kRefused, *find_conflict(list, lock)};
    case LockOp::Kind::kUnlock:
      if (needs_room_to_drop(list, lock)) return {Locked::kNoRoom};
      if (drop(list, lock)) grant(list);
      break;
    case LockOp::Kind::kCancel:
      // What the owner has now, this wait has got: else it would not have waited.
      if (!waits(list, lock)) return {holds(list, lock) ? Locked::kYes : Locked::kRefused};
      stop_waiting(list, lock);
      grant(list);
      return {Locked::kRefused};
    case LockOp::Kind::kOvertake:
      if (!waits(list, lock)) break;
      if (find_conflict(list, lock)) return {Locked::kWaits};
      stop_waiting(list, lock);
      if (take(list, lock)) grant(list);
      break;
    case LockOp::Kind::kTest:
      if (const AdvisoryLock* held = find_conflict(list, lock)) return {Locked::kRefused, *held};
      return {.found_free = lock};
    case LockOp::Kind::kRefresh:
      break;
  }
  return {Locked::kYes};
}

std::optional<LockOp> release_in(const AdvisoryLocks& list, const LockOp& op) {
  if (op.kind == LockOp::Kind::kUnlock) return op;
  if (op.kind != LockOp::Kind::kLock || !has_other_mode(list.held, op.lock)) return std::nullopt;
  if (op.lock.flock) return LockOp{LockOp::Kind::kUnlock, op.lock};
  return op.lock.exclusive ? std::nullopt : std::optional(op);
}

bool mixes_modes(const AdvisoryLocks& list, const LockOp& op) {
  const AdvisoryLock& lock = op.lock;
  if (op.kind != LockOp::Kind::kLock) return false;
  if (has_other_mode(list.waiting, lock)) return true;
  return !lock.flock && !lock.exclusive && has_other_mode(list.held, lock) && !holds(list, lock);
}

bool has_mixed_waits(const AdvisoryLocks& list) {
  return std::ranges::any_of(list.waiting, [&](const AdvisoryLock& wait) {
    return !wait.exclusive &&
           (has_other_mode(list.held, wait) || has_other_mode(list.waiting, wait));
  });
}

AdvisoryLocks entries_of(const AdvisoryLocks& list, const peer::PeerId& node) {
  AdvisoryLocks out;
  std::ranges::copy_if(list.held, std::back_inserter(out.held), belongs_to(node));
  std::ranges::copy_if(list.waiting, std::back_inserter(out.waiting), belongs_to(node));
  return out;
}

void replace_entries(AdvisoryLocks& list, const peer::PeerId& node, const AdvisoryLocks& entries) {
  std::erase_if(list.held, belongs_to(node));
  std::erase_if(list.waiting, belongs_to(node));
  list.held.insert(list.held.end(), entries.held.begin(), entries.held.end());
  list.waiting.insert(list.waiting.end(), entries.waiting.begin(), entries.waiting.end());
  std::ranges::sort(list.held);
  std::ranges::stable_sort(list.waiting, {}, &AdvisoryLock::ticket);
}

AdvisoryLocks complete_list(AdvisoryLocks stored, const std::vector<peer::PeerId>& ended) {
  AdvisoryLocks list{.held = std::move(stored.held), .waiting = std::move(stored.waiting)};
  for (AdvisoryLock& wait : list.waiting) wait.ticket = 0;
  grant(list);
  const Placeholder kind = stored.released_in_doubt ? Placeholder::kUntaken : Placeholder::kUnused;
  for (const peer::PeerId& member : ended) add_placeholders(list, member.node, member.epoch, kind);
  return list;
}

}  // namespace etcfs::fs
