// Finds out how many operations etcd allows in a transaction.
#include <algorithm>

#include "meta/commit_stream.h"

namespace etcfs::meta {
namespace {

constexpr Nanos kProbeDeadline = 5s;

}  // namespace

Result<std::size_t> probe_txn_ops(Kv& kv, const Keys& keys, std::size_t most, Time deadline) {
  // The compare never holds, so nothing is read or written; the server counts all the same.
  const auto fits = [&](std::size_t ops) -> Result<bool> {
    Txn txn;
    Compare never;
    never.target = Compare::Target::kVersion;
    never.op = Compare::Op::kLess;
    never.key = keys.super();
    txn.compares.push_back(std::move(never));
    txn.success.assign(ops, RangeOp{keys.super(), {}, 0, false, true});
    while (true) {
      const Time now = rt::now();
      if (now >= deadline) return Reason::kTimeout;
      TxnOutcome outcome = kv.txn(txn, std::min<Time>(deadline, now + kProbeDeadline));
      if (outcome.done()) return true;
      if (outcome.kind == TxnOutcome::Kind::kRefused) {
        if (outcome.reason == Reason::kTooManyOps) return false;
        return outcome.reason;
      }
      rt::sleep_for(50ms);
    }
  };
  ETCFS_TRY(const bool all, fits(most));
  if (all) return most;
  std::size_t good = 0, bad = most;  // `good` operations are allowed, `bad` are not
  while (bad - good > 1) {
    const std::size_t middle = good + (bad - good) / 2;
    ETCFS_TRY(const bool ok, fits(middle));
    (ok ? good : bad) = middle;
  }
  if (good == 0) return Reason::kTooManyOps;
  return good;
}

}  // namespace etcfs::meta
