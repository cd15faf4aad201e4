// Checks of the records without which a node cannot start. All block.
#pragma once

#include <functional>
#include <string>

#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

using RangeReader = std::function<Result<meta::RangeReply>(const meta::RangeOp&)>;

struct StoredCounter {
  Family next;
  Revision modified;
};
// kCorrupt: it is missing, does not decode, or would hand out the numbers of existing inodes.
Result<StoredCounter> read_family_counter(const RangeReader& read, const meta::Keys& keys);

// The first such key of the filesystem or of this node that is missing or damaged; empty if there
// is none. kNotFound: there is no such filesystem.
Result<std::string> find_damaged_vital_key(const RangeReader& read, const meta::Keys& keys,
                                           const NodeName& node);

}  // namespace etcfs::fs
