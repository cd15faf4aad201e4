// GuardedWriter: sends compare-and-swap transactions that do not go through the commit stream.
#pragma once

#include <optional>

#include "fs/store/record_reader.h"
#include "meta/guard.h"

namespace etcfs::fs {

// The key has this revision; 0: it does not exist.
inline meta::Compare unchanged(std::string key, Revision modified) {
  return {.key = std::move(key), .number = modified.v};
}

inline meta::Compare exists(std::string key) {
  return {.op = meta::Compare::Op::kGreater, .key = std::move(key)};
}

inline meta::DeleteOp erase_prefix(const std::string& prefix) {
  return {prefix, meta::prefix_end(prefix)};
}

class GuardedWriter {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Guard& guard;
    const RecordReader& reader;
  };
  explicit GuardedWriter(const Deps& deps) : d_(deps) {}

  // Makes one attempt under this node's epoch, and returns the revision if it has succeeded.
  // Otherwise a compare has failed or the outcome is unknown. The transaction may then still
  // arrive, so the caller reads the state again and compares it in the next attempt. An unknown
  // outcome sets `*unknown`. Blocks.
  Result<std::optional<Revision>> attempt(meta::Txn txn, bool* unknown = nullptr) const {
    ETCFS_CHECK(d_.reader.may_wait());
    txn.compares.push_back(d_.guard.compare());
    const meta::TxnOutcome outcome = d_.kv.txn(txn, rt::now() + kTimeout);
    if (outcome.done() && outcome.reply.succeeded) return std::optional(outcome.reply.revision);
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused) return outcome.reason;
    if (unknown && !outcome.done()) *unknown = true;
    const Nanos most = outcome.done() ? kConflictPause : kFailurePause;
    rt::sleep_for(Nanos(rt::Runtime::current().random_below(most.count())));
    return std::optional<Revision>();
  }

 private:
  static constexpr Nanos kTimeout = 5s, kConflictPause = 4ms, kFailurePause = 100ms;

  const Deps d_;
};

}  // namespace etcfs::fs
