// RemovedInodes: the last attributes of deleted inodes that the kernel may still use, such as a
// working directory or an open FIFO. They are kept until the kernel forgets the inode.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <unordered_map>
#include <utility>

#include "fs/cache/family.h"

namespace etcfs::fs {

class RemovedInodes {
 public:
  explicit RemovedInodes(std::function<bool(Ino)> in_use) : in_use_(std::move(in_use)) {}

  void add(Ino ino, meta::Inode rec);
  bool contains(Ino ino) const { return removed_.contains(ino); }
  // Null if the inode is not known to be deleted.
  InodeRef find(Ino ino) const {
    const auto it = removed_.find(ino);
    return it == removed_.end() ? nullptr : it->second;
  }
  void erase(Ino ino) { removed_.erase(ino); }

  // Remembers a directory whose lock this node does not hold, in case another node removes it.
  void note_unlocked(Ino ino, meta::Inode rec);
  void note_locked(Ino ino, bool exists);

 private:
  template <class Map>
  void sweep_unreferenced(Map& map, std::size_t& at) {
    sweep(map, at, [this](const auto& entry) { return !in_use_(entry.first); });
  }

  const std::function<bool(Ino)> in_use_;  // by the kernel
  std::unordered_map<Ino, InodeRef> removed_;
  std::map<Ino, meta::Inode> unlocked_;
  std::size_t removed_sweep_ = kLeastSweep, unlocked_sweep_ = kLeastSweep;
};

inline void RemovedInodes::add(Ino ino, meta::Inode rec) {
  sweep_unreferenced(removed_, removed_sweep_);
  rec.nlink = 0;
  removed_[ino] = std::make_shared<InodeState>(ino, std::move(rec), InodeState::Origin::kDetached);
}

inline void RemovedInodes::note_unlocked(Ino ino, meta::Inode rec) {
  sweep_unreferenced(unlocked_, unlocked_sweep_);
  unlocked_.insert_or_assign(ino, std::move(rec));
}

inline void RemovedInodes::note_locked(Ino ino, bool exists) {
  auto known = unlocked_.extract(ino);
  if (known && !exists) add(ino, std::move(known.mapped()));
}

}  // namespace etcfs::fs
