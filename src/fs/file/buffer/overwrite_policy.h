// OverwritePolicy decides whether file data is written in place or to new blocks. Reservation,
// writeback and arena handoff all follow it. No function blocks or changes anything.
//
// The target of a write is a MapRun: kHole needs new blocks, kData overwrites committed data, and
// kUnwritten fills preallocated blocks.
#pragma once

#include <cstdint>
#include <vector>

#include "block/space.h"
#include "fs/file/file_data.h"
#include "fs/options.h"
#include "fs/quota/quota_ledger.h"

namespace etcfs::fs {

class OverwritePolicy {
 public:
  // `mode` is the filesystem's. Without `volumes`, it applies to all files.
  OverwritePolicy(const block::Space& space, meta::Overwrite mode,
                  const QuotaLedger* volumes = nullptr, AllocationClusterOptions clusters = {})
      : space_(space), mode_(mode), volumes_(volumes), clusters_(clusters) {}

  VolumeOverwrite mode_of(const InodeState& inode) const {
    const VolumeId volume = inode.rec().volume;
    return volumes_ && volume != VolumeId{}
               ? volumes_->overwrite(volume)
               : VolumeOverwrite{.mode = mode_, .cluster_blocks = clusters_.outside_volumes};
  }
  // The data of an earlier process or epoch has been admitted as it is.
  bool may_have_clusters(std::uint64_t size) const {
    return size > clusters_.min_file_bytes && !space_.restoring();
  }
  // The length of the file's allocation clusters once it has `size` bytes; 1 if it has none.
  std::uint64_t cluster_blocks(const InodeState& inode, std::uint64_t size) const {
    if (!may_have_clusters(size)) return 1;
    const VolumeOverwrite mode = mode_of(inode);
    return mode.allows_in_place(/*unreserved=*/false) ? mode.cluster_blocks : 1;
  }

  // The target of new data from `block` on, for as long as it is uniform and at most up to `end`.
  MapRun target(const InodeState& inode, std::uint64_t block, std::uint64_t end) const {
    return decide(inode, block, end, nullptr);
  }
  // The same for buffered data, which may still go to an arena that is closing.
  MapRun target(const InodeState& inode, const Segment& segment, std::uint64_t block) const;

  // The segment was accepted for a write in place, but needs new blocks now.
  bool lacks_reservation(const InodeState& inode, const Segment& segment) const;
  // The segment has no reservation, and relies on a write in place within `range`.
  bool relies_on(const InodeState& inode, const Segment& segment, block::DeviceRange range) const;
  // The device blocks of [first, end) that this node could write in place if it owned their arenas.
  std::vector<block::DeviceRange> writable_by_owner(const InodeState& inode, std::uint64_t first,
                                                    std::uint64_t end) const;
  // The changes that remove the sums of the extents that the dirty segments before block `end`
  // will overwrite in place.
  std::vector<MapChange> sums_to_remove(const InodeState& inode, std::uint64_t end) const;

 private:
  MapRun decide(const InodeState& inode, std::uint64_t block, std::uint64_t end,
                const Segment* buffered) const;

  const block::Space& space_;
  const meta::Overwrite mode_;
  const QuotaLedger* const volumes_;
  const AllocationClusterOptions clusters_;
};

}  // namespace etcfs::fs
