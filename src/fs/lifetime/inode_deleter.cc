#include "fs/lifetime/inode_deleter.h"

#include <sys/stat.h>

#include "base/log.h"

namespace etcfs::fs {

bool InodeDeleter::try_delete(const InodeRef& inode, Transaction& txn) {
  InodeState& file = *inode;
  const Ino ino = file.ino;
  FamilyState& fam = d_.cache.family(ino.family());
  if (d_.opens.is_open(ino) || fam.peers.is_open(ino) || file.pins.any()) return false;
  if (d_.cache.has_unknown_users(fam)) return false;
  d_.advisory.erase_witnesses(ino);
  const StepNo before = d_.stream.last_appended();
  if (file.is_regular()) {
    if (d_.io.deletion_may_block(file)) return false;
    const Result<void> added = d_.io.add_deletion(inode, txn);
    ETCFS_ASSERT(added && d_.stream.last_appended() == before);
  } else {
    txn.erase_inode(file);
    // An open FIFO or device node outlives its retention on a kernel that cannot evict.
    if (!S_ISLNK(file.rec().mode)) d_.removed.add(ino, file.rec());
  }
  if (fam.peers.erase_lock_list(ino)) txn.erase_lock_list(ino);
  d_.advisory.forget(ino);
  d_.cache.delete_file(file, StepNo{before.v + 1});
  return true;
}

Result<void> InodeDeleter::delete_orphan(const InodeRef& inode) {
  const Ino ino = inode->ino;
  FamilyState& fam = d_.cache.family(ino.family());
  Pin pin(d_.cache, inode);
  // From here on, not even a file handle can reach the inode.
  d_.advisory.erase_witnesses(ino);
  d_.advisory.forget(ino);
  d_.cache.delete_file(*inode, FileTable::kNotAppended);
  Transaction txn(d_.store);
  if (inode->is_regular()) {
    const auto gives_way = [&] {
      return d_.cache.file_lock(ino) != LockMode::kExclusive || d_.limits.stops_deletion();
    };
    if (auto r = d_.io.add_deletion(inode, txn, gives_way); !r) {
      // An unmount or a fence leaves the rest to the next reaper.
      if (r.error() != Reason::kWouldBlock && r.error() != Reason::kShutdown &&
          r.error() != Reason::kFenced)
        ETCFS_LOG_ERROR("cannot free the blocks of a removed file; run etcfsctl check",
                        log::field("ino", ino.v), log::field("reason", reason_name(r.error())));
      d_.cache.cancel_deletion(ino);  // each finished slice has committed
      return r;
    }
  } else {
    txn.erase_inode(*inode);
  }
  txn.erase_orphan(ino);
  if (fam.peers.erase_lock_list(ino)) txn.erase_lock_list(ino);
  d_.cache.deleted_by(ino, txn.commit());
  return {};
}

void InodeDeleter::delete_directory(FamilyState& fam, Transaction& txn) {
  InodeRef dir = fam.dir();
  txn.erase_inode(*dir);
  const meta::Inode rec = dir->rec();
  d_.removed.add(dir->ino, rec);
  d_.cache.delete_directory(fam);
  const LockModes all{LockMode::kExclusive, LockMode::kExclusive};
  const bool open = !d_.opens.in_family(fam.family).empty();
  if (fam.files.complete() && fam.files.all().empty() && rec.birth_family == fam.family && !open &&
      !fam.pins.any() && !fam.peers.has_opens() && !d_.cache.is_releasing(fam.family) &&
      d_.locks.usable(fam.family) == all) {
    const Family f = fam.family;
    d_.prefetcher.note_dropped(fam);
    d_.locks.abandon(txn.step(), f);
    d_.cache.drop_family(f);
  } else {
    d_.cache.without_directory().insert(fam.family);
  }
}

}  // namespace etcfs::fs
