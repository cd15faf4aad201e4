// Mounts volumes on target paths and unmounts them. The mount table is the only record of that.
#pragma once

#include <list>
#include <mutex>
#include <string>

#include "csi/settings.h"
#include "csi/volume_store.h"
#include "csi/workers.h"

namespace etcfs::csi {

struct Publication {
  std::string id, target;
  MountFlags flags;
  bool exclusive = false;           // the volume may have no other target on this node
  std::optional<Ownership> create;  // of a static volume that is created on first use
  bool only_if_mounted = false;
};

class Publisher {
 public:
  Publisher(const Settings& settings, const VolumeStore& store, Workers& workers)
      : settings_(settings), store_(store), workers_(workers) {}

  // A call that times out mounts nothing later.
  Status publish(const Publication& wanted, Timeout timeout);
  // Never waits for the filesystem. Aborts publish() calls that are waiting for this target.
  Status unpublish(const std::string& target);
  // Publishes again those volumes of kubelet's pods that still show an earlier, lost mount.
  Status rebind_lost_volumes();

 private:
  struct Pending {
    std::string target;
    bool aborted = false;
  };

  Status bind(const OpenVolume& volume, const Publication& wanted) const;

  const Settings& settings_;
  const VolumeStore& store_;
  Workers& workers_;
  std::mutex mutex_;  // also serializes changes to the mount table
  std::list<Pending> pending_;
};

}  // namespace etcfs::csi
