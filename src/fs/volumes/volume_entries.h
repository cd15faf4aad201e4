// VolumeEntries: adds, removes, moves and replaces the directory entries of volumes. The kernel
// takes no part in these changes, so its caches are corrected afterwards.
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

  // All block. Those with `extend` return when the change has committed.
  Result<void> check_free(const meta::Volume& volume) const;
  Result<void> add(VolumeId id, const meta::Volume& volume, const Extend& extend) const;
  Result<void> remove(VolumeId id, const meta::Volume& volume, const Extend& extend) const;
  // Gives the entry of `old` to the volume `id`.
  Result<void> replace(VolumeId old, VolumeId id, const meta::Volume& volume,
                       const Extend& extend) const;
  // From the parent and the name in one record to those in the other.
  Result<void> move(VolumeId id, const meta::Volume& from, const meta::Volume& to,
                    const Extend& extend) const;

 private:
  // The parent, if it has the volume's entry and may lose it.
  static Result<FamilyState*> named_parent(Attempt& a, VolumeId id, const meta::Volume& volume);
  static Result<FamilyState*> free_parent(Attempt& a, const meta::Volume& volume);
  // `cached_until`: how long the kernel may keep what it knows of the name.
  Result<void> finish(const meta::Volume& volume, Time cached_until) const;

  const Deps d_;
};

}  // namespace etcfs::fs
