// The records of a fence, as FenceService and `etcfsctl fenced` change them.
#pragma once

#include <cstddef>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::cluster {

struct StoredArena {
  std::string key;
  Revision mod_revision;
  meta::Arena arena;
};

// Reads the arenas that epochs [first, last] of the node own. Blocks.
Result<std::vector<StoredArena>> owned_arenas(meta::Kv& kv, const meta::Keys& keys,
                                              const NodeName& node, Epoch first, Epoch last,
                                              Time deadline);

// Gives the arenas that epochs [first, last] of the node still own to everybody, each by a compare
// on its record; only once the device writes of all of them have ended. Returns how many this
// call is known to have freed; other processes may free the rest. Blocks.
Result<std::size_t> free_arenas(meta::Kv& kv, const meta::Keys& keys, const NodeName& node,
                                Epoch first, Epoch last, Time deadline);

}  // namespace etcfs::cluster
