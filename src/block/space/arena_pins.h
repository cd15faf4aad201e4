// Reads which blocks of an arena snapshots need (docs/architecture/volumes.md).
#pragma once

#include <vector>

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

// The pins and the intent come from one revision. Aborts a snapshot whose revision has been
// compacted. Blocks.
Result<ArenaPins> read_pins(const SpaceSession& session, DeviceRange span, ArenaNo n);

// Replaces the intent with a release job, unless it has changed. Any node may send this.
meta::Txn abort_intent(const meta::VolumeKeys& keys, const meta::Job& intent, Revision modified);

// Aborts the snapshot that is being created, and waits a limited time for its space. If `patient`,
// the snapshot first gets some time to finish. Blocks.
Result<void> end_snapshot_for_space(const SpaceSession& session, bool patient);

}  // namespace etcfs::block
