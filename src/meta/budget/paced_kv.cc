#include "meta/budget/paced_kv.h"

#include <algorithm>

namespace etcfs::meta {
namespace {

constexpr std::uint64_t kVersionBytes = 64;  // the revision, and the headers of etcd and bbolt
constexpr std::uint64_t kTombstoneBytes = 256;
constexpr std::uint64_t kLeastBatchBytes = 4 * kKiB, kLargeValueBytes = kKiB;

std::uint64_t branch_bytes(const std::vector<KvOp>& ops) {
  std::uint64_t bytes = 0;
  for (const KvOp& op : ops) {
    if (const auto* put = std::get_if<PutOp>(&op))
      bytes += kVersionBytes + put->key.size() + put->value.size();
    if (const auto* erase = std::get_if<DeleteOp>(&op)) bytes += kVersionBytes + erase->key.size();
    if (const auto* nested = std::get_if<TxnOp>(&op)) bytes += stored_bytes(*nested->txn);
  }
  return bytes;
}

}  // namespace

std::uint64_t stored_bytes(const Txn& txn) {
  return std::max(branch_bytes(txn.success), branch_bytes(txn.failure));
}

Result<void> PacedKv::wait_for_room(const Txn& /*txn*/, std::uint64_t bytes, Time deadline) {
  for (const Time since = rt::now(); !budget_.admits_transaction(bytes);) {
    if (rt::now() >= deadline)
      return budget_.size().last().alarm ? Reason::kMetadataFull : Reason::kTimeout;
    budget_.wait_for_change(since);
  }
  return {};
}

TxnOutcome PacedKv::txn(const Txn& txn, Time deadline) {
  const std::uint64_t bytes = stored_bytes(txn);
  if (bytes == 0) return ForwardingKv::txn(txn, deadline);
  const Nanos patience = deadline - rt::now();
  if (const Result<void> room = wait_for_room(txn, bytes, deadline); !room)
    return {.reason = room.error()};
  Budget::Charge charge(budget_, bytes);
  for (const KvOp& op : txn.success)
    if (const auto* put = std::get_if<PutOp>(&op); put && put->value.size() > kLargeValueBytes)
      budget_.note_large_value(put->value.size());
  TxnOutcome outcome = ForwardingKv::txn(txn, rt::now() + patience);
  for (const OpReply& op : outcome.reply.ops)
    if (const auto* range = std::get_if<DeleteReply>(&op.v); range && range->deleted > 1)
      charge.add(static_cast<std::uint64_t>(range->deleted) * kTombstoneBytes);
  return outcome;
}

std::size_t PacedKv::batch_bytes() const {
  return std::min<std::size_t>(ForwardingKv::batch_bytes(),
                               std::max(kLeastBatchBytes, budget_.share_bytes(Work::kCommit) / 4));
}

}  // namespace etcfs::meta
