#include "replica/snapshot_source.h"

#include "base/text.h"
#include "volume/stored_manifest.h"

namespace etcfs::replica {

Result<SnapshotRef> SnapshotSource::open(const meta::SnapshotInfo& info) const {
  auto manifest = volume::open_for_scan(catalog(), device_, info.id, info.record);
  ETCFS_CHECK(check_not_removed({&info}));
  if (!manifest && manifest.error() == Reason::kCorrupt)
    return Err(Reason::kCorrupt, "the manifest of snapshot " + in_quotes(info.record.name) +
                                     " is damaged; run etcfsctl fsck");
  if (!manifest) return manifest.failure();
  return std::make_shared<const OpenSnapshot>(OpenSnapshot{info, std::move(*manifest)});
}

Result<void> SnapshotSource::check_not_removed(
    std::initializer_list<const meta::SnapshotInfo*> snapshots) const {
  for (const meta::SnapshotInfo* snapshot : snapshots) {
    if (!snapshot) continue;
    const auto stored = catalog().snapshot(snapshot->id);
    if (!stored && stored.error() != Reason::kNotFound) return stored.error();
    if (!stored || stored->record.removed)
      return Err(Reason::kNotFound, "snapshot " + in_quotes(snapshot->record.name) +
                                        " was removed while it was being read");
  }
  return {};
}

}  // namespace etcfs::replica
