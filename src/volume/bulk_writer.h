// BulkWriter stores many new keys quickly, in no particular order.
//
// It nests its transactions, because etcd limits the operations per level, and keeps several in
// flight. It repeats a transaction of unknown outcome, so a late copy may arrive at any time. The
// guards must therefore fail once anything else may change the keys.
#pragma once

#include <optional>

#include "meta/kv.h"
#include "rt/rt.h"

namespace etcfs::volume {

class BulkWriter {
 public:
  using GoOn = std::function<Result<void>()>;  // called before each attempt

  // `txn_ops` is etcd's limit of operations per transaction.
  BulkWriter(meta::Kv& kv, std::size_t txn_ops, std::vector<meta::Compare> guards, GoOn go_on);
  ~BulkWriter();  // abandons the transactions in flight
  BulkWriter(const BulkWriter&) = delete;
  BulkWriter& operator=(const BulkWriter&) = delete;

  // Both block, and return the first error of any transaction. kConflict: a guard has failed.
  Result<void> put(std::string key, std::string value);
  Result<void> finish();

 private:
  Result<void> send();
  Result<void> commit(const meta::Txn& txn) const;

  meta::Kv& kv_;
  const std::size_t width_;  // of each of the two levels
  const std::vector<meta::Compare> guards_;
  const GoOn go_on_;
  std::vector<meta::PutOp> batch_;
  std::size_t batch_bytes_ = 0;
  unsigned in_flight_ = 0;
  Result<void> result_;
  rt::Condition committed_;
  rt::Group senders_;
};

}  // namespace etcfs::volume
