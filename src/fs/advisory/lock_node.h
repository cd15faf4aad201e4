// LockNode: this node as a party to the lock lists. It tells which entries are its own and which
// are dead, and whether the node still runs. No member blocks.
#pragma once

#include <algorithm>

#include "fs/advisory/lock_list.h"
#include "fs/advisory/tenures.h"
#include "fs/cache/metadata_cache.h"
#include "fs/types.h"

namespace etcfs::fs {

class LockNode {
 public:
  struct Deps {
    const meta::Guard& guard;
    const cluster::Membership& membership;
    const MetadataCache& cache;
    const Tenures& tenures;
    std::uint64_t generation;
  };
  explicit LockNode(const Deps& deps) : d_(deps) {}

  peer::PeerId self() const { return {d_.guard.node(), d_.guard.epoch()}; }
  LockMode family_lock(Ino ino) const { return d_.cache.file_lock(ino); }  // as usable now
  Result<void> going() const { return d_.tenures.may_wait(); }
  void stop() { stopping_ = true; }
  bool stopping() const { return stopping_; }
  std::uint64_t next_serial() { return ++serial_; }
  std::uint64_t next_wait_serial() { return (d_.generation << 32) + next_serial(); }

  AdvisoryLock lock_of(const LockRequest& request) const {
    return {.node = d_.guard.node(),
            .epoch = d_.guard.epoch(),
            .flock = request.kind == LockRequest::Kind::kFlock,
            .owner = request.owner,
            .start = request.start,
            .end = request.end,
            .exclusive = request.type == LockRequest::Type::kWrite,
            .pid = request.pid};
  }
  bool ours(const AdvisoryLock& lock) const {
    return lock.epoch == d_.guard.epoch() && lock.node == d_.guard.node();
  }
  bool dead(const AdvisoryLock& lock) const { return !current(lock.node, lock.epoch); }
  bool of_fenced_node(const AdvisoryLock& lock) const {  // another one
    return lock.node != d_.guard.node() && (is_placeholder(lock) || dead(lock));
  }
  // A wait of a process that had this epoch before. Its request comes again, as a new one.
  bool orphaned(const AdvisoryLock& wait) const {
    return ours(wait) && wait.serial < d_.generation << 32;
  }

  bool waits_in(const AdvisoryLocks& list) const { return any(list.waiting, &LockNode::ours); }
  bool owns(const AdvisoryLocks& list) const {
    return any(list.held, &LockNode::ours) || waits_in(list);
  }
  bool others_in(const AdvisoryLocks& list) const {  // or a wait of any node
    return !list.waiting.empty() ||
           std::ranges::any_of(list.held, [this](const auto& h) { return !ours(h) && !dead(h); });
  }
  bool orphans_in(const AdvisoryLocks& list) const {
    return any(list.waiting, &LockNode::orphaned);
  }
  bool dead_in(const AdvisoryLocks& list) const {
    return any(list.held, &LockNode::dead) || any(list.waiting, &LockNode::dead);
  }
  bool drop_dead(AdvisoryLocks& list) const {
    return fs::drop_dead(list, [this](const NodeName& n, Epoch e) { return current(n, e); });
  }

 private:
  using Test = bool (LockNode::*)(const AdvisoryLock&) const;
  bool any(const std::vector<AdvisoryLock>& entries, Test test) const {
    return std::ranges::any_of(entries, std::bind_front(test, this));
  }
  bool current(const NodeName& node, Epoch epoch) const {
    if (node == d_.guard.node()) return epoch == d_.guard.epoch();
    return d_.membership.is_current(node, epoch);
  }

  const Deps d_;
  std::uint64_t serial_ = 0;  // of waits and delegations
  bool stopping_ = false;
};

}  // namespace etcfs::fs
