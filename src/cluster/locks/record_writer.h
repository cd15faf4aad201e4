// Changes this node's lock records through the commit stream, and the table's copy along with them.
// The stream applies each change exactly once, after all that was done under the lock.
#pragma once

#include <functional>
#include <span>
#include <string>
#include <vector>

#include "cluster/locks/lock_store.h"
#include "cluster/locks/lock_table.h"

namespace etcfs::cluster::locks {

class RecordWriter {
 public:
  // Operations to leave free in a transaction, besides a list of grants or other keys.
  static constexpr std::size_t kSpareOps = 8;

  RecordWriter(LockTable& table, LockStore& store, meta::CommitStream& stream,
               LockCounters& counters, std::uint64_t generation);

  // Adds to `step` the replacement of the main record and the grants by one record of `modes`. The
  // caller must append the step. No direct transaction starts until it has committed.
  void replace(meta::Step& step, FamilyLock& lock, const LockModes& modes);
  // The same in a step of its own, which also deletes as many of `stray_keys` as fit.
  void rewrite(FamilyLock& lock, const LockModes& modes, std::vector<std::string> stray_keys = {});
  // Appends the record that must have committed before this node borrows a file.
  StepNo store_borrowers_record(FamilyLock& lock);
  // Ends the other loans. The node must accept no further one under this record (L1).
  void narrow_borrowers_record(meta::Step& step, FamilyLock& lock, const LockModes& kept);
  // Gives up the node's request and any grant for it. A change of the record must follow at once.
  void withdraw_request(FamilyLock& lock);
  // Rewrites the records if etcd differs from the table. The caller holds a Change. Blocks.
  void repair(FamilyLock& lock);

  // See the methods of LockService with these names.
  FamilyLock& adopt(meta::Step& step, Family family);
  void abandon(meta::Step& step, Family family);
  Result<void> mark_in_place(std::span<const Ino> files);
  Result<void> remove_marks(const std::function<bool(Family)>& chosen);

  // Numbers a request and makes it pending. The caller stores it.
  Request issue_request(FamilyLock& lock, const LockModes& modes, Revision basis = {});

 private:
  // Keeps direct transactions from starting until the step has committed.
  void follow(meta::Step& step, FamilyLock& lock);

  LockTable& table_;
  LockStore& store_;
  meta::CommitStream& stream_;
  LockCounters& counters_;
  const bool restarted_;
  Serial last_serial_;
};

}  // namespace etcfs::cluster::locks
