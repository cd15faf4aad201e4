// Transaction: one atomic change of the filesystem's records, and the only code that writes or
// deletes the keys of inodes, directory entries and extents (tests/layout enforces that).
//
// A transaction has no rollback, because the cache changes along with it. The caller holds the
// exclusive locks, makes all checks first, and does not block between the first change and
// commit(). No member blocks or fails.
#pragma once

#include <boost/container/small_vector.hpp>
#include <cstdint>
#include <functional>
#include <optional>
#include <span>
#include <string_view>
#include <utility>
#include <vector>

#include "block/space.h"
#include "fs/cache/inode_state.h"
#include "fs/store/unmap_hints.h"
#include "meta/commit_stream.h"
#include "meta/schema/extent_records.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

struct DirEntry;
struct FamilyState;
class StepAuthors;

template <class Value>
struct Change {
  std::optional<Value> before, after;  // empty: the record does not exist
};
using BlockRanges = std::span<const block::DeviceRange>;

// Receives each change with its old and new value, for accounting. No member may block.
class RecordObserver {
 public:
  virtual ~RecordObserver() = default;
  virtual void inode_changed(Ino ino, const Change<InodeSummary>& change) = 0;
  // Precedes inode_changed() if rec() has another user or group than stored().
  virtual void owner_changed(const InodeState& /*inode*/) {}
  virtual void entry_changed(Ino directory, std::string_view name, const Change<Ino>& target) = 0;
  virtual void blocks_changed(const InodeState& file, BlockRanges mapped, BlockRanges unmapped) = 0;
  // The change of a volume's metadata usage through entries and extents.
  virtual void metadata_changed(VolumeId volume, std::int64_t bytes) = 0;
  // Ends a transaction. What the observer adds to `step` commits atomically with it.
  virtual void committing(meta::Step& step) = 0;
};

// The destination of transactions. Cheap to copy.
struct RecordStore {
  const meta::Keys& keys;
  meta::CommitStream& stream;
  RecordObserver* observer = nullptr;
  UnmapHints* hints = nullptr;
  StepAuthors* authors = nullptr;  // only for the changes that programs ask for
};

class Transaction {
 public:
  explicit Transaction(const RecordStore& store) : store_(store) {}
  ~Transaction() { ETCFS_ASSERT(edited_.empty()); }
  Transaction(const Transaction&) = delete;
  Transaction& operator=(const Transaction&) = delete;

  // The inode's record, for a change. The transaction stores it as it is at its end, and the inode
  // must live until then.
  meta::Inode& edit(InodeState& inode);
  // Stores the record of a new inode, or one with changes that file data has staged.
  void put_inode(InodeState& inode) { edit(inode); }
  void erase_inode(InodeState& inode);
  // The orphan key marks an inode that has no link and awaits deletion.
  void put_orphan(Ino ino);
  void erase_orphan(Ino ino);
  void erase_lock_list(Ino ino);  // the advisory locks of a deleted file

  // Both also update the cached directory, which must know whether the name exists.
  void put_entry(FamilyState& directory, std::string_view name, const DirEntry& entry);
  void erase_entry(FamilyState& directory, std::string_view name);

  // One record of the extents that do not fit in the inode.
  void put_extents(Ino file, meta::RecordStart record, std::span<const meta::Extent> extents);
  void erase_extents(Ino file, meta::RecordStart record);
  // Deletes any number of records. No change of them may be waiting in the commit stream.
  void erase_all_extents(Ino file);
  // Declares the difference between the file's old and new extents, inline or not.
  void remap_blocks(const InodeState& file, BlockRanges mapped, BlockRanges unmapped);
  void return_blocks(const InodeState& file, BlockRanges borrowed);  // that it borrows no longer
  // Declares by how much their metadata usage has changed.
  void count_extents(const InodeState& file, std::int64_t bytes);

  void on_commit(std::function<void()> callback) { step_.on_commit = std::move(callback); }
  // For records of other services that commit atomically with these, such as locks and free maps.
  meta::Step& step() { return step_; }

  // Either call ends the transaction. commit() appends it to the commit stream and does not wait.
  StepNo commit();
  // For a lock release, which the lock service appends.
  std::vector<meta::Mutation> take_mutations();

 private:
  void finish();
  void set_stored(InodeState& inode, const std::optional<InodeSummary>& value) const;
  void report_entry(FamilyState& directory, std::string_view name,
                    const std::optional<meta::Dirent>& entry) const;

  const RecordStore store_;
  meta::Step step_;
  boost::container::small_vector<InodeState*, 6> edited_;  // in the order of their last edit
  boost::container::small_vector<StepNo*, 4> entry_steps_;
};

}  // namespace etcfs::fs
