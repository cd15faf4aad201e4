// PageInvalidator: removes file pages from the kernel's cache, except those locked by pending
// requests. All operations block.
//
// A pending READ locks its pages. A pending WRITE locks its last page if that is partly written and
// was not cached. An invalidation of such a page waits for the reply, which may wait for the very
// lock that is being released. Nobody can read a locked page, so it is safe to skip. A page that is
// only possibly locked is tried briefly. If a new request blocks a pass, another pass starts around
// it, and the first one ends in the background.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/kernel/kernel_cache.h"
#include "fs/kernel/pending_io.h"
#include "fs/kernel/pinned_buffers.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"

namespace etcfs::fs {

class PageInvalidator {
 public:
  struct Deps {
    KernelCache& kernel;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    PendingIo& pending;
    PinnedBuffers& buffers;
  };
  explicit PageInvalidator(const Deps& deps) : d_(deps) {}

  // Whole files, in ascending order. While the kernel takes long, it keeps asking `give_up`, and
  // returns false if that agrees.
  bool invalidate(const std::vector<Ino>& inodes, const std::function<bool()>& give_up = {});
  // Makes the kernel write back the dirty mapped pages of sorted files. The caller holds no pin.
  void launder(const std::vector<Ino>& inodes);
  // The pages that a byte range covers completely. A WRITE makes those readable before its reply.
  void invalidate_covered(Ino ino, std::uint64_t offset, std::size_t size);
  // Calls `on_stall`, which may block, at most once if the kernel takes long.
  void invalidate_touched(Ino ino, std::uint64_t offset, std::size_t size,
                          const std::function<void()>& on_stall = {});
  void invalidate_tail(const InodeState& inode);   // the page in which the file ends
  bool busy() const { return !running_.empty(); }  // invalidate() is in progress
  bool is_invalidating(Ino ino) const;             // the same, for this file

 private:
  struct Running;  // an invalidate() in progress
  struct LockedRange {
    std::uint64_t begin = 0, end = 0;
    bool perhaps = false;  // locked only if it was not cached
    auto operator<=>(const LockedRange&) const = default;
  };
  using LockedPages = std::map<Ino, std::vector<LockedRange>>;

  static void disjoin(std::vector<LockedRange>& ranges);
  // The ranges of each file are sorted and disjoint.
  LockedPages locked_pages(const std::vector<Ino>& inodes) const;
  void start_range(Ino ino, std::uint64_t offset, std::uint64_t length, TaskSet& tasks);
  void start_files(const std::vector<Ino>& inodes, const LockedPages& locked, TaskSet& tasks);
  // Covers the gaps from `first` to the last range, and returns the end of that range.
  std::uint64_t start_gaps(Ino ino, std::uint64_t first, const std::vector<LockedRange>& around,
                           TaskSet& tasks);
  void start_possibly_locked(Ino ino, const std::vector<LockedRange>& ranges, TaskSet& tasks);
  // False if `changed` became true before all tasks had ended.
  static bool wait_unless(TaskSet& tasks, const std::function<bool()>& changed);
  void invalidate_range(Ino ino, std::uint64_t first, std::uint64_t last,
                        std::function<void()> on_stall = {});

  const Deps d_;
  std::vector<const Running*> running_;
};

}  // namespace etcfs::fs
