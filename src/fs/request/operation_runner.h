// OperationRunner: the retry loop of all operations (docs/architecture/requests.md).
//
// An operation's body uses only memory and never blocks. Either it completes its checks and
// changes, or it notes in its Attempt what is missing and returns kRetry. The runner then fetches
// that and starts the body again. Bodies are therefore atomic, and operations need no mutexes. An
// operation on file data, which must block, pins the inode that its body has returned.
#pragma once

#include <cstdint>

#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/request/attempt.h"
#include "fs/request/forced_sync.h"
#include "meta/commit_stream.h"
#include "rt/cancel.h"

namespace etcfs::fs {

enum class Access {
  kRead,
  kChange,    // first waits for room in the commit stream and in etcd
  kCreate,    // likewise, as another kind of meta::Work
  kRewrite,   // likewise
  kDelete,    // likewise
  kWriteback  // of mapped pages, which must also be accepted without a valid lease
};

inline meta::Work work_of(Access change) {
  if (change == Access::kCreate) return meta::Work::kCreation;
  if (change == Access::kRewrite) return meta::Work::kRewrite;
  return change == Access::kDelete ? meta::Work::kDeletion : meta::Work::kOverwrite;
}

class OperationRunner {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const block::Space& space;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    const Attempt::Deps& attempts;
    const ForcedSync& forced_sync;
    bool sync_mount;
  };
  explicit OperationRunner(const Deps& deps) : d_(deps) {}

  // Blocks. `body` takes an Attempt& and returns a Result.
  template <class Body>
  auto run(Access access, Body&& body) -> decltype(body(std::declval<Attempt&>())) {
    rt::assert_in_fiber();
    const GatePass pass = d_.lifecycle.enter();
    if (!pass) return Reason::kShutdown;
    operations_++;
    if (access != Access::kRead && access != Access::kWriteback)
      ETCFS_CHECK(d_.stream.wait_room(work_of(access)));
    for (Attempt::Progress progress;;) {
      if (access != Access::kWriteback && !d_.lease.valid()) ETCFS_CHECK(d_.lease.wait());
      if (rt::cancelled()) return Reason::kInterrupted;
      Attempt attempt(d_.attempts, &progress);
      if (access == Access::kWriteback) attempt.see_uncommitted();
      auto result = [&] {
        const rt::NoBlockScope atomic;
        return body(attempt);
      }();
      if (result || result.error() != Reason::kRetry) {
        attempt.served();
        return result;
      }
      if (auto r = attempt.satisfy(); !r) {
        ETCFS_CHECK(d_.lease.wait());  // see LeaseMonitor::failure()
        return std::move(r).failure();
      }
    }
  }
  // For a change that may free quota, and whose reply has no timeouts. No node lacks that quota
  // once this returns.
  template <class Body>
  auto run_freeing(Access access, Body&& body) {
    std::uint64_t mark = 0;
    auto result = run(access, [&](Attempt& a) {
      mark = quota().frees();
      return body(a);
    });
    if (result) quota().await_announcements(mark);
    return result;
  }
  QuotaEscrow& quota() const { return d_.attempts.escrow; }
  VolumeAccess& access() const { return d_.attempts.access; }
  // The inode, whose lock is held until the caller blocks.
  Result<InodeRef> lock_inode(Access access, Ino ino, LockMode mode) {
    return run(access, [&](Attempt& a) { return a.inode(ino, mode); });
  }
  // The same for a change of a file's data. kInvalid unless it is a regular file.
  Result<InodeRef> regular_for_change(Ino ino) {
    return run(Access::kChange,
               [&](Attempt& a) { return a.regular_file(ino, LockMode::kExclusive); });
  }

  Pin pin(InodeRef inode, Pin::For what = Pin::For::kChange) const {
    return Pin(d_.attempts.cache, std::move(inode), what);
  }

  // Whether a change that has failed under its pin must drop the pin and start again. A release
  // that waits for the pin may have kept another node from deleting a file, and so from making
  // room.
  bool may_find_space(Ino file, Reason failure, unsigned attempt) const {
    constexpr unsigned kAttempts = 3;
    return failure == Reason::kNoSpace && (attempt < kAttempts || d_.space.arenas_returning()) &&
           d_.attempts.cache.file_lock(file) != LockMode::kExclusive;
  }

  bool is_sync_mount() const { return d_.sync_mount || d_.forced_sync.covers_all(); }
  // True if a change of this file or directory has to commit before its reply.
  bool is_synchronous(Ino changed) const { return d_.sync_mount || d_.forced_sync.covers(changed); }
  // In that case, waits until the step has committed; step 0 is none. The lock may be released
  // during that wait, so the reply loses its timeouts.
  Result<void> finish(Ino changed, StepNo step) const;
  Result<Entry> finish(Ino changed, StepNo step, Entry entry) const;
  std::uint64_t operations() const { return operations_; }

 private:
  const Deps d_;
  std::uint64_t operations_ = 0;
};

inline Result<void> OperationRunner::finish(Ino changed, StepNo step) const {
  if (!is_synchronous(changed) || step.v == 0) return {};
  if (auto* request = RequestContext::current()) request->clear_timeouts();
  // After fencing, the next epoch answers from the reply cache.
  return d_.stream.wait_committed(step);
}

inline Result<Entry> OperationRunner::finish(Ino changed, StepNo step, Entry entry) const {
  if (is_synchronous(changed)) entry.entry_timeout = entry.attr_timeout = Nanos{0};
  ETCFS_CHECK(finish(changed, step));
  return entry;
}

}  // namespace etcfs::fs
