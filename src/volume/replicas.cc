#include "volume/replicas.h"

#include <algorithm>

namespace etcfs::volume {
namespace {

Result<FoundSnapshot> newest_marked(const Catalog& catalog, VolumeId lineage, std::uint64_t link,
                                    bool only_received, Revision at) {
  ETCFS_TRY(std::vector<SnapshotId> ids, catalog.live_snapshots(lineage, {}, at));
  std::ranges::sort(ids);  // the numbers descend with time
  for (const SnapshotId id : ids) {
    ETCFS_TRY(auto stored, catalog.snapshot(id, at));
    const meta::Snapshot& record = stored.record;
    if (record.replica && record.replica->link == link && (!only_received || record.is_received()))
      return FoundSnapshot({id, std::move(stored.record)});
  }
  return FoundSnapshot();
}

}  // namespace

Result<FoundSnapshot> newest_of_link(const Catalog& catalog, VolumeId lineage, std::uint64_t link,
                                     Revision at) {
  return newest_marked(catalog, lineage, link, false, at);
}

Result<FoundSnapshot> shown_snapshot(const Catalog& catalog, VolumeId id, const meta::Volume& copy,
                                     Revision at) {
  if (copy.replica.copy_of == 0) return FoundSnapshot();
  for (;;) {
    ETCFS_TRY(const Revision now, at == Revision{} ? catalog.revision() : Result<Revision>(at));
    auto found = newest_marked(catalog, copy.lineage_of(id), copy.replica.copy_of, true, now);
    if (found || found.error() != Reason::kCompacted || now == at) return found;
  }
}

}  // namespace etcfs::volume
