// ExtentUpdate splits a change of one file's extents into transactions. Each fits etcd's limits,
// includes the free map, and leaves a valid file. A truncate proceeds backwards from the end of
// the file, new extents are added in ascending order, and the size follows the extents.
//
// Only ExtentStore uses this class. Nothing blocks within a transaction.
#pragma once

#include <cstdint>
#include <initializer_list>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <vector>

#include "block/space.h"
#include "fs/file/extents/record_layout.h"
#include "fs/file/extents/step_attachment.h"
#include "fs/file/file_data.h"
#include "fs/store/transaction.h"

namespace etcfs::fs {

inline constexpr std::size_t kStreamOps = 4;         // kept free for what the commit stream adds
inline constexpr std::size_t kFreedRangeBytes = 24;  // upper bound in a freed/ record

// A step in a volume may also store the usage of the file's user and group.
inline std::size_t reserved_ops(const InodeState& file) {
  return kStreamOps + (file.rec().volume == VolumeId{} ? 0 : 2);
}

struct BlockChanges {
  std::vector<block::DeviceRange> mapped, unmapped;
  std::vector<block::DeviceRange> returned;  // borrowed blocks, which only the quota counts
  std::vector<block::DeviceRange> new_sum_blocks, freed_sum_blocks;  // which no quota counts
};
// Every block that a file gains or loses reaches the free map through this function.
void update_free_map(Transaction& txn, block::Space& space, const InodeState& file,
                     BlockChanges changes);

class ExtentUpdate {
 public:
  // A very fragmented file takes thousands of transactions. kYield lets other fibers run between
  // them; the caller's commit turn then protects the extents.
  enum class Pace { kAtOnce, kYield };

  // The caller keeps inode.data alive. `max_changes` limits the map changes of one transaction.
  ExtentUpdate(const RecordStore& records, block::Space& space, InodeState& inode, Pace pace,
               std::size_t max_changes);

  // The file has no link and no user, so its steps are housekeeping and give way to all others.
  // No record is split, because more of them might not fit the step that erases the file.
  void start_deletion();
  // The transactions publish a write set. The caller keeps `attachment` alive.
  void publish_write_set(const StepAttachment& attachment);
  void truncate(std::uint64_t new_size);
  // `changes` are sorted and disjoint. A change to a block's present location only sets its flags
  // and sums, unless the block is borrowed: then the caller has adopted it. The sum blocks of the
  // changes are allocated, and not published yet.
  void apply(std::span<const MapChange> changes, std::uint64_t final_size);
  // Commits the rest, and with `force` even an unchanged map.
  void finish(std::uint64_t final_size, bool force);

 private:
  struct Batch {  // the next transaction
    bool started = false;
    std::vector<MapChange> changes;
    std::vector<block::DeviceRange> mapped, unmapped, returned;
    std::vector<block::DeviceRange> new_sum_blocks;
    std::map<std::uint64_t, std::uint64_t> old_sum_blocks;  // each with its Extent::sum_end()
    std::set<std::uint64_t> map_chunks;
    std::int64_t metadata = 0;  // the change of the usage, apart from `changes`
    RecordStarts records;
    std::size_t inode_bytes = 0, record_keys = 0, record_bytes = 0;
  };
  // The last extents of the file, which a truncate treats together.
  struct Tail {
    std::uint64_t first_block = UINT64_MAX;  // a record starts here
    bool fragmented = false;
  };

  ExtentView extents() const { return published(inode_); }
  const ExtentTree::Leaves& leaves() const { return inode_.data->extents.tree().leaves(); }
  void start_batch();
  bool fits(std::initializer_list<block::DeviceRange> ranges, const RecordStarts& records,
            std::size_t changes) const;
  void drop_sums_of(const meta::Extent& extent);
  std::vector<block::DeviceRange> unused_sum_blocks() const;
  void add_range(std::vector<block::DeviceRange>& to, block::DeviceRange range);
  void add_records(const RecordStarts& records);
  void add_change(const MapChange& change);
  std::size_t record_keys(meta::RecordStart record) const;
  std::size_t record_bytes(meta::RecordStart record) const;
  std::uint64_t start_of_tail(std::uint64_t end) const;
  std::uint64_t truncated_size(std::uint64_t new_size) const;
  bool device_order_pays(const ExtentView::Refs& fragments) const;
  bool truncate_fragments(std::uint64_t new_size);
  void mark_unwritten(std::uint64_t from);
  void unmap_in_device_order(ExtentView::Refs fragments);
  void commit(std::uint64_t size, bool last);
  RecordStarts put_extents(Transaction& txn, bool last);
  void put_records(Transaction& txn);
  void merge_tail();
  void append(Transaction& txn) const;
  void pause();

  const RecordStore records_;
  block::Space& space_;
  InodeState& inode_;
  RecordLayout layout_;
  const Pace pace_;
  const std::size_t max_changes_, max_bytes_;
  std::size_t max_ops_;
  const StepAttachment* attachment_ = nullptr;  // null unless a write set is published
  Batch batch_;
  bool balances_;  // the filesystem has the feature `extent-ranges`
  const std::size_t new_extent_bytes_;
  std::uint64_t last_sum_block_ = 0;  // that apply() has added; its changes are consecutive
  Tail tail_;
  bool deleting_ = false;
  StepNo previous_step_;          // of a deletion: the last one before the latest pause
  std::size_t queued_bytes_ = 0;  // an upper bound for the steps since the last wait for a commit
};

}  // namespace etcfs::fs
