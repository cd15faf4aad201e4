// What a volume's schedule asks for (docs/retention.md). Hours are counted from 1970.
#pragma once

#include <cstdint>
#include <map>
#include <string>
#include <vector>

#include "meta/schema/control.h"

namespace etcfs::volume {

// The numbers of snapshots descend with time, which a wrong clock does not change. Replication
// carries snapshots in any order, so only the time tells the age of those.
bool is_older(const meta::SnapshotInfo& snapshot, const meta::SnapshotInfo& other);
void sort_oldest_first(std::vector<meta::SnapshotInfo>& snapshots);

struct ScheduledSnapshot {
  std::uint64_t hour = 0;
  bool carried = false;
};
// Those that a schedule has made. The number 0 stands for one that it is about to make.
using ScheduledSnapshots = std::map<SnapshotId, ScheduledSnapshot>;
void add_if_scheduled(ScheduledSnapshots& snapshots, SnapshotId id, const meta::Snapshot& record);

// Whether a period that contains `hour` has a count, and no snapshot yet.
bool is_snapshot_due(meta::Schedule schedule, const ScheduledSnapshots& snapshots,
                     std::uint64_t hour);

// Those that no count keeps, oldest first. A schedule that is off keeps all.
std::vector<SnapshotId> expired_snapshots(meta::Schedule schedule,
                                          const ScheduledSnapshots& snapshots);

std::string scheduled_name(std::uint64_t hour);  // auto-20261130T20Z

// Applies the counts of a kSetSchedule request. The counts that it omits return after `--off`, so
// that resuming with one of them does not remove the snapshots of the others.
void change_schedule(meta::Volume& volume, const meta::ControlRequest& request);

}  // namespace etcfs::volume
