// SharedMemory: mapped files that programs on several nodes use as shared memory, like the index of
// SQLite's WAL and the lock file of LMDB
// (docs/architecture/advisory-locks.md#mapped-files-as-shared-memory).
//
// Such programs never sync the file. Each holds a read lock while it is attached, and they rebuild
// the contents only if nobody is. A node therefore has a mark in the file's use list while the
// memory and the files beside it may disagree. After its death, that mark stops the survivors.
#pragma once

#include <map>
#include <set>

#include "fs/advisory/advisory.h"
#include "fs/advisory/host/host_locks.h"
#include "fs/advisory/host/use_lists.h"
#include "fs/data/syncer.h"
#include "fs/kernel/coherence.h"

namespace etcfs::fs {

class SharedMemory {
 public:
  struct Deps {
    KernelCoherence& kernel;
    HostLocks* host;  // null: there are no marks
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    const MetadataCache& cache;
    const OpenFileTable& opens;
    Advisory& advisory;
    UseLists& lists;
    Syncer& syncer;
  };
  explicit SharedMemory(const Deps& deps) : d_(deps) {}

  void start();          // after the lists
  void adopt_holders();  // of the locks that a restart or rejoin has kept

  // The request locks a file on which a dead node has left its mark.
  bool forbids(Ino ino, const LockRequest& request) const;
  void after_grant(Ino ino) { track(ino); }
  // kIo if the pages of the file must not reach a program that could use them without a lock call.
  Result<void> check_read(Ino ino) const;

  // All block. admit() stores the mark that the access needs, and refuses the changes of programs
  // that are attached to damaged memory.
  Result<void> admit(const ProgramAccess& access);
  // Refuses a lock on damaged memory, unless it is the first. If the request ends a write lock,
  // makes the stores of the file's mappings durable.
  Result<void> before_lock_change(Ino ino, const LockRequest& request);
  void after_release(Ino ino);  // of a lock or a descriptor

 private:
  struct Attachment {
    bool unlocks = false;  // its programs lock each transaction, and not only their presence
    bool changed = false;  // a file beside it has changed since the last sync
    bool mapped = false;   // as /proc has shown
    bool marked = false;
    bool syncing = false;      // so that the mark can go
    std::set<Ino> neighbours;  // that have changed
    Time next_probe{};
  };

  bool is_damaged(Ino ino) const;
  bool is_attached(Ino ino) const;
  bool has_write_lock(Ino ino) const;
  void track(Ino ino);
  void on_list_changed(Ino ino);
  void stop_users(Ino ino);
  template <class Visit>
  Result<void> for_neighbours(const std::set<Ino>& files, Ino target, Visit visit);
  Result<void> refuse_holder(Ino ino, std::int32_t thread) const;
  Result<void> note_neighbour_change(Ino ino, const ProgramAccess& access);
  void note_mapped_write(Ino ino);
  Result<void> mark(Ino ino);
  Result<void> store_mark(Ino ino);
  Result<void> admit_first_user(Ino ino, const LockRequest& request);
  Result<void> sync(Ino ino);

  const Deps d_;
  std::map<Ino, Attachment> attached_;  // and detached files whose mark has yet to go
  std::set<Ino> in_transaction_;        // those whose programs may be in one
  std::set<Ino> damaged_;
};

}  // namespace etcfs::fs
