#include "fs/data/syncer.h"

#include "fs/lifecycle/task_set.h"
#include "rt/cancel.h"

namespace etcfs::fs {

Result<void> Syncer::fsync(Ino ino, Handle handle, bool data_only) {
  const OpenFileTable::Transfer transfer(d_.opens, ino);
  d_.kernel.note_no_write_in_progress(ino);
  ETCFS_CHECK(d_.opens.take_lock_loss(handle));
  ETCFS_CHECK(d_.kernel.prepare_fsync(ino, handle));
  d_.advisory.store_witnesses();  // they share this commit
  if (d_.stream.fenced()) return Reason::kFenced;
  const InodeRef target = d_.cache.find_file(ino);
  // An uncached file is clean: its changes were appended before its lock was released.
  if (target && target->is_regular()) {
    Pin pin(d_.cache, target);
    if (auto r = d_.io.flush(target, data_only); !r) {
      d_.opens.note_failed_writeback(ino, r.error());
      if (d_.stream.fenced()) return Reason::kFenced;
      ETCFS_CHECK(d_.lease.wait());
      // An earlier loss must not hide behind an error that ends when the pool has grown.
      if (r.error() != Reason::kDeviceFull) (void)d_.opens.take_write_error(handle);
      return r;
    }
  }
  ETCFS_CHECK(d_.stream.wait_committed(d_.stream.last_of_operations()));
  // If there was nothing to commit, etcd has not confirmed this node's epoch.
  ETCFS_CHECK(d_.lease.wait());
  return d_.opens.take_write_error(handle);  // a lock release may have lost data
}

// The write would wait for that commit anyway. The commit stream must count it as a waiter, or the
// two writers take turns instead of sharing each transaction. A longer wait is left to the write,
// which an interrupt or a soft mount can end.
void Syncer::join_forwarded_commit(Ino file) {
  if (!d_.lease.valid() || !d_.cache.uncommitted().affect(file, /*truncates=*/false)) return;
  TaskSet commit(d_.lifecycle);
  commit.start([this] { (void)d_.stream.sync(); });
  commit.wait_for(50ms);
}

// Changes that were lost with an epoch are not repeated, so the handle reports them.
Result<void> Syncer::fsyncdir(Handle handle) {
  ETCFS_CHECK(d_.opens.take_write_error(handle));
  ETCFS_CHECK(d_.stream.sync());
  return d_.lease.wait();  // as in fsync
}

Result<void> Syncer::sync_files(const std::vector<Ino>& files) {
  for (const Ino ino : files) {
    d_.kernel.wait_for_release(ino);
    if (d_.stream.fenced()) return Reason::kFenced;
    const InodeRef file = d_.cache.find_file(ino);
    if (!file || !file->is_regular()) continue;
    const Pin pin(d_.cache, file);
    if (const Result<void> flushed = d_.io.flush(file, /*data_only=*/true); !flushed) {
      d_.opens.note_failed_writeback(file->ino, flushed.error());
      return d_.lease.failure(flushed.error());
    }
  }
  ETCFS_CHECK(d_.stream.sync());
  return d_.lease.wait();  // as in fsync
}

Result<void> Syncer::sync() {
  const GatePass pass = d_.lifecycle.enter();
  if (!pass) return Reason::kShutdown;
  d_.kernel.await_forget();
  d_.kernel.write_back_mappings();
  const Result<void> written = d_.writeback.run();
  ETCFS_CHECK(d_.stream.sync());  // one file's error must not keep the others from being durable
  return written ? written : d_.lease.failure(written.error());
}

Result<void> Syncer::syncfs() {
  ETCFS_CHECK(sync());
  ETCFS_CHECK(d_.lease.wait());                      // as in fsync
  if (rt::cancelled()) return Reason::kInterrupted;  // nobody would receive the report
  if (d_.losses && d_.losses->take_unreported()) return Reason::kIo;
  return {};
}

}  // namespace etcfs::fs
