// mkfs's part in etcd: what stands under a name, whether it lives, taking it away, and creating it
// in one transaction that is guarded by absence.
//
// epoch/ keys outlive their filesystem and only grow, raised once more when the old one is removed:
// a paused node of the old filesystem must not find its epoch again in the new one.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "base/result.h"
#include "ctl/session.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::ctl {

// Does anything but epoch/ keys stand under the prefix? Blocks.
Result<bool> name_taken(meta::Kv& kv, const meta::Keys& keys, Time deadline);

// An endpoint at which any host on the network can write the filesystem's keys; empty if there is
// none. Blocks the thread.
std::string find_open_endpoint(const Context& context);

struct Liveness {
  std::vector<NodeName> alive;  // their beats moved within the TTL
  // Dead, and nobody knows whether what they have sent to the device has arrived.
  std::vector<NodeName> may_write;
  Revision beats;  // no beat that is not in `alive` has moved up to here
};
// Calls `moved` time and again until it says so, or has not for a TTL in which etcd answered: while
// it did not, nobody could be heard. True: it has moved. Blocks.
Result<bool> listen(Nanos ttl, const std::function<Result<bool>()>& moved);
// Watches the beats for a TTL, or until one has moved. Blocks.
Result<Liveness> look_for_life(meta::Kv& kv, const meta::Keys& keys, Nanos ttl, Time deadline);

// Raises every epoch, provided that no beat has come after `beats` (kBusy otherwise: somebody
// lives): what the nodes were writing is over. Can be repeated. Blocks.
Result<void> end_epochs(meta::Kv& kv, const meta::Keys& keys, Revision beats, Nanos call_timeout);

// Removes everything but epoch/ keys, which are raised. First, and atomically: super goes and every
// epoch is raised, provided that no beat has come after `beats` (kBusy otherwise: somebody lives).
// Then the rest, in pieces. Can be repeated. Blocks.
Result<void> remove_filesystem(meta::Kv& kv, const meta::Keys& keys, Revision beats,
                               Nanos call_timeout);

// super, the root directory and counter/family. kExists: the name was taken meanwhile. An unknown
// outcome is resolved by looking for our uuid. Blocks.
Result<void> create_filesystem(meta::Kv& kv, const meta::Keys& keys, const meta::Super& super,
                               Nanos call_timeout);

}  // namespace etcfs::ctl
