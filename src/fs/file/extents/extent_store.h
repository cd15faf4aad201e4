// ExtentStore loads, commits and frees the extents of files. It is the only way to change a file's
// committed extents or size. It sees neither buffered data nor the device: callers make the data
// durable first (I4).
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "block/space.h"
#include "fs/file/extents/extent_loader.h"
#include "fs/file/extents/fragmented_ranges.h"
#include "fs/file/extents/step_attachment.h"
#include "fs/file/file_data.h"
#include "fs/file/file_host.h"
#include "fs/lifecycle/fanout.h"
#include "fs/store/transaction.h"
#include "meta/kv.h"

namespace etcfs::fs {

// From this block (256 PiB) on, all extents share the last chunk of x/, which must fit a
// transaction.
inline constexpr std::uint64_t kFarBlock = std::uint64_t{UINT32_MAX} << meta::kExtentChunkShift;
inline constexpr std::size_t kMaxFarExtents = 4096;

class ExtentStore {
 public:
  struct Commit {
    bool truncate = false;               // first applies the PendingTruncate
    std::span<const MapChange> changes;  // sorted and disjoint
    std::uint64_t size = 0;
    Nanos min_times_age{0};  // younger timestamps get no transaction of their own
    StepAttachment attachment{};
    bool only_moves = false;  // the defragmenter has made all the changes
  };

  struct Deps {
    meta::Kv& kv;
    RecordStore records;
    block::Space& space;
    FileHost& host;
    FragmentedRanges& fragmented;
    LazyGroup& fibers;
    std::size_t max_changes;  // of the map, in one transaction
  };
  explicit ExtentStore(const Deps& deps);

  // Makes published(*inode) valid for the blocks [first, end), until the file's lock is released.
  // This includes what a change of them can affect nearby. Blocks if records must be read.
  Result<void> load(const InodeRef& inode, std::uint64_t first, std::uint64_t end) {
    return published(*inode).complete() ? Result<void>() : load_records(inode, first, end);
  }
  bool prefetch(const InodeState& inode);  // see FileIo::prefetch_extents()
  void release(InodeState& inode);         // the file's lock is being released
  void stop() { loader_.stop(); }
  // How many extents a change of these blocks would split, as far as that needs metadata quota. A
  // file with few extents needs none, so that it can be overwritten in a volume at that limit.
  static int splits(const InodeState& inode, std::uint64_t first, std::uint64_t end);
  bool can_erase_at_once(const InodeState& inode) const {
    return published(inode).complete() && !erasable_prefix(inode);
  }

  // Frees one slice at the end of a file without links, and returns whether erase() can take the
  // rest. Needs the file's commit turn. Blocks.
  Result<bool> shrink_for_erase(const InodeRef& inode);

  // These functions need loaded extents and the file's commit turn. They append transactions to
  // the commit stream, and do not wait for etcd to commit them.
  void commit(InodeState& inode, const Commit& commit);  // may block between transactions
  void remap(InodeState& inode, std::span<const MapChange> changes);  // does not block
  // Adds the deletion of the inode and its extents to `txn`, and frees the blocks. Does not block.
  void erase(InodeState& inode, Transaction& txn);
  static void surrender(InodeState& inode, Transaction& txn);  // see FileIo

 private:
  static constexpr std::size_t kFreeExtents = 16;

  static void clear(InodeState& inode);
  Result<void> load_records(const InodeRef& inode, std::uint64_t first, std::uint64_t end);
  std::optional<std::uint64_t> erasable_prefix(const InodeState& inode) const;

  const Deps d_;
  ExtentLoader loader_;
};

}  // namespace etcfs::fs
