// ArenaFollower obtains, in the background, the arenas of files that this node overwrites in place.
// After a remount, a failover or a migration they belong to another node or to none, and an
// overwrite there would go to new blocks, which fragments the file. So it waits a limited time.
//
// Two nodes can want the same arena. The delay between a node's attempts then doubles, and the
// overwrites of the node that lacks the arena do not wait, and move its busy blocks elsewhere.
#pragma once

#include <map>
#include <set>
#include <span>

#include "block/space/space_requester.h"

namespace etcfs::block {

class ArenaFollower {
 public:
  ArenaFollower(const SpaceSession& session, const Geometry& geometry, RequestQueue& queue,
                ArenaOwnership& ownership, SpaceRequester& requester)
      : session_(session),
        geometry_(geometry),
        queue_(queue),
        ownership_(ownership),
        requester_(requester) {}

  void want(std::span<const DeviceRange> ranges, Space::Want how);  // see Space
  void run();                                                       // until the session ends
  void session_stopped() { changed_.notify_all(); }

 private:
  struct Backoff {
    Time until{};
    Nanos delay{};
  };

  void claim_batch();
  void request_one();

  const SpaceSession& session_;
  const Geometry& geometry_;
  RequestQueue& queue_;
  ArenaOwnership& ownership_;
  SpaceRequester& requester_;
  std::map<ArenaNo, Backoff> backoff_;
  std::set<ArenaNo> to_claim_, to_request_;
  std::map<ArenaNo, Space::Want> under_way_;
  Time no_wait_until_{};
  rt::Condition changed_;
};

}  // namespace etcfs::block
