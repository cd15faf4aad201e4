#include "fs/store/store_limits.h"

#include "base/log.h"
#include "meta/budget/budget.h"

namespace etcfs::fs {

bool StoreLimits::full_of_records() const {
  return d_.etcd && d_.etcd->budget().size().full_of_records();
}

double StoreLimits::etcd_fill() const { return d_.etcd ? d_.etcd->budget().live_fill() : 0; }

std::uint64_t StoreLimits::writeback_bytes() const {
  return d_.etcd ? d_.etcd->budget().share_bytes(meta::Work::kOverwrite) : UINT64_MAX;
}

bool StoreLimits::paces_deletion() const {
  return d_.etcd && !d_.etcd->budget().admits(meta::Work::kDeletion);
}

bool StoreLimits::stops_deletion() const {
  return d_.etcd && d_.etcd->budget().share_bytes(meta::Work::kDeletion) == 0;
}

Result<void> StoreLimits::pace(meta::Work work) const {
  if (!d_.etcd) return d_.reader.may_wait();
  meta::Budget& budget = d_.etcd->budget();
  for (const Time since = rt::now();; budget.wait_for_change(since)) {
    ETCFS_CHECK(d_.reader.may_wait());
    if (budget.refuses(work) || (work == meta::Work::kCreation && full()))
      return Reason::kMetadataFull;
    if (budget.admits(work)) return {};
    if (budget.abandons(work)) return Reason::kShutdown;
  }
}

std::uint64_t StoreLimits::room() const {
  if (!d_.etcd) return UINT64_MAX;
  const meta::DatabaseSize& size = d_.etcd->budget().size();
  const std::uint64_t ceiling = size.part(meta::kFullFill);
  return std::max(d_.etcd->available_bytes(), ceiling - std::min(ceiling, size.live_bytes()));
}

Result<void> StoreLimits::require_room(std::uint64_t bytes) const {
  if (!d_.etcd || bytes <= d_.etcd->available_bytes()) return {};
  meta::Budget& budget = d_.etcd->budget();
  const meta::DatabaseSize& size = budget.size();
  const std::uint64_t ceiling = size.part(meta::kFullFill);
  if (bytes < ceiling && !full()) d_.etcd->request_compaction();
  for (const Time since = rt::now(); d_.etcd->compaction_requested();) {
    if (bytes <= d_.etcd->available_bytes()) return {};
    ETCFS_CHECK(d_.reader.may_wait());
    if (budget.abandons(meta::Work::kCreation)) return Reason::kShutdown;
    budget.wait_for_change(since);
  }
  if (!full() && bytes + size.live_bytes() <= ceiling) return {};
  ETCFS_LOG_WARN("etcd has no room for a volume's records; delete files, or raise etcd's quota",
                 log::field("needed_bytes", bytes), log::field("live_bytes", size.live_bytes()),
                 log::field("quota_bytes", etcd_quota()));
  return Reason::kMetadataFull;
}

}  // namespace etcfs::fs
