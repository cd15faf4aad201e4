#include "fs/lifetime/orphan_reaper.h"

#include <memory>
#include <string>

#include "base/log.h"
#include "meta/paged_range.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kOrphanReadTimeout = 30s;
constexpr Nanos kLongLockWait = 3s, kLockWaitCheck = 500ms;

}  // namespace

void OrphanReaper::drop_link(InodeRef inode, WallTime when, Transaction& txn) {
  InodeState& file = *inode;
  if (file.gone()) return;  // damaged: its records stay for fsck
  ETCFS_ASSERT(file.rec().nlink > 0);
  meta::Inode& rec = txn.edit(file);
  rec.ctime = when;
  if (--rec.nlink > 0) return d_.writer.journal(file);
  const Ino ino = file.ino;
  d_.kernel.note_last_unlink(file);
  if (!d_.opens.is_open(ino) && !d_.kernel.retain(ino) && d_.deleter.try_delete(inode, txn)) return;
  d_.attempts.escrow.ledger().expect_deletion(file);
  txn.put_orphan(ino);
  d_.writer.journal(file);
  if (!d_.opens.is_open(ino)) enqueue(ino);
}

void OrphanReaper::delete_orphan(const InodeRef& inode) {
  const Ino ino = inode->ino;
  const LockMode held = d_.cache.file_lock(ino);
  d_.attempts.escrow.ledger().expect_deletion(*inode);
  Transaction txn(d_.store);
  if (held != LockMode::kExclusive || !d_.lease.valid() || !d_.deleter.try_delete(inode, txn))
    return enqueue(ino);
  txn.erase_orphan(ino);
  txn.commit();
}

// A PendingFree exists without a gap from the close to the deletion. Otherwise this node could tell
// a peer that no more space is coming, and the peer would return ENOSPC.
void OrphanReaper::check_after_close(Ino ino, StepNo dropped) {
  const auto pending = std::make_shared<block::Space::PendingFree>(d_.space);
  d_.lifecycle.spawn([this, ino, dropped, pending] {
    if (!d_.stream.wait_committed(dropped)) return;
    auto orphan =
        d_.kv.range({.key = d_.keys.orphan(ino)}, Revision{}, rt::now() + kOrphanReadTimeout);
    if (!orphan || orphan->kvs.empty()) return;  // after a failed read, the next scan finds it
    enqueue(ino);
  });
}

void OrphanReaper::enqueue(Ino ino) {
  if (!pending_free_ && !lock_wait_began_) pending_free_.emplace(d_.space);
  queue_.push_back(ino);
  d_.lifecycle.wake_workers();
}

Result<void> OrphanReaper::scan() {
  const std::string prefix = d_.keys.all("orphan");
  meta::PagedRange pages(
      {.key = prefix, .end = meta::prefix_end(prefix), .limit = 1000, .keys_only = true});
  for (;;) {
    ETCFS_TRY(auto reply, d_.kv.range(pages.request(), Revision{}, rt::now() + kOrphanReadTimeout));
    for (const auto& kv : reply.kvs)
      if (auto ino = d_.keys.parse_orphan(kv.key)) enqueue(*ino);
    pages.advance(reply);
    if (pages.done()) return {};
  }
}

void OrphanReaper::run() {
  for (;;) {
    d_.lifecycle.wait_for_work([&] { return !queue_.empty(); });
    if (queue_.empty()) return;
    std::vector<Ino> batch;
    batch.swap(queue_);
    for (Ino ino : batch) {
      // Other nodes scan the orphans after this one has left.
      if (d_.lifecycle.stopping()) return pending_free_.reset();
      auto r = reap(ino);
      end_lock_wait();
      if (!r && r.error() == Reason::kWouldBlock)
        enqueue(ino);
      else if (!r && r.error() != Reason::kFenced && r.error() != Reason::kShutdown)
        ETCFS_LOG_WARN("cannot delete an inode without links; its space stays in use",
                       log::field("ino", ino.v), log::field("reason", reason_name(r.error())));
    }
    if (queue_.empty()) pending_free_.reset();
  }
}

// The lock's holder may have a writer that waits for space. Each of its attempts would in turn wait
// for this deletion.
void OrphanReaper::begin_lock_wait() {
  if (!lock_wait_began_) lock_wait_began_ = rt::now();
  if (std::exchange(watching_lock_wait_, true)) return;
  d_.lifecycle.spawn([this] {
    while (d_.lifecycle.sleep_for(kLockWaitCheck) && lock_wait_began_) {
      if (!pending_free_) continue;
      // A wait for etcd does not count, or an outage would end in ENOSPC.
      const auto probe = d_.kv.range({.key = d_.keys.super(), .keys_only = true}, Revision{},
                                     rt::now() + kLockWaitCheck);
      if (!lock_wait_began_) break;
      if (!probe) lock_wait_began_ = rt::now();
      if (rt::now() >= *lock_wait_began_ + kLongLockWait) pending_free_.reset();
    }
    watching_lock_wait_ = false;
  });
}

void OrphanReaper::end_lock_wait() {
  lock_wait_began_.reset();
  if (!pending_free_) pending_free_.emplace(d_.space);
}

Result<void> OrphanReaper::reap(Ino ino) {
  const bool asked = unused_by_senders_.erase(ino) > 0;
  const bool foreign = d_.cache.file_lock(ino) == LockMode::kNone || d_.cache.borrows(ino.family());
  if (foreign && d_.pass_on(ino)) return {};
  ETCFS_CHECK(d_.stream.wait_room(meta::Work::kDeletion));
  for (bool refreshed = false;;) {
    Attempt a(d_.attempts);
    a.see_uncommitted();
    auto inode = a.owned_inode(ino);
    if (!inode && inode.error() == Reason::kRetry) {
      begin_lock_wait();
      ETCFS_CHECK(a.satisfy());
      continue;
    }
    end_lock_wait();
    if (!inode && inode.error() == Reason::kCorrupt) return Reason::kCorrupt;
    if (!inode) {  // another node has deleted it
      Transaction txn(d_.store);
      txn.erase_orphan(ino);
      txn.commit();
      return {};
    }
    // Without a lease, the cached state may be stale.
    if (!d_.lease.valid()) {
      ETCFS_CHECK(d_.lease.wait());
      continue;
    }
    InodeRef ref = *inode;
    FamilyState& fam = d_.cache.family(ino.family());
    if (ref->rec().nlink > 0 || d_.opens.is_open(ino) || d_.kernel.retain(ino)) return {};
    if (!asked && d_.cache.has_unknown_users(fam)) {
      d_.ask_senders(fam, ino);
      return {};
    }
    if (fam.peers.is_open(ino)) {
      // The references date from the lock grant. refresh() commits the orphan key first, so a node
      // that closes the file later finds that key.
      if (refreshed) return {};
      const auto kept = d_.attempts.locks.reserve({{ino.family()}});
      ETCFS_TRY(refreshed, d_.open_refs.refresh(ino));
      continue;
    }
    return d_.deleter.delete_orphan(ref);
  }
}

}  // namespace etcfs::fs
