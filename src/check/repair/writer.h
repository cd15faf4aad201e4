// Exclusive write access to a filesystem's keys, for a repair or an undo.
//
// begin() marks `super` so that no node can mount, and stores a token under `repair`. Every later
// transaction compares the token and replaces it. A transaction is therefore applied at most once,
// and none is applied after another process has taken over. All methods block.
#pragma once

#include <span>

#include "check/repair/undo_file.h"

namespace etcfs::repair {

class Writer {
 public:
  // `owner` names the host and device path that this process may write to; it may be empty. With
  // `undo`, each change is recorded there first.
  Writer(meta::Kv& kv, const meta::Keys& keys, std::string owner, Nanos timeout, UndoFile* undo);
  static std::string owner_of(const std::string& token);

  // kBusy: a node or another repair has been active after revision `scanned`.
  Result<void> begin(Revision scanned, const Value& stored_super, meta::Super super);

  // Applies a non-empty prefix of `changes` in one transaction and returns its length. `complete`
  // may edit each new value, knowing the old one. kConflict: the exclusive access is lost.
  Result<std::size_t> apply(std::span<const Change> changes,
                            const std::function<void(UndoRecord&)>& complete = {});

  Result<void> end(const Value& super);  // lets nodes mount again

 private:
  Result<meta::TxnReply> send(const meta::Txn& txn);
  Result<void> commit(std::vector<meta::Compare> compares, const std::vector<UndoRecord>& records,
                      const Value& next_token);
  std::vector<meta::Compare> guard() const;
  std::string new_token() const;

  meta::Kv& kv_;
  const meta::Keys& keys_;
  const std::string owner_;
  const Nanos timeout_;
  UndoFile* const undo_;
  std::string token_, marked_super_;
};

}  // namespace etcfs::repair
