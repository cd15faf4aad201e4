// Replaces the keys of full map chunks by their arena's list (meta/schema/free_map.h), in the
// arenas that have no owner. An owner does the same for its own.
#pragma once

#include "base/result.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::block {

// Nodes may be mounted. No transaction changes which blocks a map shows as used, so an interrupted
// call can be repeated. Does nothing without the feature. `timeout` is for each request. Blocks.
Result<void> compact_maps(meta::Kv& kv, const meta::Keys& keys, Nanos timeout);

}  // namespace etcfs::block
