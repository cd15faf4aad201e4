// InodeWriter: the changes of inodes and directories that several operations share. It also updates
// the journal record of a file with dirty data, which would otherwise restore the old attributes
// after a restart. No member blocks.
#pragma once

#include <string_view>

#include "cluster/lock_service.h"
#include "cluster/sharing/sharing.h"
#include "fs/file/file_io.h"
#include "fs/permissions/permissions.h"
#include "fs/request/attempt.h"
#include "fs/store/transaction.h"

namespace etcfs::fs {

class InodeWriter {
 public:
  struct Deps {
    const cluster::LockService& locks;
    const RecordStore& store;
    FileIo& io;
    cluster::Sharing& sharing;
  };
  explicit InodeWriter(const Deps& deps) : d_(deps) {}

  Transaction begin() const { return Transaction(d_.store); }
  // `edit` takes the record.
  template <class Edit>
  void change(Transaction& txn, InodeState& inode, Edit edit) {
    edit(txn.edit(inode));
    journal(inode);
  }
  // After Transaction::edit().
  void journal(const InodeState& inode) {
    if (inode.is_regular()) d_.io.keep(inode);
  }
  // The same in a transaction of its own. A removed inode changes in memory only; that is step 0.
  template <class Edit>
  StepNo commit(InodeState& inode, Edit edit, const Attempt* attempt = nullptr) {
    if (inode.gone()) {
      edit(inode.detached_record());
      return {};
    }
    Transaction txn = begin();
    change(txn, inode, edit);
    return attempt ? attempt->commit(txn) : txn.commit();
  }
  // Commits the result of permissions::remove_privileges(). True if the record has changed.
  bool remove_privileges(const Identity& who, InodeState& inode, bool set_id) {
    if (!permissions::loses_privileges(who, inode.rec(), set_id)) return false;
    commit(inode, [&](meta::Inode& rec) { permissions::remove_privileges(who, rec, set_id); });
    return true;
  }

  // Both also update the directory's times and link count.
  void add_name(Transaction& txn, FamilyState& dir, std::string_view name, Ino ino,
                std::uint32_t mode, WallTime when) {
    meta::Inode& rec = note_modified(txn, dir, when);
    rec.nlink += ino.is_directory();
    txn.put_entry(dir, name, {ino, rec.next_cookie++, entry_type(mode)});
  }
  void remove_name(Transaction& txn, FamilyState& dir, std::string_view name, WallTime when) {
    note_modified(txn, dir, when).nlink -= dir.names.find(name)->is_directory();
    txn.erase_entry(dir, name);
  }
  // The directory's entries have changed at `when`. Returns its record.
  meta::Inode& note_modified(Transaction& txn, FamilyState& dir, WallTime when) {
    if (d_.locks.contended(dir.family)) d_.sharing.note_contended_change(dir.family);
    meta::Inode& rec = txn.edit(*dir.dir());
    rec.mtime = rec.ctime = when;
    return rec;
  }

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
