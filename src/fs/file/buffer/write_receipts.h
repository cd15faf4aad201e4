// WriteReceipts: the records that must commit together with writes of a file that other nodes have
// forwarded (docs/architecture/forwarding.md). Every transaction that may publish a part of such a
// write also stores one of its two values. No member blocks.
#pragma once

#include <algorithm>
#include <cstdint>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "meta/commit_stream.h"

namespace etcfs::fs {

struct WriteReceipt {
  std::string key, partial, complete;
  std::uint64_t end = 0;   // of the write, in bytes
  bool completed = false;  // a step with `complete` has been appended
  // No step has any part of the write, and neither a local program nor the kernel has seen it.
  bool withdrawable() const { return hidden && !staged; }
  bool hidden = false, staged = false;
  bool withdrawn = false;  // the write has had no effect, and a step deletes `key`
};

class WriteReceipts {
 public:
  // The receipts of one file that may be pending, for a limit of operations per transaction.
  static std::size_t limit(std::size_t txn_ops) { return txn_ops < 24 ? 0 : txn_ops / 8; }

  // The write is in no write set before `round`.
  void add(std::shared_ptr<WriteReceipt> receipt, std::uint64_t round) {
    drop_completed();
    pending_.push_back({std::move(receipt), round, round});
  }
  // Those whose write may be in the write set of this round.
  std::size_t count(std::uint64_t round = UINT64_MAX) const {
    return std::ranges::count_if(pending_, [round](const Pending& p) {
      return p.first_round <= round && !p.receipt->completed;
    });
  }
  // Adds them to a step of that write set. After the step, all data that was dirty at the start of
  // the round is published up to `whole_to`.
  void stage(meta::Step& step, std::uint64_t round, std::uint64_t whole_to) {
    drop_completed();
    for (const Pending& p : pending_) {
      if (round < p.first_round) continue;
      WriteReceipt& receipt = *p.receipt;
      receipt.completed = p.whole_round <= round && receipt.end <= whole_to;
      receipt.staged = true;
      step.put(receipt.key, receipt.completed ? receipt.complete : receipt.partial);
    }
  }
  // A write set has made data dirty again, which no set before `round` contains.
  void defer(std::uint64_t round) {
    for (Pending& p : pending_) p.whole_round = round;
    if (own_round_) own_round_ = round;
  }
  // No write set before `round` will publish any more data.
  void postpone(std::uint64_t round) {
    for (Pending& p : pending_) p.first_round = round;
  }
  // Whether all unpublished changes are forwarded writes that their senders could execute instead.
  bool may_withdraw() const {
    return count() > 0 && !has_own_changes() && std::ranges::all_of(pending_, [](const Pending& p) {
             return p.receipt->completed || p.receipt->withdrawable();
           });
  }
  // The keys go, because a restarted process would complete the receipts of a file that is dirty.
  void withdraw(meta::Step& step) {
    drop_completed();
    for (const Pending& p : pending_) {
      p.receipt->withdrawn = true;
      step.erase(p.receipt->key);
    }
    pending_.clear();
  }
  void discard() {
    pending_.clear();
    own_round_.reset();
  }

  // A program of this node has changed the file, and no write set before `round` has that.
  void note_own_change(std::uint64_t round) { own_round_ = round; }
  // The steps of that round publish all that was dirty at its start.
  void note_whole(std::uint64_t round) {
    if (own_round_ && *own_round_ <= round) own_round_.reset();
  }
  bool has_own_changes() const { return own_round_.has_value(); }  // that are not published

 private:
  struct Pending {
    std::shared_ptr<WriteReceipt> receipt;
    std::uint64_t first_round = 0, whole_round = 0;
  };
  void drop_completed() {
    std::erase_if(pending_, [](const Pending& p) { return p.receipt->completed; });
  }

  std::vector<Pending> pending_;
  std::optional<std::uint64_t> own_round_;
};

}  // namespace etcfs::fs
