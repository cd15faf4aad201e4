#include "fs/mount/mount_status.h"

#include <algorithm>

#include "base/metrics.h"
#include "base/path_walk.h"
#include "base/text.h"
#include "fs/file/attributes.h"
#include "fs/permissions/permissions.h"
#include "meta/schema/usage.h"
#include "meta/schema/xattrs.h"

namespace etcfs::fs {
namespace {

// Directories have no index by inode number, so `budget` limits the entries that are examined.
const std::string* cached_name(const FamilyState& directory, Ino ino, int& budget) {
  for (const auto& [name, entry] : directory.names.entries()) {
    if (--budget < 0) break;
    if (entry.ino == ino) return &name;
  }
  return nullptr;
}

}  // namespace

Result<StatFs> MountStatus::statfs() {
  rt::assert_in_fiber();
  d_.kernel.await_forget();
  const bool connected = d_.lease.serving();
  if (connected) d_.inode_counter.refresh(estimated_inodes());
  ETCFS_TRY(auto totals, connected ? d_.space.totals() : d_.space.cached_totals());
  if (connected) d_.inode_counter.wait();
  return usage_of(totals);
}

MountSummary MountStatus::summary() const {
  const auto totals = d_.space.cached_totals();
  const std::string* acl = meta::find_xattr(d_.cache.root()->rec(), kAccessAcl);
  return {totals ? usage_of(*totals) : StatFs{}, attributes_of(*d_.cache.root(), d_.io),
          acl ? *acl : ""};
}

void MountStatus::publish_metrics() const {
  using metrics::Gauge;
  metrics::set(Gauge::kSuspended, !d_.lease.serving());
  metrics::set(Gauge::kDirtyBytes, d_.io.dirty_bytes());
  metrics::set(Gauge::kCachedInodes, d_.cache.inode_count());
  metrics::set(Gauge::kDiscardedFiles, d_.discarded.size());
  if (const auto space = d_.space.cached_totals()) {
    metrics::set(Gauge::kSizeBytes, space->total_blocks << kBlockShift);
    metrics::set(Gauge::kFreeBytes, space->free_blocks << kBlockShift);
    metrics::set(Gauge::kRetainedBytes, space->retained_blocks << kBlockShift);
  }
}

std::string MountStatus::cached_path(Ino ino) const {
  constexpr std::size_t kMaxBytes = 1024;
  int budget = 10'000;
  std::size_t bytes = 0;
  const auto link_of = [&](Ino at) -> std::optional<NameLink> {
    const std::optional<Ino> above = d_.kernel.known_parent(at);
    const FamilyState* parent = above ? d_.cache.find_family(above->family()) : nullptr;
    const std::string* name = parent ? cached_name(*parent, at, budget) : nullptr;
    if (!name || bytes > kMaxBytes) return std::nullopt;
    bytes += name->size() + 1;
    return NameLink{*above, *name};
  };
  return walk_to_root(ino, link_of).text();
}

std::map<Ino, EndedEpoch::Place> MountStatus::places_of(const std::vector<Ino>& sorted) const {
  constexpr std::size_t kMaxSearches = 1000;
  std::map<Ino, EndedEpoch::Place> places;
  if (sorted.empty()) return places;
  std::size_t searches = 0;
  const auto path_of = [&](Ino ino) {
    return ++searches <= kMaxSearches ? cached_path(ino) : unknown_path(ino);
  };
  for (const auto& [family, state] : d_.cache.families()) {
    const Ino directory(family, 0);
    std::optional<std::string> prefix;
    for (const auto& [name, entry] : state->names.entries()) {
      if (!std::ranges::binary_search(sorted, entry.ino)) continue;
      if (!prefix) prefix = directory == kRootIno ? "" : path_of(directory);
      places[entry.ino] = {directory, *prefix + '/' + name};
    }
  }
  for (const Ino ino : sorted) {
    if (places.contains(ino)) continue;
    const Ino parent = d_.kernel.known_parent(ino).value_or(Ino{});
    places[ino] = {parent != Ino{} ? parent : Ino(ino.family(), 0), path_of(ino)};
  }
  return places;
}

std::uint64_t MountStatus::estimated_inodes() const {
  return d_.etcd ? d_.etcd->used_bytes() / meta::kEtcdBytesPerInode : 0;
}

StatFs MountStatus::usage_of(const block::SpaceTotals& totals) const {
  StatFs s;
  s.blocks = totals.total_blocks;
  s.free_blocks = totals.free_blocks;
  s.available_blocks = totals.available_blocks;
  s.free_files = d_.etcd ? d_.etcd->available_bytes() / meta::kEtcdBytesPerInode : 0;
  s.files = d_.inode_counter.last().value_or(estimated_inodes()) + s.free_files;
  return s;
}

}  // namespace etcfs::fs
