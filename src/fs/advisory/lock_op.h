// LockOp: one request on a lock list, as data, so that a master can apply it for another node. Also
// the pure functions that take a list apart by node and put it together again.
#pragma once

#include <cstdint>
#include <optional>
#include <vector>

#include "fs/advisory/lock_list.h"
#include "peer/channel.h"

namespace etcfs::fs {

// A wait that only older waits hold back goes on after so long: those may be waiting for it.
inline constexpr Nanos kCourtesy = 200ms;

struct LockOp {
  // The numbers are part of the wire format.
  enum class Kind : std::uint32_t {
    kLock = 0,
    kUnlock = 1,
    kCancel = 2,    // ends a wait; kYes if it was granted first
    kOvertake = 3,  // grants a wait unless a held lock conflicts with it
    kTest = 4,
    kRefresh = 5,  // changes nothing
  };
  Kind kind = Kind::kRefresh;
  AdvisoryLock lock;
};

struct LockOutcome {
  Locked result = Locked::kYes;
  std::optional<AdvisoryLock> conflict;    // of a refused kLock or kTest
  std::optional<AdvisoryLock> found_free;  // what a kTest without a conflict has asked for
};

// To apply an operation again after it has taken effect changes nothing.
LockOutcome apply(AdvisoryLocks& list, const LockOp& op);

// The part of `op` that gives something up: a kUnlock, or a kLock that only downgrades. It happens
// whatever the result is. `list` needs only the owner's entries, here and in mixes_modes().
std::optional<LockOp> release_in(const AdvisoryLocks& list, const LockOp& op);
// True if the result of `op`, or a later grant, would decide whether its owner keeps an exclusive
// lock. A node that misses such a reply cannot tell what it holds, so no master serves it.
bool mixes_modes(const AdvisoryLocks& list, const LockOp& op);
bool has_mixed_waits(const AdvisoryLocks& list);

AdvisoryLocks entries_of(const AdvisoryLocks& list, const peer::PeerId& node);
// Replaces the node's entries, and orders the waits by ticket.
void replace_entries(AdvisoryLocks& list, const peer::PeerId& node, const AdvisoryLocks& entries);
// The list of a key in which all live members of its tenure have stored their entries. The `ended`
// members have not, and get placeholders.
AdvisoryLocks complete_list(AdvisoryLocks stored, const std::vector<peer::PeerId>& ended);

}  // namespace etcfs::fs
