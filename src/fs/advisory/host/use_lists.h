// UseLists: for each inode, the nodes that use it in a way for which the kernel sends no request:
// with a flock on a directory, or as shared memory. Each list is one key in etcd, and every node
// has a copy of all lists (docs/architecture/advisory-locks.md#use-lists).
//
// Only the watch changes the copy. A node that sees its own change has therefore seen every
// earlier one.
#pragma once

#include <functional>
#include <map>
#include <set>

#include "cluster/membership.h"
#include "fs/advisory/lock_list.h"
#include "fs/store/record_reader.h"
#include "meta/guard.h"
#include "meta/recovering_watch.h"

namespace etcfs::fs {

class UseLists {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Keys& keys;
    const meta::Guard& guard;
    meta::CommitStream& stream;
    const cluster::Membership& membership;
    Lifecycle& lifecycle;
    const RecordReader& reader;
  };
  struct Stored {
    AdvisoryLocks list;
    Revision revision;
  };
  explicit UseLists(const Deps& deps);

  // `listener` runs for each change of a list, and for all lists when an epoch ends. It must not
  // block.
  void listen(std::function<void(Ino)> listener) { listeners_.push_back(std::move(listener)); }
  Result<void> start();  // blocks until the copy is complete
  void on_epoch_raised();

  const std::map<Ino, Stored>& all() const { return lists_; }
  const AdvisoryLocks& find(Ino ino) const;  // empty if there is no key
  Revision last_event() const { return last_event_; }
  void await_revision(Revision revision, Time deadline);  // blocks
  // Blocks until `edit` no longer changes the copy. It may run many times. kFenced, kShutdown.
  Result<void> change(Ino ino, const std::function<void(AdvisoryLocks&)>& edit);

  AdvisoryLock own_entry(bool exclusive) const;
  bool is_own(const AdvisoryLock& entry) const { return same_owner(entry, own_entry(false)); }
  bool has_ended(const AdvisoryLock& entry) const;  // its epoch

 private:
  Result<void> store(Ino ino, const AdvisoryLocks& next);
  void follow();
  Result<void> load();
  void apply(const meta::KeyValue& kv);
  void notify(Ino ino);

  const Deps d_;
  std::vector<std::function<void(Ino)>> listeners_;
  std::map<Ino, Stored> lists_;
  Revision last_event_, last_read_;
  std::set<Ino> changing_;  // one change of a list at a time
  std::set<Ino> awaited_;   // the event that follows a change has not arrived
  bool reload_ = false;
  rt::Condition changed_;
  meta::RecoveringWatch watch_;
};

}  // namespace etcfs::fs
