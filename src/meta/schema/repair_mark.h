// How an offline repair (docs/architecture/fsck.md) and a restore keep nodes and each other out.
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
// The same for a restore (docs/format/backup.md).
inline std::string restore_key(const Keys& keys) { return keys.prefix() + "restore"; }

}  // namespace etcfs::meta
