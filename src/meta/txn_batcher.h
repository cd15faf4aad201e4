// TxnBatcher: combines the transactions that several fibers send at the same moment into one
// request. Each keeps its own compares and reply. They must concern different keys, because etcd
// evaluates all compares before it applies any write.
#pragma once

#include <array>
#include <memory>
#include <vector>

#include "meta/kv.h"
#include "rt/rt.h"

namespace etcfs::meta {

class TxnBatcher {
 public:
  // `txn_ops` is etcd's limit of operations per transaction.
  TxnBatcher(Kv& kv, std::size_t txn_ops) : kv_(kv), txn_ops_(txn_ops) {}

  // Like Kv::txn(). All callers must die together: the first one sends for the others.
  TxnOutcome send(Txn txn, Time deadline);

 private:
  // Reads are concatenated, because etcd treats any nested transaction as a write.
  enum Kind { kWrite, kNewestRead, kReadSinceRevision, kKinds };
  struct Batch {
    std::vector<std::shared_ptr<const Txn>> members;
    std::size_t ops = 0;
    std::vector<TxnOutcome> outcomes;  // empty after `finished`: each member sends its own
    bool finished = false;
    rt::Condition changed;
  };

  static Kind kind_of(const Txn& txn);
  void send_combined(Batch& batch, Kind kind, Time deadline);

  Kv& kv_;
  const std::size_t txn_ops_;
  std::array<std::shared_ptr<Batch>, kKinds> open_;
};

}  // namespace etcfs::meta
