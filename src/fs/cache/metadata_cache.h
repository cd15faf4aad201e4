// MetadataCache: the families that this node has locked, with their inodes and directory entries.
// Inodes enter and leave only through this class, which counts them. No member blocks.
#pragma once

#include <deque>
#include <memory>
#include <set>
#include <span>
#include <unordered_map>
#include <utility>

#include "cluster/lock_service.h"
#include "fs/cache/family.h"
#include "fs/cache/forwarding/attribute_leases.h"
#include "fs/cache/forwarding/forwarded_changes.h"
#include "fs/cache/forwarding/forwarding_marks.h"
#include "fs/types.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class MetadataCache {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    cluster::LockService& locks;
    CacheLimits limits{};
  };
  explicit MetadataCache(const Deps& deps) : d_(deps) {}

  using Families = std::unordered_map<Family, std::unique_ptr<FamilyState>>;

  FamilyState& family(Family f);             // created on demand
  FamilyState* find_family(Family f) const;  // null if it is not cached
  InodeRef find_file(Ino ino) const;         // null if it is not cached
  const Families& families() const { return families_; }
  std::size_t inode_count() const { return inode_count_; }
  const CacheLimits& limits() const { return d_.limits; }
  bool is_paged(const FamilyState& fam) const {
    return fam.names.size() > d_.limits.sorted_entries;
  }
  bool has_many_files(const FamilyState& fam) const {
    return fam.files.all().size() > d_.limits.scanned_files;
  }
  void note_used(FamilyState& fam) {
    fam.history.note_used();
    if (has_many_files(fam) || fam.names.bytes() > d_.limits.name_bytes / 128)
      large_.insert(fam.family);
  }
  // The families that have taken much memory, and are therefore trimmed while they are locked.
  const std::set<Family>& large_families() const { return large_; }
  // The mode in which an operation may use this file now.
  LockMode file_lock(Ino ino) const { return d_.locks.usable(ino.family()).files.at(ino.index()); }
  bool is_releasing(Family f) const { return d_.locks.release_of(f) != nullptr; }
  ForwardingMarks& forwarding() { return forwarding_; }
  const ForwardingMarks& forwarding() const { return forwarding_; }
  // Other nodes change the family through this one, and the kernel would not notice.
  bool is_changed_by_peers(Family f) const;
  // A request that holds the kernel's lock on the directory waits for another node.
  bool is_blocked_by_peer(Family f) const { return forwarding_.is_changing(f); }
  ForwardedChanges& uncommitted() { return uncommitted_; }
  ForwardedChanges::Times visible_times(const InodeState& dir) const {
    return uncommitted_.visible_times(dir, d_.stream.last_committed());
  }
  // Returns the step that has stored what the attributes then show.
  StepNo hide_uncommitted(const InodeState& dir, Attr& attributes) const {
    const ForwardedChanges::Times times = visible_times(dir);
    attributes.mtime = times.mtime;
    attributes.ctime = times.ctime;
    attributes.nlink = times.nlink;
    return times.step;
  }
  AttributeLeases& leases() { return leases_; }
  bool borrows(Family f) const { return d_.locks.borrows(f); }
  // A forwarded request may have given some kernel a file of the family, without an open reference.
  // A borrower does not know the senders.
  bool has_unknown_users(const FamilyState& fam) const {
    return !fam.peers.senders().empty() || forwarding_.expects_entry(fam.family) ||
           borrows(fam.family);
  }
  // The file or directory, if it is cached under a usable lock.
  InodeRef find_locked(Ino ino) const;
  // The root's last known state, which outlives its lock.
  const InodeRef& root() const { return root_; }
  void set_root(InodeRef root) { root_ = std::move(root); }

  void insert(FamilyState& fam, const InodeRef& inode);
  // After a load of all locked files. No load in flight may depend on a committed tombstone.
  void set_all_files_loaded(FamilyState& fam);
  // Replaces a file that step `by` deletes with a tombstone, because etcd may still return it.
  // After FileTable::kNotAppended, the caller calls deleted_by() or cancel_deletion().
  void delete_file(InodeState& inode, StepNo by);
  void deleted_by(Ino ino, StepNo step);
  void cancel_deletion(Ino ino);
  void delete_directory(FamilyState& fam);
  // The families whose directory this node has removed, but whose lock it could not drop at once.
  std::set<Family>& without_directory() { return without_directory_; }

  // Drops a file whose record etcd has. `ends_loads`: a load of all files may have passed it.
  void forget_file(FamilyState& fam, InodeState& file, bool ends_loads) {
    evict(file);
    fam.files.forget(file, ends_loads);
  }

  // After a lock release.
  void drop_names(FamilyState& fam);
  void drop_files(FamilyState& fam, const LockRelease& release);
  void drop_family(Family f) {
    families_.erase(f);
    large_.erase(f);
  }

  // Pins a file for a change in the background. False if its exclusive lock is not usable.
  bool try_pin(InodeState& inode);
  void unpin(InodeState& inode);
  // The file if it is pinned for a change, so that even a release in progress keeps its lock.
  InodeRef pinned_for_change(Ino ino) const;

 private:
  friend class Pin;
  static void add_pin(FamilyState& fam, InodeState& inode, bool writer);
  static void drop_pin(FamilyState& fam, InodeState& inode, bool writer);
  void evict(InodeState& inode);

  const Deps d_;
  Families families_;
  std::set<Family> large_, without_directory_;
  std::size_t inode_count_ = 0;
  InodeRef root_;
  ForwardingMarks forwarding_;
  ForwardedChanges uncommitted_;
  AttributeLeases leases_;
};

// Delays the release of an inode's lock while an operation uses it across blocking calls.
class Pin {
 public:
  enum class For { kRead, kChange };
  Pin(MetadataCache& cache, InodeRef inode, For what = For::kChange);
  ~Pin();
  Pin(const Pin&) = delete;

 private:
  InodeRef inode_;
  FamilyState& family_;
  For what_;
};

inline std::deque<Pin> pin_all(MetadataCache& cache, std::span<const InodeRef> inodes) {
  std::deque<Pin> pins;
  for (const InodeRef& inode : inodes) pins.emplace_back(cache, inode);
  return pins;
}

}  // namespace etcfs::fs
