// VolumeEditor: changes the records of existing volumes. Every such change must go through it,
// because rename and rollback store a record in a step, which has no compares. They lock the record
// first, with a `change` job (docs/architecture/volumes.md). All functions block.
#pragma once

#include "fs/jobs/job_board.h"
#include "fs/jobs/task.h"

namespace etcfs::fs {

class VolumeEditor {
 public:
  struct Deps {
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

 private:
  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
