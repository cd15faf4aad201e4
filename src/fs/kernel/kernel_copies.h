// KernelCopies: tracks of which inodes the kernel may have attributes, pages, ACLs or listings. The
// last three have no timeout, so it journals them for a restarted process, and invalidates all of
// them when the node is suspended.
#pragma once

#include <algorithm>
#include <map>
#include <vector>

#include "base/memory_file.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/kernel_cache.h"
#include "fs/kernel/page_invalidator.h"
#include "fs/kernel/pending_io.h"
#include "fs/kernel/size_refresher.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"

namespace etcfs::fs {

class KernelCopies {
 public:
  struct Deps {
    KernelCache& kernel;
    MemoryFile* memory;  // may be null
    Lifecycle& lifecycle;
    LeaseMonitor& lease;
    MetadataCache& cache;
    PendingIo& pending;
    PageInvalidator& pages;
    SizeRefresher& sizes;
  };
  explicit KernelCopies(const Deps& deps) : d_(deps) {}

  // The reply in preparation lets the kernel cache something of the inode.
  static void note_attributes(InodeState& inode) { inode.kernel.attributes_ = true; }
  void note_pages(InodeState& inode, std::uint64_t offset, std::uint64_t bytes);
  void note_pages(InodeState& inode);                                         // anywhere
  void note_read(InodeState& file, std::uint64_t offset, std::uint64_t end);  // into pages
  void note_acl(InodeState& inode);
  static bool has_pages(const InodeState& file) { return file.kernel.pages_; }
  // At or after `offset`. This includes pages that an invalidation in progress has yet to reach.
  bool may_have_pages(const InodeState& file, std::uint64_t offset = 0) const;
  // An upper bound: the kernel evicts pages without notice.
  static std::uint64_t cached_bytes(const InodeState& file) {
    return std::min(std::uint64_t{file.kernel.blocks_} * kBlockBytes, file.size());
  }
  // Stricter than !may_have_pages(): no release or suspension is under way. The inode may be null.
  bool is_without_pages(Ino ino, const InodeState* file) const;
  static bool has_copies(const InodeState& file) {
    return file.kernel.pages_ || file.kernel.attributes_;
  }
  // Returns has_copies(), and the caller invalidates them. A later reply marks the file again.
  static bool take_copies(InodeState& file);
  void invalidate_acl(InodeState& inode);
  // The ACL of a forwarded request. The kernel drops it at each permission check for as long as the
  // attributes have no timeout, which they get only after note_loaded().
  void note_unlocked_acl(Ino ino);
  void forget_unlocked_acl(Ino ino) { unlocked_acls_.erase(ino); }
  // What a mapping has stored beyond the end must not become visible when the file grows to `size`.
  // May block.
  void before_growth(InodeState& file, std::uint64_t size);
  void before_truncate(InodeState& file, std::uint64_t size);

  // For the only handle of a directory: whether the kernel may keep the listing that it has.
  static bool reuses_listing(FamilyState& dir);
  // Replaces it for a directory that may be listed by name. The kernel never keeps such a listing.
  static void begin_paged_listing(FamilyState& dir) {
    dir.kernel.listing.clear();
    dir.kernel.listing.version_ = ListingCache::Version{};
  }
  static void note_listed(FamilyState& dir) { dir.kernel.listing.note_listed(); }
  static bool take_listing(FamilyState& dir) { return dir.kernel.listing.clear(); }

  // Inodes of which the kernel may have copies from a previous process.
  void note_inherited(Ino ino);
  void note_loaded(InodeState& inode);
  void forget_inherited(Ino ino) { inherited_.erase(ino); }
  bool is_inherited(Ino ino) const { return inherited_.contains(ino); }
  // Both are sorted.
  std::vector<Ino> inherited() const;
  std::vector<Ino> inherited(Family f) const;

  // Blocks until the kernel has no copies, or the suspension has ended.
  void invalidate_all();
  void invalidate(const std::vector<InodeRef>& sorted);  // under their lock; blocks
  // invalidate_all() clears the marks first, so they are reliable only after this wait.
  void wait_until_idle();
  // After fencing: invalidate_all(), and a wait for the invalidations of other fibers.
  void abandon();
  // For a change that the kernel believes to have failed.
  void invalidate_in_background(Ino ino);

 private:
  bool may_have_unmarked_pages(Ino ino) const;
  void journal(InodeState& inode);

  const Deps d_;
  std::map<Ino, Kept> inherited_, unlocked_acls_;
  std::size_t running_ = 0;  // calls of invalidate() and invalidate_all()
};

}  // namespace etcfs::fs
