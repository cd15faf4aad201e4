// PacedKv charges every transaction that writes to a Budget, and holds it back while etcd has no
// room for it. A transaction that is still held back at its deadline times out without being sent.
#pragma once

#include "meta/budget/budget.h"
#include "meta/forwarding_kv.h"

namespace etcfs::meta {

// What the transaction adds to etcd's database, if each deleted range has one key.
std::uint64_t stored_bytes(const Txn& txn);

class PacedKv : public ForwardingKv {
 public:
  PacedKv(Kv& kv, Budget& budget) : ForwardingKv(kv), budget_(budget) {}

  TxnOutcome txn(const Txn& txn, Time deadline) override;
  std::size_t batch_bytes() const override;

 protected:
  virtual Result<void> wait_for_room(const Txn& txn, std::uint64_t bytes, Time deadline);

 private:
  Budget& budget_;
};

}  // namespace etcfs::meta
