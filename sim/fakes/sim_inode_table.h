// SimInodeTable: the kernel's inodes with their lookup counts and users.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <utility>

#include "base/ids.h"

namespace etcfs::sim {

class SimInodeTable {
 public:
  // Receives each FORGET.
  void on_forget(std::function<void(Ino, std::uint64_t)> send) { send_forget_ = std::move(send); }
  void set_prunes(bool prunes) { prunes_ = prunes; }  // false: a kernel before 6.18
  bool prunes() const { return prunes_; }

  // A lookup reply has arrived, and its caller uses the inode until put().
  void get(Ino ino) {
    ++inodes_[ino].lookups;
    ++inodes_[ino].users;
  }
  // A path walk has found a cached name. False if the inode has been evicted, and the name with it.
  bool use(Ino ino) {
    const auto it = inodes_.find(ino);
    if (it != inodes_.end()) ++it->second.users;
    return it != inodes_.end();
  }
  // The inode stays cached under its name; after a local unlink, evict() follows.
  void put(Ino ino) { --inodes_.at(ino).users; }
  bool contains(Ino ino) const { return inodes_.contains(ino); }
  // False if the inode is in use.
  bool evict(Ino ino) {
    const auto it = inodes_.find(ino);
    if (it == inodes_.end()) return true;
    if (it->second.users > 0) return false;
    const std::uint64_t lookups = it->second.lookups;
    inodes_.erase(it);
    send_forget_(ino, lookups);
    return true;
  }

 private:
  struct Inode {
    std::uint64_t lookups = 0, users = 0;
  };
  std::map<Ino, Inode> inodes_;
  std::function<void(Ino, std::uint64_t)> send_forget_;
  bool prunes_ = true;
};

}  // namespace etcfs::sim
