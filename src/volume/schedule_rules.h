// What a volume's schedule asks for (docs/retention.md). Hours are counted from 1970.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "meta/schema/control.h"

namespace etcfs::volume {

// The hour of each snapshot that the schedule has made. The numbers descend with time, which a
// wrong clock does not change.
using ScheduledSnapshots = std::map<SnapshotId, std::uint64_t>;

// Whether a period that contains `hour` has a count, and no snapshot yet.
bool is_snapshot_due(meta::Schedule schedule, const ScheduledSnapshots& snapshots,
                     std::uint64_t hour);

// Those that no count keeps, oldest first. A schedule that is off keeps all. Replication carries
// snapshots in any order, so with `any_carried` their hours tell their age.
std::vector<SnapshotId> expired_snapshots(meta::Schedule schedule,
                                          const ScheduledSnapshots& snapshots,
                                          bool any_carried = false);

std::string scheduled_name(std::uint64_t hour);  // auto-20261130T20Z

// Applies the counts of a kSetSchedule request. The counts that it omits return after `--off`, so
// that resuming with one of them does not remove the snapshots of the others.
void change_schedule(meta::Volume& volume, const meta::ControlRequest& request);

}  // namespace etcfs::volume
