// Reads which blocks of an arena snapshots need (docs/architecture/volumes.md).
#pragma once

#include <vector>

#include "block/block_set.h"
#include "block/space/geometry.h"
#include "block/space/session.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::block {

struct ArenaPins {
  std::vector<DeviceRange> ranges;  // may overlap
  // A snapshot is being created and has no revision yet, so it may need any block freed from now
  // on.
  bool partial = false;
};

// What earlier reads have found in an arena's pin/ records. Until a snapshot is released, pins are
// only added, and those of a new snapshot are all in its own records and in newer ones.
struct KnownPins {
  BlockSet blocks;
  std::optional<SnapshotId> newest;  // with a record that was complete
  std::uint64_t records = 0;         // that have been read
};

// The pins and the intent come from one revision. Aborts a snapshot whose revision has been
// compacted. With `known`, it reads only the records of newer snapshots, and adds them. Blocks.
Result<ArenaPins> read_pins(const SpaceSession& session, DeviceRange span, ArenaNo n,
                            KnownPins* known = nullptr);

// Replaces the intent with a release job, unless it has changed. Any node may send this.
meta::Txn abort_intent(const meta::VolumeKeys& keys, const meta::Job& intent, Revision modified);

// Aborts the snapshot that is being created, and waits a limited time for its space. If `patient`,
// the snapshot first gets some time to finish. Blocks.
Result<void> end_snapshot_for_space(const SpaceSession& session, bool patient,
                                    const std::function<bool()>& delays_jobs);

}  // namespace etcfs::block
