// The damage workload: the disk flips bits, loses writes and misdirects them, while nodes write,
// truncate, move, snapshot and clone files, and crash.
//
// A read returns the right bytes, or EIO if a fault has hit that block or its sum block. A write of
// whole blocks always works. At the end, the scrubber names exactly the files that cannot be read.
#pragma once

#include "sim/scenarios/cluster.h"

namespace etcfs::sim {

ScenarioReport run_damage(std::uint64_t seed, bool verbose);

}  // namespace etcfs::sim
