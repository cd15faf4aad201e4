// The rules of advisory locks, on the list of one file: pure functions. The list is the same thing
// in memory and in etcd (plock/<ino>): what is held, and who waits, in order of arrival.
//
// POSIX rules: an owner's own locks never conflict; a new one replaces what it overlaps; unlocking
// may split; neighbours of one mode are one lock. fcntl, OFD (both "POSIX" here, with different
// owners) and flock (always the whole file) do not see each other's locks, as on a local filesystem
// of Linux: POSIX and OFD conflict with each other, flock with neither.
#pragma once

#include <functional>
#include <optional>

#include "meta/schema/records.h"
#include "meta/schema/released_locks.h"

namespace etcfs::fs {

using meta::AdvisoryLock;
using meta::AdvisoryLocks;
using meta::kReleasedOwner;

inline constexpr std::size_t kMostAdvisoryLocks = 4000;  // of a file, held and waited for
// Each of them looks at all, time and again.
inline constexpr std::size_t kMostAdvisoryWaits = 1000;

// Placeholders stand for whatever an ended epoch may have held in its memory or a lost master's.
// They exclude nobody, and shrink by each lock that is granted. Like its own entries, they prove to
// the epoch's node that it may take a lock again. The value is the entry's owner.
enum class Placeholder : std::uint64_t {
  kUnused = UINT64_MAX,       // no other node has held the range since the epoch ended
  kUntaken = UINT64_MAX - 1,  // no other node has acquired it since then
};
AdvisoryLock as_placeholder(AdvisoryLock lock, Placeholder kind);
bool is_placeholder(const AdvisoryLock& lock);
// Adds the parts of `placeholder` that no other epoch's lock conflicts with, if there is room.
void add_placeholder(AdvisoryLocks& list, const AdvisoryLock& placeholder);
// The same for the whole file, and both kinds of lock.
void add_placeholders(AdvisoryLocks& list, const NodeName& node, Epoch epoch, Placeholder kind);

bool overlap(const AdvisoryLock& a, const AdvisoryLock& b);
bool same_owner(const AdvisoryLock& a, const AdvisoryLock& b);
bool conflict(const AdvisoryLock& a, const AdvisoryLock& b);
// The same wait of the same node.
bool same_wait(const AdvisoryLock& a, const AdvisoryLock& b);

// The first held lock in the way of `lock`; one of kReleasedOwner only if no other is. Null: none.
const AdvisoryLock* find_conflict(const AdvisoryLocks& list, const AdvisoryLock& lock);
bool waits(const AdvisoryLocks& list, const AdvisoryLock& lock);
// True: somebody who conflicts was there first. Who came first does not matter to a process that
// has a lock on this file already: the older one may be waiting for that.
bool held_back(const AdvisoryLocks& list, const AdvisoryLock& lock);
// The owner has all of it, in this mode or (shared) a stronger one.
bool holds(const AdvisoryLocks& list, const AdvisoryLock& lock);

// Gives it; the caller has seen that nothing conflicts. True: others may have become free.
bool take(AdvisoryLocks& list, const AdvisoryLock& lock);
// A lock would fall into two, and the list is full.
bool needs_room_to_drop(const AdvisoryLocks& list, const AdvisoryLock& lock);
// Takes from its owner what lies in its range. True: there was something.
bool drop(AdvisoryLocks& list, const AdvisoryLock& lock);
void stop_waiting(AdvisoryLocks& list, const AdvisoryLock& lock);
// Gives locks to those who wait, in order, as far as they are free.
void grant(AdvisoryLocks& list);
// Removes placeholders and what is of epochs that are over. True: there was something.
bool drop_dead(AdvisoryLocks& list, const std::function<bool(const NodeName&, Epoch)>& is_current);
// Puts the `ended` locks of `before` back into `list` unless a held lock conflicts with them. They
// exclude nobody, but prove to their node that it may take them again. A lock that a test has
// `found_free` counts as held: QEMU excludes others with shared locks and such tests alone.
void keep_uncontested(AdvisoryLocks& list, const AdvisoryLocks& before,
                      const std::function<bool(const AdvisoryLock&)>& ended,
                      const std::optional<AdvisoryLock>& found_free = {});

// What came of a request.
enum class Locked { kYes, kWaits, kRefused, kNoRoom };
// A request that waits (serial not 0) or does not. To ask again after it has taken effect changes
// nothing.
Locked request_lock(AdvisoryLocks& list, const AdvisoryLock& lock);

}  // namespace etcfs::fs
