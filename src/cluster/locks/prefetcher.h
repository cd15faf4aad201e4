// Acquires many unused families per transaction, ahead of a tree walk. It never waits for a peer.
#pragma once

#include <span>

#include "cluster/locks/lock_table.h"
#include "cluster/locks/mirrors.h"

namespace etcfs::cluster::locks {

class Prefetcher {
 public:
  struct Deps {
    LockTable& table;
    LockStore& store;
    const RequestMirror& requests;
    const Lifecycle& lifecycle;
    LockCounters& counters;
    OnAcquired on_acquired;
  };
  // `txn_ops` is etcd's limit of operations per transaction.
  Prefetcher(Deps deps, std::size_t txn_ops);

  // Skips the families that any node holds or requests. Blocks.
  Result<void> prefetch(std::span<const Family> families, const LockModes& modes);

 private:
  bool eligible(Family family) const;
  Result<void> claim(std::span<const Family> batch, const LockModes& modes);

  const Deps d_;
  std::size_t batch_size_;  // shrinks when etcd rejects a batch as too large
};

}  // namespace etcfs::cluster::locks
