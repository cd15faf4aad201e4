// The lock key of a file in a snapshot. No family lock covers such a file, so any node creates the
// key with an empty list, and any node deletes it while the list is empty. Neither changes who
// holds a lock, so a lost reply or a late transaction does no harm.
#include "fs/advisory/advisory_turn.h"

namespace etcfs::fs {

// The caller reads the key next, and calls this again if it is absent.
Result<void> Advisory::create_empty_key(const File& file) {
  constexpr Nanos kCreateTimeout = 10s;
  const std::string key = d_.keys.plock(file.ino);
  const meta::Txn txn{
      .compares = {d_.guard.compare(), {.target = meta::Compare::Target::kVersion, .key = key}},
      .success = {meta::PutOp{key, meta::encode(AdvisoryLocks{})}}};
  const meta::TxnOutcome outcome = d_.kv.txn(txn, rt::now() + kCreateTimeout);
  if (outcome.done() || outcome.kind == meta::TxnOutcome::Kind::kUnknown) return {};
  return Reason::kNoLocks;
}

void Advisory::delete_empty_key(File& file) {
  constexpr Nanos kMinIdle = 1s;
  const Turn turn(file);
  if (file.mode != Mode::kShared || file.revision == Revision{}) return;
  if (owns(file.list) || others_in(file.list) || rt::now() - file.last_used < kMinIdle) return;
  const Result<Sent> sent = send(file, nullptr);
  if (sent && (*sent == Sent::kDone || *sent == Sent::kGone)) (void)gone(file);
}

}  // namespace etcfs::fs
