// Turns a backup into the etcd records of its filesystem (docs/format/backup.md).
#pragma once

#include "ctl/backup/backup_file.h"

namespace etcfs::ctl::backup {

using RecordSink = std::function<Result<void>(std::string key, std::string value)>;

// Passes each record once, except `super`, `stamp`, the epochs and the counters. It reads every
// page of the manifest, and returns kCorrupt for a damaged one or for records that do not fit
// together. It keeps 16 bytes for each run of blocks in memory, and nothing for each inode.
Result<void> for_each_record(const Backup& backup, const meta::Keys& keys, const RecordSink& sink,
                             const OnProgress& on_progress);

// Whether for_each_record() succeeds.
Result<void> verify(const Backup& backup, const OnProgress& on_progress);

}  // namespace etcfs::ctl::backup
