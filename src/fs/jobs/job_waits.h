// JobWaits: finds out what delays the removal of a volume or a snapshot, whichever node owns its
// job. Each text completes "waiting for", and is empty if nothing is known.
#pragma once

#include <string>

#include "fs/jobs/job_board.h"
#include "fs/store/store_limits.h"
#include "meta/schema/control.h"

namespace etcfs::fs {

class JobWaits {
 public:
  struct Deps {
    const meta::Super& super;
    const StoreLimits& limits;
    const volume::Catalog& catalog;
    const JobBoard& board;
  };
  explicit JobWaits(const Deps& deps) : d_(deps) {}

  // Both block.
  Result<std::string> of_volume(VolumeId id) const;
  Result<std::string> of_snapshot(const meta::SnapshotInfo& snapshot) const;

 private:
  Result<bool> has_ended(const NodeName& node, Epoch epoch) const;
  // The failed node that owns the arena of the snapshot's token, or an empty name.
  Result<NodeName> failed_token_owner(SnapshotId id) const;

  const Deps d_;
};

std::string snapshot_in_progress(const meta::Job& intent);
std::string fencing_of(const NodeName& failed);

}  // namespace etcfs::fs
