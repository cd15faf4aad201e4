// Decides which of a volume's own snapshots `volume replicate --snapshots` carries to its copy, and
// when the copy gives them up.
#pragma once

#include "meta/schema/replication.h"
#include "replica/site.h"

namespace etcfs::replica {

// Those that replication has not made, newest first. Blocks.
Result<Snapshots> own_snapshots(Site& site);

// One frame holds the names of so many.
inline constexpr std::size_t kMaxCarriedSnapshots = 3500;

// The scheduled snapshots that transfers have carried, and that neither the source nor the copy's
// schedule keeps any more.
Snapshots expired_carried(const Snapshots& of_copy, const meta::replication::Names& of_source,
                          meta::Schedule schedule);

// The source's snapshots that the copy lacks and accepts. Adds a warning for each one that it
// cannot take.
meta::replication::Names missing_snapshots(const Snapshots& of_copy,
                                           const meta::replication::Names& of_source,
                                           const meta::Volume& copy,
                                           std::vector<std::string>& warnings);

}  // namespace etcfs::replica
