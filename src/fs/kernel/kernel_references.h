// KernelReferences: FUSE's lookup counts. Each reply that carries an entry adds one, and FORGET
// subtracts. A restarted process and a node that has rejoined start without counts, so an inode
// that is missing here may still be in the kernel.
#pragma once

#include <cstdint>
#include <set>
#include <unordered_map>

#include "base/ids.h"
#include "base/units.h"

namespace etcfs::fs {

class KernelReferences {
 public:
  struct Reference {
    std::uint64_t lookups = 0;
    Time last_lookup{};
    Ino parent;             // where the kernel first saw the inode
    bool moved = false;     // the kernel may have it under another parent
    bool unlocked = false;  // its lock was released: the kernel may cache names that are gone
  };

  // `parent` is Ino{} for an entry without a name.
  void add(Ino ino, Ino parent, Time now) {
    Reference& reference = references_[ino];
    ++reference.lookups;
    reference.last_lookup = now;
    if (reference.parent == Ino{}) reference.parent = parent;
    if (parent != Ino{} && parent != reference.parent) reference.moved = true;
  }
  void forget(Ino ino, std::uint64_t lookups) {
    const auto it = references_.find(ino);
    if (it == references_.end()) return;
    if (it->second.lookups > lookups) {
      it->second.lookups -= lookups;
    } else {
      references_.erase(it);
      uncached_.erase(ino);
    }
  }
  // A local rename, which the kernel applies to its own entry.
  void note_renamed(Ino ino, Ino from, Ino to) {
    const auto it = references_.find(ino);
    if (it == references_.end()) return;
    if (it->second.parent != from) it->second.moved = true;
    it->second.parent = to;
  }
  // A local rename may have left the kernel's entry under either of its directories.
  void note_misplaced(Ino ino) {
    if (const auto it = references_.find(ino); it != references_.end()) it->second.moved = true;
  }
  // Precedes the add() for a reply after which the kernel may fail to move its entry. Unlike
  // note_misplaced(), it also marks an inode that only an earlier process has counted.
  void note_found_elsewhere(Ino ino) { references_[ino].moved = true; }
  void note_unlocked(Ino ino) {
    if (const auto it = references_.find(ino); it != references_.end()) it->second.unlocked = true;
  }

  // The file leaves the metadata cache before its lock goes, so the release will not find it there.
  void note_uncached(Ino ino) {
    if (references_.contains(ino)) uncached_.insert(ino);
  }
  // note_unlocked() for one such file in the range. False if none is left.
  bool unlock_uncached(Ino first, Ino last) {
    const auto it = uncached_.lower_bound(first);
    if (it == uncached_.end() || *it > last) return false;
    note_unlocked(uncached_.extract(it).value());
    return true;
  }

  const Reference* find(Ino ino) const {
    const auto it = references_.find(ino);
    return it == references_.end() ? nullptr : &it->second;
  }
  // True if the kernel may cache the directory under another parent than this one.
  bool cached_elsewhere(Ino directory, Ino parent) const {
    const Reference* reference = find(directory);
    return reference &&
           (reference->moved || (reference->parent != Ino{} && reference->parent != parent));
  }

 private:
  std::unordered_map<Ino, Reference> references_;
  std::set<Ino> uncached_;
};

}  // namespace etcfs::fs
