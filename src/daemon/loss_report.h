// The log lines and counts of a data loss.
#pragma once

#include <vector>

#include "fs/durability/loss_ledger.h"
#include "fs/filesystem.h"

namespace etcfs::daemon {

// Both use only cached names, because etcd may be unreachable and never had a lost name.
void log_lost_files(const fs::Filesystem& filesystem, const std::vector<Ino>& lost);
// For the changes of an ended epoch that no later one repeats. `losses` may be null.
void report_lost_files(const fs::EndedEpoch& ended, const fs::RejoinLosses& outcome,
                       fs::LossLedger* losses);

}  // namespace etcfs::daemon
