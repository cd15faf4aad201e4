// Aborts the creation of a snapshot (docs/architecture/volumes.md).
#pragma once

#include "block/space/session.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::block {

// Replaces the intent with a release job, unless it has changed. Any node may send this.
meta::Txn abort_intent(const meta::VolumeKeys& keys, const meta::Job& intent, Revision modified);

// One attempt to do so. The caller reads the intent again. Blocks.
void send_abort(const SpaceSession& session, const meta::Job& intent, Revision modified,
                std::string_view cause);

// Aborts the snapshot that is being created, and waits a limited time for its space. If `patient`,
// the snapshot first gets some time to finish. Blocks.
Result<void> end_snapshot_for_space(const SpaceSession& session, bool patient,
                                    const std::function<bool()>& delays_jobs);

}  // namespace etcfs::block
