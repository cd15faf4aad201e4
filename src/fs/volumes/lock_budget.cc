#include "fs/volumes/lock_budget.h"

#include <algorithm>

#include "base/log.h"

namespace etcfs::fs {

Result<void> LockBudget::admit(Ino ino, const LockRequest& request) {
  if (d_.advisory.local().count() < kFreeLocks) {
    counts_inherited_ = true;
    credit_.clear();
    volumes_.clear();
    return {};
  }
  if (!counts_inherited_) find_inherited_volumes();
  const std::int64_t more = d_.advisory.added_locks(ino, request);
  if (more <= 0) return {};
  if (d_.limits.etcd_fill() >= meta::kReserveFill) return Reason::kNoLocks;
  const Time deadline = rt::now() + VolumeUsage::kTimeout;
  const VolumeId volume = volume_of(ino, deadline);
  if (credit_[volume] < more) {
    const std::int64_t limit = d_.usage.of(volume, deadline).limit.metadata;
    const std::int64_t held = count_locks(volume, ino.family());
    const std::int64_t budget = std::max(kFreeLocks, limit / kLockBytes);
    credit_[volume] = limit == 0 ? kFreeLocks : std::min(kFreeLocks, budget - held);
  }
  if (credit_[volume] >= more) {
    credit_[volume] -= more;
    return {};
  }
  if (rt::now() >= next_warning_) {
    next_warning_ = rt::now() + 60s;
    ETCFS_LOG_WARN(
        "a volume has too many advisory locks on this node; raise its limit with etcfsctl volume "
        "resize --metadata",
        log::field("volume", volume.v), log::field("path", d_.status.cached_path(ino)));
  }
  return Reason::kNoLocks;
}

// The locks of the previous process or epoch count too. The next request continues after a timeout.
void LockBudget::find_inherited_volumes() {
  const Time deadline = rt::now() + VolumeUsage::kTimeout;
  for (const LegacyLock& held : d_.advisory.local().held()) {
    volume_of(held.ino, deadline);
    if (rt::now() >= deadline) return;
  }
  counts_inherited_ = true;
}

VolumeId LockBudget::volume_of(Ino ino, Time deadline) {
  if (const auto known = volumes_.find(ino.family()); known != volumes_.end()) return known->second;
  std::optional<VolumeId> volume;
  if (!meta::in_snapshots(ino))
    volume = d_.usage.volume_of(ino, deadline);
  else if (const Result<ViewRef> view = d_.views.open(ino.family()))
    volume = d_.usage.current_number((*view)->record().volume, deadline);
  if (volume) volumes_[ino.family()] = *volume;
  return volume.value_or(VolumeId{});
}

// It also forgets the families that have no lock any more.
std::int64_t LockBudget::count_locks(VolumeId volume, Family requested) {
  std::int64_t held = 0;
  std::erase_if(volumes_, [&](const auto& item) {
    const std::int64_t locks = d_.advisory.local().count(item.first);
    if (item.second == volume) held += locks;
    return locks == 0 && item.first != requested;
  });
  return held;
}

}  // namespace etcfs::fs
