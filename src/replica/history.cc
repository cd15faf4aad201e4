#include "replica/history.h"

#include <fmt/format.h>

#include <algorithm>
#include <set>

#include "base/text.h"
#include "volume/replicas.h"
#include "volume/schedule_rules.h"

namespace etcfs::replica {
namespace {

constexpr std::size_t kMaxNamedRefusals = 20;

}  // namespace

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
    if (snapshot.record.carried) volume::add_if_scheduled(scheduled, snapshot.id, snapshot.record);
  const auto oldest_first = volume::expired_snapshots(schedule, scheduled);
  const std::set ids(oldest_first.begin(), oldest_first.end());
  const auto at_source = of_source.names();
  Snapshots expired;
  for (const meta::SnapshotInfo& snapshot : of_copy)
    if (ids.contains(snapshot.id) && snapshot.record.holds.empty() &&
        !at_source.contains(snapshot.record.name))
      expired.push_back(snapshot);
  return expired;
}

meta::replication::Names missing_snapshots(const Snapshots& of_copy,
                                           const meta::replication::Names& of_source,
                                           const meta::Volume& copy,
                                           std::vector<std::string>& warnings) {
  std::map<std::string_view, const meta::Snapshot*> present;
  for (const meta::SnapshotInfo& snapshot : of_copy)
    present[snapshot.record.name] = &snapshot.record;
  meta::replication::Names missing;
  std::size_t refused = 0;
  const auto refuse = [&](const std::string& name, std::string_view reason) {
    if (++refused <= kMaxNamedRefusals)
      warnings.push_back(
          fmt::format("the replica lacks the snapshot {}: {}", in_quotes(name), reason));
  };
  for (const auto& entry : of_source.entries) {
    if (const auto found = present.find(entry.name); found != present.end()) {
      if (found->second->created != entry.created)
        refuse(entry.name, "it has another one of that name; remove that to get this one");
    } else if (const auto fits = volume::check_receive_limit(copy, entry.used_blocks); !fits) {
      refuse(entry.name, fits.message());
    } else {
      missing.entries.push_back(entry);
    }
  }
  if (refused > kMaxNamedRefusals)
    warnings.push_back(fmt::format("the replica lacks {} more", refused - kMaxNamedRefusals));
  return missing;
}

}  // namespace etcfs::replica
