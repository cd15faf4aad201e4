// LocalMode: the lists in the memory of the holder of X (kLocal), and their witnesses
// (docs/architecture/rejoin.md). Only apply() blocks, and only for the lease.
#pragma once

#include <deque>
#include <set>

#include "fs/advisory/lock_file.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/open/open_references.h"
#include "fs/request/attempt.h"

namespace etcfs::fs {

class LocalMode final : public ListMode {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    OpenReferences& open_refs;
    const LockNode& node;
    LockFiles& files;
  };
  explicit LocalMode(const Deps& deps) : d_(deps) {}

  Result<LockOutcome> apply(LockFile& file, const ListChange& change) override;
  std::optional<meta::Mutation> release(LockFile& file, const ListRelease& release) override;
  void forget(LockFile& file) override;

  // Both under X. create() starts the list of a file that has no key, and may need a retry.
  Result<void> create(LockFile& file, Attempt& attempt);
  void take_from_key(LockFile& file);  // which this node has deleted
  std::string report(std::uint64_t first) const;

  // Whether create() has found this node's witness of that epoch. The file is in kLocal.
  bool witnessed(Ino ino, Epoch epoch) const {
    return own_witnesses_.contains(ino) && own_witnesses_.at(ino) == epoch;
  }
  void store_witness_soon(const LockFile& file);
  void store_witnesses();
  OpenReferences::ErasedWitnesses erase_witnesses(Ino ino);

 private:
  void note_change(LockFile& file);

  const Deps d_;
  std::deque<Ino> idle_;  // lately without locks
  std::map<Ino, Epoch> own_witnesses_;
  std::set<Ino> unwitnessed_;
  bool witness_timer_ = false;
  StepNo witnesses_erased_;
};

}  // namespace etcfs::fs
