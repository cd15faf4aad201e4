// VolumeEditor: changes the records of existing volumes. Every such change must go through it,
// because rename and rollback store a record in a step, which has no compares. They lock the record
// first, with a `change` job (docs/architecture/volume-changes.md). All functions block.
#pragma once

#include "fs/jobs/job_board.h"
#include "fs/jobs/task.h"

namespace etcfs::fs {

class VolumeEditor {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const GuardedWriter& writer;
    const volume::Catalog& catalog;
    JobBoard& board;
  };
  explicit VolumeEditor(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  struct Edited {
    VolumeId id;  // a rollback may have changed it
    meta::Volume record;
    Revision at;
  };
  // Changes the record, and may add to the transaction that stores it. It may block, and runs again
  // after a conflict or a lost reply.
  using Edit = std::function<Result<void>(VolumeId id, meta::Volume& record, meta::Txn& txn)>;

  // Waits until the record is not locked, and edits it by compare-and-swap. `volume` is a number or
  // a lineage. kNotFound if the volume has been removed.
  Result<Edited> edit(VolumeId volume, Task& task, const Edit& edit) const;

  // Waits until the record is not locked, and no snapshot of the volume is being created.
  Result<void> await_idle(VolumeId volume, Task& task) const;
  // Waits until no snapshot of the volume with this number is being created.
  Result<void> await_snapshot(VolumeId id, Task& task) const;

  // JobRunner ends a lock that is dropped without unlock() or release().
  struct Lock : Edited {
    std::unique_ptr<JobBoard::Claim> claim;
    Revision announced;  // of the job as the nodes must apply it
  };
  // Whether the nodes refuse changes of the files while the record is locked.
  enum class Nodes {
    kUnchanged,
    kAsInRecord,  // as its `read_only` says, once it has been edited
    kRefuseChanges,
  };
  // The same as edit(), and locks the record in that transaction. `edit` may be null. With
  // `if_unused` it fails with kBusy while a node has a file open, and else opens wait for the lock.
  Result<Lock> lock(VolumeId volume, Task& task, const Edit& edit, Nodes nodes = Nodes::kUnchanged,
                    bool if_unused = false) const;
  // Waits until all nodes act on the jobs of this revision.
  Result<void> await_nodes(Revision revision, Task& task) const;
  // Returns once the nodes apply the record's `read_only`. The lock may have been released.
  Result<void> unlock(const Lock& lock, Task& task) const;
  // Ends the lock in a step, without waiting for the nodes. It must have Nodes::kUnchanged, unless
  // the step takes the volume out of use. Does not block.
  void release(const Lock& lock, meta::Step& step) const {
    step.erase(keys_.job(JobKind::kChange, lock.id));
  }
  // One attempt at a job that this node owns. kConflict: try again.
  Result<void> finish(const StoredJob& job, Task& task) const;

 private:
  // The record while it is not locked. `lineage` may be a number at first.
  Result<Edited> await_unlocked(VolumeId& lineage, Task& task) const;
  // The same, with the compares that keep the record unchanged and unlocked.
  Result<Edited> read(VolumeId& lineage, Task& task, meta::Txn& txn) const;
  Result<Lock> put_lock(VolumeId volume, Task& task, const Edit& edit, Nodes nodes,
                        bool guards_opens) const;
  Result<void> require_unused(Lock& lock, Nodes nodes, Task& task) const;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
