// ExtentStore loads, commits and frees the extents of files. It is the only way to change a file's
// committed extents or size. It sees neither buffered data nor the device: callers make the data
// durable first (I4).
#pragma once

#include <cstdint>
#include <map>
#include <span>
#include <string>
#include <vector>

#include "block/space.h"
#include "fs/file/extents/extent_loader.h"
#include "fs/file/file_data.h"
#include "fs/file/file_host.h"
#include "fs/store/transaction.h"
#include "meta/kv.h"

namespace etcfs::fs {

// From this block (256 PiB) on, all extents share the last chunk of x/, which must fit a
// transaction.
inline constexpr std::uint64_t kFarBlock = std::uint64_t{UINT32_MAX} << meta::kExtentChunkShift;
inline constexpr std::size_t kMaxFarExtents = 4096;

// The files that were fragmented at their last commit, as candidates for the defragmenter.
class FragmentedFiles {
 public:
  explicit FragmentedFiles(std::size_t min_extents) : min_extents_(min_extents) {}

  static bool is_fragmented(std::uint64_t extents, std::uint64_t blocks) {
    return extents > 1 + blocks / kGoodExtentBlocks;
  }
  void note_commit(const InodeState& inode);
  void forget(Ino ino) { committed_at_.erase(ino); }
  std::vector<Ino> take(Time committed_before);

 private:
  static constexpr std::uint64_t kGoodExtentBlocks = 1024;  // longer ones are not worth a copy
  static constexpr std::size_t kMaxFiles = 10'000;

  const std::size_t min_extents_;
  std::map<Ino, Time> committed_at_;
};

class ExtentStore {
 public:
  struct Commit {
    bool truncate = false;               // first applies the PendingTruncate
    std::span<const MapChange> changes;  // sorted and disjoint
    std::uint64_t size = 0;
    Nanos min_times_age{0};   // younger timestamps get no transaction of their own
    std::uint64_t round = 0;  // of the write set, for the receipts of forwarded writes
    bool whole = false;       // see WriteSet
  };

  struct Deps {
    meta::Kv& kv;
    RecordStore records;
    block::Space& space;
    FileHost& host;
    FragmentedFiles& fragmented;
    std::size_t max_changes;  // of the map, in one transaction
  };
  explicit ExtentStore(const Deps& deps)
      : d_(deps), loader_({deps.kv, deps.records.keys, deps.records.stream, deps.host}) {}

  // Makes published(*inode) valid. Blocks if the extents are not in memory.
  Result<void> load(const InodeRef& inode) {
    return inode->extents_loaded() ? Result<void>() : load_external(inode);
  }
  bool prefetch(const InodeState& inode) {  // see FileIo::prefetch_extents()
    return !inode.extents_loaded() && loader_.prefetch(inode.ino);
  }
  static void unload(InodeState& inode);
  // unload() for a file whose lock is being released. The next load reads only the changes.
  void release(InodeState& inode);
  void stop() { loader_.stop(); }
  // Whether new extents for these blocks would be the first of a chunk, and so may add a key to
  // etcd.
  static bool needs_new_key(const InodeState& inode, std::uint64_t first, std::uint64_t end);
  // How many extents a change of these blocks would split, as far as that needs metadata quota. A
  // file with few extents needs none, so that it can be overwritten in a volume at that limit.
  static int splits(const InodeState& inode, std::uint64_t first, std::uint64_t end);
  bool can_erase_at_once(const InodeState& inode) const { return !erasable_prefix(inode); }

  // These functions need loaded extents and the file's commit turn. They append transactions to
  // the commit stream, and do not wait for etcd to commit them.
  void commit(InodeState& inode, const Commit& commit);  // may block between transactions
  void remap(InodeState& inode, std::span<const MapChange> changes);  // does not block
  void shrink_for_erase(InodeState& inode);  // until can_erase_at_once(); may block
  // Adds the deletion of the inode and its extents to `txn`, and frees the blocks. Does not block.
  void erase(InodeState& inode, Transaction& txn);
  static void surrender(InodeState& inode, Transaction& txn);  // see FileIo

 private:
  static constexpr std::size_t kFreeExtents = 16;

  static void clear(InodeState& inode);
  Result<void> load_external(const InodeRef& inode);
  std::optional<std::uint64_t> erasable_prefix(const InodeState& inode) const;

  const Deps d_;
  ExtentLoader loader_;
};

}  // namespace etcfs::fs
