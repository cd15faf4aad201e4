// SharingMonitor: warns when two nodes rely on something that FUSE cannot provide across hosts: a
// lock on a directory, or a mapped file as shared memory. It samples in a fiber that runs only
// while a candidate is open (docs/architecture/advisory-locks.md#warnings). Its record in etcd
// also has the node's decisions on how to share directories. No public member blocks.
#pragma once

#include <map>
#include <set>

#include "fs/damage/damage.h"
#include "fs/data/shared_memory.h"
#include "fs/forward/decisions.h"
#include "fs/kernel/coherence.h"
#include "fs/store/guarded_writer.h"
#include "meta/schema/sharing.h"

namespace etcfs::fs {

class SharingMonitor {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const meta::Keys& keys;
    const meta::Guard& guard;
    const cluster::Membership& membership;
    Lifecycle& lifecycle;
    const RecordReader& reader;
    const GuardedWriter& writer;
    const OpenFileTable& opens;
    const SharedMemory& shared_memory;
    Damage& damage;
    forward::Decisions& decisions;
  };
  explicit SharingMonitor(const Deps& deps) : d_(deps) {}

  void start();  // watches the inherited handles
  // A directory was opened or closed, or a file got a read lock.
  void watch(Ino ino);

 private:
  using Uses = std::map<Ino, bool>;  // true: exclusive

  void wake();
  void run();
  Uses sample();
  Result<void> compare(const Uses& uses);
  void report(Ino ino, const NodeName& other);
  Result<void> publish(const Uses& uses, const meta::KeyValue& stored);

  const Deps d_;
  std::set<Ino> watched_;
  std::set<Ino> conflicting_;                   // at the last comparison
  std::vector<meta::SharingConflict> history_;  // oldest first
  bool running_ = false, changed_ = false;
  bool published_ = false;  // etcd may have this node's record
};

}  // namespace etcfs::fs
