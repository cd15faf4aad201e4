// How an offline repair keeps nodes out (docs/architecture/fsck.md).
#pragma once

#include <cstdint>
#include <string>

#include "meta/schema/keys.h"

namespace etcfs::meta {

// Set in Super::incompatible_features from the start of a repair to its end. No node of any release
// supports the bit, so none mounts.
inline constexpr std::uint64_t kRepairInProgress = std::uint64_t{1} << 62;

// Names the process that is repairing, and guards its transactions.
inline std::string repair_key(const Keys& keys) { return keys.prefix() + "repair"; }

}  // namespace etcfs::meta
