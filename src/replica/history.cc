#include "replica/history.h"

#include <algorithm>

#include "volume/schedule_rules.h"

namespace etcfs::replica {

Result<Snapshots> own_snapshots(Site& site) {
  ETCFS_TRY(meta::ControlReply reply,
            site.call({.operation = meta::ControlOperation::kListSnapshots,
                       .volume = site.lineage(),
                       .live_only = true}));
  std::erase_if(reply.snapshots, [&site](const meta::SnapshotInfo& snapshot) {
    const meta::Snapshot& record = snapshot.record;
    return record.replica || record.removed || snapshot.temporary ||
           record.volume != site.lineage();
  });
  std::ranges::sort(reply.snapshots, [](const auto& a, const auto& b) {
    return std::tie(b.record.created, a.id) < std::tie(a.record.created, b.id);
  });
  return std::move(reply.snapshots);
}

Snapshots expired_carried(const Snapshots& of_copy, const meta::replication::Names& of_source,
                          meta::Schedule schedule) {
  volume::ScheduledSnapshots scheduled;
  for (const meta::SnapshotInfo& snapshot : of_copy)
    if (snapshot.record.is_carried_from_schedule())
      scheduled[snapshot.id] = snapshot.record.scheduled_hour;
  const auto ids = volume::expired_snapshots(schedule, scheduled, /*any_carried=*/true);
  Snapshots expired;
  for (const meta::SnapshotInfo& snapshot : of_copy)
    if (std::ranges::count(ids, snapshot.id) > 0 && snapshot.record.holds.empty() &&
        std::ranges::count(of_source.names, snapshot.record.name) == 0)
      expired.push_back(snapshot);
  return expired;
}

}  // namespace etcfs::replica
