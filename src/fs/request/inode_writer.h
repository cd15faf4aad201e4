// InodeWriter: stores changed attributes. Beyond Transaction::put_inode(), it updates the journal
// record of a file with dirty data, which would otherwise restore the old attributes after a
// restart. No member blocks.
#pragma once

#include "cluster/lock_service.h"
#include "fs/cache/contention_hints.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/permissions/permissions.h"
#include "fs/request/reply_cache.h"
#include "fs/store/transaction.h"

namespace etcfs::fs {

class InodeWriter {
 public:
  struct Deps {
    KernelCoherence& kernel;
    cluster::LockService& locks;
    const RecordStore& store;
    FileIo& io;
    ContentionHints& hints;
    ReplyCache& reply_cache;
  };
  explicit InodeWriter(const Deps& deps) : d_(deps) {}

  void put(Transaction& txn, InodeState& inode);
  // Stores a directory whose entries changed at `when`.
  void put_modified(Transaction& txn, InodeState& dir, WallTime when);
  // Commits the record as the result of the caller's request. A removed inode changes in memory
  // only, and the result is then step 0.
  StepNo commit_attributes(const Caller& caller, InodeState& inode);
  // Applies permissions::remove_privileges() and commits the result.
  void remove_privileges(const Caller& caller, InodeState& inode, bool set_id);

 private:
  const Deps d_;
};

inline void InodeWriter::put(Transaction& txn, InodeState& inode) {
  if (inode.is_regular()) d_.io.keep(inode);
  txn.put_inode(inode);
}

inline void InodeWriter::put_modified(Transaction& txn, InodeState& dir, WallTime when) {
  dir.rec.mtime = dir.rec.ctime = when;
  if (d_.locks.contended(dir.ino.family())) d_.hints.note_changed(dir.ino.family());
  txn.put_inode(dir);
}

inline StepNo InodeWriter::commit_attributes(const Caller& caller, InodeState& inode) {
  if (inode.gone) return {};
  Transaction txn(d_.store);
  put(txn, inode);
  d_.reply_cache.record(caller, inode.ino);
  return txn.commit();
}

inline void InodeWriter::remove_privileges(const Caller& caller, InodeState& inode, bool set_id) {
  if (!permissions::remove_privileges(caller, inode.rec, set_id)) return;
  Transaction txn(d_.store);
  put(txn, inode);
  txn.commit();
  d_.kernel.attributes_changed(inode.ino);
}

}  // namespace etcfs::fs
