#include "volume/replicas.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/figures.h"
#include "meta/schema/usage.h"

namespace etcfs::volume {
namespace {

// A copy may have thousands of carried snapshots that are newer. This reads none of them.
Result<FoundSnapshot> newest_marked(const Catalog& catalog, VolumeId lineage, std::uint64_t link,
                                    bool only_received, Revision at) {
  ETCFS_TRY(auto ids,
            catalog.live_snapshots(lineage, kReplicaPrefix, at, Catalog::NameMatch::kPrefix));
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

Result<std::uint64_t> promotion_bytes(const Catalog& catalog) {
  ETCFS_TRY(const auto volumes, catalog.volumes());
  std::uint64_t bytes = 0;
  for (const auto& [id, record] : volumes) {
    if (record.replaced) continue;
    ETCFS_TRY(const FoundSnapshot shown, shown_snapshot(catalog, id, record));
    if (shown) bytes += meta::etcd_bytes_of_clone(shown->record);
  }
  return bytes;
}

Result<void> check_receive_limit(const meta::Volume& volume, std::uint64_t blocks) {
  const meta::CopySettings& copy = volume.copy;
  if (volume.replica.copy_of == 0 || copy.max_blocks == 0 || blocks <= copy.max_blocks) return {};
  return invalid(
      fmt::format("the files take {}, which exceeds the replica's limit of {}; see "
                  "etcfsctl volume set --receive-limit",
                  human_bytes(blocks << kBlockShift), human_bytes(copy.max_blocks << kBlockShift)));
}

// Release 0.3 stored no number, so such a copy keeps as many as it has.
std::uint32_t sender_keep(const meta::CopySettings& copy, std::optional<std::uint32_t> asked,
                          std::size_t received) {
  if (asked || copy.keep != 0) return asked.value_or(copy.keep);
  return static_cast<std::uint32_t>(
      std::clamp<std::size_t>(received, meta::kDefaultKeep, meta::kMaxKeep));
}

}  // namespace etcfs::volume
