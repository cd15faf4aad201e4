// FileTable: the cached files of one family, within the ranges that this node has locked.
//
// etcd can still show a file that this node has deleted, so its index keeps a tombstone. A complete
// table needs none, but the grant of another range makes it incomplete again. A tombstone therefore
// stays until its deletion has committed. No member blocks.
#pragma once

#include <cstdint>
#include <map>
#include <unordered_map>
#include <vector>

#include "cluster/lock_client.h"
#include "fs/cache/inode_state.h"
#include "fs/cache/maps.h"

namespace etcfs::fs {

class FileTable {
 public:
  using Inodes = std::map<std::uint32_t, InodeRef>;  // by index
  static constexpr StepNo kNotAppended{UINT64_MAX};

  const Inodes& all() const { return inodes_; }
  bool complete() const { return complete_; }
  std::uint64_t generation() const { return generation_; }
  InodeRef find(std::uint32_t index) const {
    const auto it = inodes_.find(index);
    return it == inodes_.end() ? nullptr : it->second;
  }
  // False if only etcd can tell whether the file exists.
  bool knows(std::uint32_t index) const {
    return complete_ || inodes_.contains(index) || tombstones_.contains(index);
  }
  // The cached files whose lock the release lowers.
  std::vector<InodeRef> concerned_by(const cluster::LockRelease& release) const;
  // Whether an operation still pins a deleted file whose lock the release lowers.
  bool has_pinned_deletion(const cluster::LockRelease& release);
  const std::vector<InodeRef>& pinned_deletions() const { return pinned_deletions_; }

  // A grant has added ranges. `complete`: all files of the locked ranges are cached now.
  void extend(bool complete) {
    generation_ = next_generation();
    complete_ = complete;
  }
  // The locks of these few files were lent, borrowed or given back. That happens too often for a
  // new generation, because no load of many files would finish.
  // `least` has each file's weaker mode, before or after.
  void note_moved(const cluster::FileModes& files, const cluster::FileModes& least);
  // For a read that began at this next_generation(): whether another node may have changed the
  // file's record meanwhile, or else its open references or advisory locks.
  bool was_unlocked(std::uint32_t index, std::uint64_t since) const {
    const auto it = moved_.find(index);
    return it != moved_.end() && it->second.unlocked > since;
  }
  bool has_moved(std::uint32_t index, std::uint64_t since) const {
    const auto it = moved_.find(index);
    return generation_ > since || (it != moved_.end() && it->second.changed > since);
  }
  void learn_absent(std::uint32_t index) {
    if (!inodes_.contains(index)) tombstones_.try_emplace(index, StepNo{});
  }
  unsigned count_single_load() { return ++single_loads_; }
  // Notes a load. False if files have been dropped and this one is far from the previous load: its
  // neighbours would then only displace others.
  bool expects_neighbours(std::uint32_t index, std::uint32_t distance) {
    const std::uint32_t previous = std::exchange(last_load_, index);
    return !trimmed_ || std::max(index, previous) - std::min(index, previous) <= distance;
  }

 private:
  friend class MetadataCache;  // counts the inodes, and knows which steps have committed

  void insert(const InodeRef& file);
  void erase(const InodeState& file, StepNo by);
  // Removes the tombstones up to this step if there are many.
  void sweep_tombstones(StepNo committed);
  void forget(const InodeState& file, bool ends_loads);
  void keep_only(const cluster::FileModes& keep);
  void drop_moved(const cluster::LockRelease& release);

  bool complete_ = false, trimmed_ = false;
  std::uint32_t last_load_ = 0;
  unsigned single_loads_ = 0;
  std::uint64_t generation_ = next_generation();
  Inodes inodes_;
  std::unordered_map<std::uint32_t, StepNo> tombstones_;  // with the deleting step
  struct Move {
    std::uint64_t changed = 0, unlocked = 0;
  };
  std::unordered_map<std::uint32_t, Move> moved_;
  std::size_t tombstone_sweep_ = kLeastSweep;
  std::vector<InodeRef> pinned_deletions_;
};

}  // namespace etcfs::fs
