// LockKey: this node's copy of plock/<ino>, and the transactions on that key. A newer value of the
// key replaces the file's list, unless the list is in memory.
#pragma once

#include "fs/advisory/lock_node.h"
#include "fs/damage/damage.h"
#include "meta/recovering_watch.h"

namespace etcfs::fs {

class LockFile;

class LockKey {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    MetadataCache& cache;
    Damage& damage;
    const LockNode& node;
  };
  enum class Sent { kDone, kMoved, kGone, kUnknown };
  LockKey(const Deps& deps, LockFile& file) : d_(deps), file_(file) {}

  Revision revision() const { return revision_; }
  bool stale() const { return revision_ == Revision{}; }  // the key must be read
  bool published() const { return published_; }           // by a step that may not have committed
  // The key's value, if it names a master and the file is in kShared.
  const std::optional<AdvisoryLocks>& delegated() const { return delegated_; }
  Time last_read() const { return last_read_; }
  Time last_foreign() const { return last_foreign_; }  // change by another node
  std::uint64_t uses() const { return uses_; }         // changes by this node since then

  // These block. The caller has the file's turn, except in kUnknown.
  Result<bool> read();  // false: there is no key; true also if the list has moved meanwhile
  Result<void> await_published();
  Result<void> make_current(bool in_doubt = false);  // kRetry: there is no key
  Result<Sent> send(const AdvisoryLocks* next);      // null: deletes the key
  // Writes the key unless it has changed, and reads it again. Nothing can arrive late.
  Result<void> replace(const AdvisoryLocks& next);
  Result<void> create_empty();  // the caller reads the key next, and repeats this if it is absent

  // The key is deleted. in_doubt: it is not known which entries this node had there.
  Result<void> gone(bool in_doubt = false);
  meta::RecoveringWatch watch(const std::uint64_t& era);  // ignores events outside of that era
  // Moves the list out of memory. The caller appends the result, or calls append_put(), at once.
  meta::Mutation publish(const AdvisoryLocks& value);
  StepNo append_put(bool if_exists);  // of the published value; false: only if the key is absent
  StepNo append_delete();             // under X, with an empty list in memory

  void reset();  // the list was found without a read of the key
  void invalidate() { revision_ = {}; }
  void supersede() { floor_ = std::max(floor_, revision_); }  // by this node's mastership
  void on_mode_changed() { delegated_.reset(); }

 private:
  std::string name() const;
  Result<bool> take_answer(const meta::TxnReply& reply);
  Result<void> adopt(const meta::KeyValue& kv);

  const Deps& d_;
  LockFile& file_;
  Revision revision_;
  Revision floor_;  // values up to this revision no longer count
  bool published_ = false;
  std::string own_value_;  // the value that this node has put last, or is putting
  std::optional<AdvisoryLocks> delegated_;
  Time last_read_{}, last_foreign_{};
  std::uint64_t uses_ = 0;
};

}  // namespace etcfs::fs
