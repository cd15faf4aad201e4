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

  // These block, and return the first error of any transaction. kConflict: a guard has failed.
  Result<void> put(std::string key, std::string value);
  // Changes a few keys in the same transaction. An empty value deletes its key.
  Result<void> change_together(std::vector<meta::PutOp> changes);
  Result<void> finish();

 private:
  Result<void> make_room(std::size_t ops, std::size_t bytes);
  Result<void> send();
  Result<void> commit(const meta::Txn& txn) const;

  meta::Kv& kv_;
  const std::size_t width_;  // of each of the two levels
  const std::vector<meta::Compare> guards_;
  const GoOn go_on_;
  std::vector<meta::KvOp> batch_;
  std::size_t batch_bytes_ = 0;
  unsigned in_flight_ = 0;
  Result<void> result_;
  rt::Condition committed_;
  rt::Group senders_;
};

// Deletes the key if the value is empty.
meta::KvOp put_or_delete(meta::PutOp change);

}  // namespace etcfs::volume
