// OwnerCounter: carries out the `owners` jobs, which start and stop the accounting of the users and
// groups in a volume (docs/architecture/volumes.md).
#pragma once

#include "fs/jobs/job_board.h"
#include "fs/jobs/task.h"
#include "fs/quota/quota_escrow.h"

namespace etcfs::fs {

class OwnerCounter {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Guard& guard;
    const meta::CommitStream& stream;
    const RecordReader& reader;
    const volume::Catalog& catalog;
    const JobBoard& board;
    QuotaEscrow& escrow;
  };
  explicit OwnerCounter(const Deps& deps) : d_(deps), keys_(deps.catalog.tree_keys()) {}

  // Both block.
  Result<void> work(const StoredJob& job);  // one attempt at a job of this epoch
  // Returns once the volume has no such job. The job goes on if the task is cancelled.
  Result<void> await(VolumeId volume, Task& task) const;

 private:
  Result<void> start(const StoredJob& job, Task& task) const;
  Result<void> count(const StoredJob& job, Revision marked, bool metadata, Task& task) const;

  const Deps d_;
  const meta::QuotaKeys keys_;
  std::map<VolumeId, Task> running_;
};

}  // namespace etcfs::fs
