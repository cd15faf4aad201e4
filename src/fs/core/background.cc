// Work nobody waits for: deleting what has no name and no user any more, walking ahead, the budget.
#include <algorithm>

#include "base/log.h"
#include "fs/core/core.h"
#include "meta/paged_range.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kDeadline = std::chrono::seconds(30);
}  // namespace

void Core::queue_reap(Ino ino) {
  reap_queue.push_back(ino);
  this->lifecycle.wake_workers();
}

void Core::reap_loop() {
  for (;;) {
    this->lifecycle.wait_for_work([&] { return !reap_queue.empty(); });
    if (reap_queue.empty()) return;
    const block::Space::PendingFree pending(d.space);
    std::vector<Ino> batch;
    batch.swap(reap_queue);
    for (Ino ino : batch) {
      if (this->lifecycle.stopping()) return;  // others walk over orphan/ when we have left
      auto r = reap(ino);
      if (!r && r.error() != Reason::kFenced && r.error() != Reason::kShutdown)
        ETCFS_LOG_WARN("an unused inode could not be deleted; it stays in orphan/",
                       log::field("ino", ino.v), log::field("reason", reason_name(r.error())));
    }
  }
}

// Deletes an inode without names if nobody has it open, here or elsewhere; checked under X of it.
Result<void> Core::reap(Ino ino) {
  ETCFS_CHECK(d.stream.wait_room());
  for (bool looked = false;;) {
    Attempt a(this->attempts);
    auto inode = a.inode(ino, LockMode::kExclusive);
    if (!inode && inode.error() == Reason::kRetry) {
      ETCFS_CHECK(a.satisfy());
      continue;
    }
    if (!inode && inode.error() == Reason::kCorrupt) return Reason::kCorrupt;
    if (!inode) {  // already gone: somebody else was faster; the key must not stay
      Transaction txn(store);
      txn.erase_orphan(ino);
      txn.commit();
      return {};
    }
    // What was read past the deadline may be what others have made of it since: then this does not
    // return.
    if (!this->lease.valid()) {
      ETCFS_CHECK(this->lease.wait());
      continue;
    }
    InodeRef ref = *inode;
    FamilyState& fam = this->cache.family(ino.family());
    if (ref->rec.nlink > 0 || this->opens.is_open(ino) || retainer.protect(ino)) return {};
    if (fam.held_elsewhere(ino)) {
      // So it was when we got the lock. The orphan key is committed first: whoever closes the file
      // after our look finds it.
      if (looked) return {};
      looked = true;
      ETCFS_CHECK(this->open_refs.refresh(ino));
      continue;
    }
    return this->deleter.delete_orphan(ref);
  }
}

// The last handle of a file is closed whose family we had given up with it open. The hold goes with
// step `dropped`: commit first and look afterwards (design section 8).
void Core::look_for_orphan(Ino ino, StepNo dropped) {
  const block::Space::PendingFree pending(d.space);
  if (!d.stream.wait_committed(dropped)) return;
  auto orphan = d.kv.range({.key = d.keys.orphan(ino)}, Revision{}, rt::now() + kDeadline);
  if (!orphan || orphan->kvs.empty()) return;  // unreadable: the walk over orphans finds it later
  queue_reap(ino);
}

Result<void> Core::walk_orphans() {
  const std::string prefix = d.keys.all("orphan");
  meta::PagedRange pages(
      {.key = prefix, .end = meta::prefix_end(prefix), .limit = 1000, .keys_only = true});
  for (;;) {
    ETCFS_TRY(auto reply, d.kv.range(pages.request(), Revision{}, rt::now() + kDeadline));
    for (const auto& kv : reply.kvs)
      if (auto ino = d.keys.parse_orphan(kv.key)) queue_reap(*ino);
    pages.advance(reply);
    if (pages.done()) return {};
  }
}

}  // namespace etcfs::fs
