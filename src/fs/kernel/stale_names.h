// StaleNames: the directories that were released although the kernel still caches names in them
// (docs/architecture/kernel-caches.md, "Blocked expiry").
//
// Every path walk checks a directory's permissions before it uses a cached name. While a directory
// is listed here, the kernel has none of its attributes and its GETATTRs wait, so no walk gets that
// far. A RENAME makes the kernel move a stale name, so the expiry must follow it, or else the
// RENAME waits.
#pragma once

#include <algorithm>
#include <cstdint>
#include <map>
#include <set>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

#include "base/ids.h"
#include "base/memory_file.h"
#include "rt/rt.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

class StaleNames {
 public:
  explicit StaleNames(MemoryFile* memory) : memory_(memory) {}  // may be null

  // The names time out by `until` at the latest. Each call needs one of remove().
  void add(Family directory, Time until) {
    directories_.insert(directory);
    journal(until);
  }
  void remove(Family directory) {
    directories_.erase(directories_.find(directory));
    if (!directories_.contains(directory)) moved_.erase(directory);
    removed_.notify_all();
  }
  // For a rename within the directory, whose caller has the kernel's lock on it. Returns false if
  // no expiry of this process will cover the name.
  bool note_moved_to(Family directory, std::string_view name) {
    if (rt::now() < all_until_ || directories_.count(directory) != 1) return false;
    moved_[directory].emplace_back(name);
    return true;
  }
  // Must be expired before remove().
  std::vector<std::string> take_moved(Family directory) {
    auto names = moved_.extract(directory);
    return names.empty() ? std::vector<std::string>{} : std::move(names.mapped());
  }
  // The previous process journaled only the time, so all directories are affected.
  void inherit(Time until) {
    if (until <= rt::now()) return;
    all_until_ = until;
    journal(until);
  }

  Time latest_timeout() const { return journaled_; }
  bool contains(Family directory) const {
    return directories_.contains(directory) || (all_until_ != Time{} && rt::now() < all_until_);
  }
  // Blocks, for at most the timeout of a name.
  void wait(Family directory) {
    if (!contains(directory)) return;
    const rt::WaitScope wait_scope(rt::WaitCause::kKernel);
    if (rt::now() < all_until_) rt::sleep_until(all_until_);
    removed_.wait([&] { return !directories_.contains(directory); });
  }

 private:
  // The journal is committed before the release leaves this process.
  void journal(Time until) {
    journaled_ = std::max(journaled_, until);
    if (memory_)
      memory_->set(MemoryFile::kStaleNamesUntil,
                   static_cast<std::uint64_t>(journaled_.time_since_epoch().count()));
  }

  MemoryFile* const memory_;
  std::multiset<Family> directories_;
  std::map<Family, std::vector<std::string>> moved_;
  Time all_until_{}, journaled_{};
  rt::Condition removed_;
};

}  // namespace etcfs::fs
