#include "meta/txn_batcher.h"

#include <algorithm>
#include <iterator>
#include <utility>

namespace etcfs::meta {
namespace {

// Removes the `count` replies at `next` from a combined reply.
TxnReply take_reads(TxnReply& combined, std::size_t& next, std::size_t count) {
  const auto first = std::make_move_iterator(combined.ops.begin()) + std::ptrdiff_t(next);
  next += count;
  return {true, combined.revision, {first, first + std::ptrdiff_t(count)}};
}

}  // namespace

TxnBatcher::Kind TxnBatcher::kind_of(const Txn& txn) {
  const auto is_read = [](const KvOp& op) { return std::holds_alternative<RangeOp>(op); };
  if (!txn.compares.empty() || !std::ranges::all_of(txn.success, is_read)) return kWrite;
  return txn.as_of == Revision{} ? kNewestRead : kReadSinceRevision;
}

TxnOutcome TxnBatcher::send(Txn txn, Time deadline) {
  const Kind kind = kind_of(txn);
  // Half of the limit remains for the operations inside a nested transaction.
  const std::size_t ops = kind == kWrite ? 2 : txn.success.size();
  if (!open_[kind] || open_[kind]->ops + ops > txn_ops_) open_[kind] = std::make_shared<Batch>();
  const std::shared_ptr<Batch> batch = open_[kind];
  const std::size_t position = batch->members.size();
  batch->members.push_back(std::make_shared<const Txn>(std::move(txn)));
  batch->ops += ops;
  if (position == 0) {
    rt::yield();
    if (open_[kind] == batch) open_[kind].reset();
    if (batch->members.size() > 1) send_combined(*batch, kind, deadline);
    batch->finished = true;
    batch->changed.notify_all();
  }
  batch->changed.wait([&] { return batch->finished; });
  if (batch->outcomes.empty()) return kv_.txn(*batch->members[position], deadline);
  return std::move(batch->outcomes[position]);
}

void TxnBatcher::send_combined(Batch& batch, Kind kind, Time deadline) {
  Txn combined;
  for (const auto& member : batch.members) {
    combined.as_of = std::max(combined.as_of, member->as_of);
    if (kind == kWrite)
      combined.success.emplace_back(TxnOp{member});
    else
      std::ranges::copy(member->success, std::back_inserter(combined.success));
  }
  TxnOutcome outcome = kv_.txn(combined, deadline);
  if (outcome.kind == TxnOutcome::Kind::kRefused) return;  // perhaps because of one member

  batch.outcomes.assign(batch.members.size(), {.reason = outcome.reason});
  if (!outcome.done() || outcome.reply.ops.size() != combined.success.size()) return;
  for (std::size_t i = 0, next = 0; i < batch.members.size(); ++i) {
    TxnOutcome& own = batch.outcomes[i];
    if (kind == kWrite) {
      const auto* nested = std::get_if<std::shared_ptr<TxnReply>>(&outcome.reply.ops[i].v);
      if (!nested || !*nested) continue;
      own.reply = std::move(**nested);
      own.reply.revision = outcome.reply.revision;
    } else {
      own.reply = take_reads(outcome.reply, next, batch.members[i]->success.size());
    }
    own.kind = TxnOutcome::Kind::kDone;
  }
}

}  // namespace etcfs::meta
