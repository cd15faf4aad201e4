// VolumeEntries: adds and removes the directory entries of volumes. The kernel takes no part in
// these changes, so its caches are corrected afterwards.
#pragma once

#include "fs/kernel/coherence.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"
#include "meta/schema/volumes.h"

namespace etcfs::fs {

class VolumeEntries {
 public:
  struct Deps {
    KernelCoherence& kernel;
    meta::CommitStream& stream;
    const RecordStore& store;
    OperationRunner& runner;
    InodeWriter& writer;
  };
  explicit VolumeEntries(const Deps& deps) : d_(deps) {}

  // Adds more to the transaction. It works like the body of an operation, and changes nothing
  // unless it succeeds.
  using Extend = std::function<Result<void>(Attempt&, Transaction&)>;

  // All three block. add() and remove() return when the change has committed.
  Result<void> check_free(const meta::Volume& volume) const;
  Result<void> add(VolumeId id, const meta::Volume& volume, const Extend& extend) const;
  Result<void> remove(VolumeId id, const meta::Volume& volume, const Extend& extend) const;

 private:
  static Result<FamilyState*> free_parent(Attempt& a, const meta::Volume& volume);
  // `cached_until`: how long the kernel may keep what it knows of the name.
  Result<void> finish(const meta::Volume& volume, Time cached_until) const;

  const Deps d_;
};

}  // namespace etcfs::fs
