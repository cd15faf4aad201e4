// LockBudget: bounds the advisory locks that this node grants in each volume and its snapshots.
// etcd stores the locks of every file that a second node uses, so they must not be able to fill it.
//
// The budget follows the metadata limit but is separate from it, because programs must be able to
// lock the files of a full volume.
#pragma once

#include <map>

#include "fs/advisory/advisory.h"
#include "fs/mount/mount_status.h"
#include "fs/snapshots/snapshot_views.h"
#include "fs/store/store_limits.h"
#include "fs/volumes/volume_usage.h"

namespace etcfs::fs {

class LockBudget {
 public:
  static constexpr std::int64_t kLockBytes = 64;
  // A node that holds fewer locks than this checks nothing, and each volume may have so many.
  static constexpr std::int64_t kFreeLocks = 4096;

  struct Deps {
    const Advisory& advisory;
    SnapshotViews& views;
    VolumeUsage& usage;
    const MountStatus& status;
    const StoreLimits& limits;
  };
  explicit LockBudget(const Deps& deps) : d_(deps) {}

  // kNoLocks if the request would exceed the budget of the file's volume. May block.
  Result<void> admit(Ino ino, const LockRequest& request);

 private:
  void find_inherited_volumes();
  VolumeId volume_of(Ino ino, Time deadline);
  std::int64_t count_locks(VolumeId volume, Family requested);

  const Deps d_;
  std::map<Family, VolumeId> volumes_;       // of the families that have passed admit()
  std::map<VolumeId, std::int64_t> credit_;  // locks that may be added before the next count
  bool counts_inherited_ = false;
  Time next_warning_{};
};

}  // namespace etcfs::fs
