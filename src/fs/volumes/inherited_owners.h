// InheritedOwners: gives a volume that is being loaded the user and group limits of another one,
// and counts its owners. It does nothing if there are none. VolumeLoader calls the members in
// order.
#pragma once

#include "fs/jobs/job_board.h"
#include "fs/jobs/task.h"
#include "volume/bulk_writer.h"
#include "volume/owner_usage.h"

namespace etcfs::fs {

class InheritedOwners {
 public:
  explicit InheritedOwners(const volume::Catalog& catalog)
      : catalog_(catalog), keys_(catalog.tree_keys()) {}

  // `source` is a number or a lineage. Blocks.
  Result<void> read(VolumeId source);

  // For the load job and its transaction.
  void announce(VolumeId id, meta::Job& job, meta::Txn& txn) const;

  // If its extents are external, `external_blocks` must be right.
  void add(const meta::Inode& inode) {
    if (limits_.empty()) return;
    const meta::Extent external{.blocks = inode.external_blocks};
    tally_.add(inode);
    if (inode.external_extents) tally_.add_extents(inode, {&external, 1});
  }

  // Puts the records, and waits until every node counts in the volume. Blocks.
  Result<void> finish(VolumeId id, const JobBoard& board, Revision announced, Task& task,
                      volume::BulkWriter& writer) const;

 private:
  Result<void> read_at(VolumeId source, Revision at);

  const volume::Catalog& catalog_;
  const meta::QuotaKeys keys_;
  volume::OwnerAmounts limits_;
  meta::OwnerMark mark_{.counted = true};
  volume::OwnerTally tally_;
};

}  // namespace etcfs::fs
