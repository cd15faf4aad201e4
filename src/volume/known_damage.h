// What the scrubber's findings mean for the retention of a volume's snapshots.
#pragma once

#include "volume/catalog.h"

namespace etcfs::volume {

// The time at which the scrubber last found a damaged file in the volume, in seconds since 1970, or
// 0. A snapshot from before then may have the last readable version of that file. Blocks.
Result<std::int64_t> last_damage_time(const Catalog& catalog, VolumeId id);

}  // namespace etcfs::volume
