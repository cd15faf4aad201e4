// BlockPlacer performs delayed allocation: it gives each block of a write set its location on the
// device, and keeps files contiguous where it can.
#pragma once

#include <cstdint>
#include <span>

#include "fs/file/buffer/overwrite_policy.h"
#include "fs/file/buffer/reservation_ledger.h"

namespace etcfs::fs {

class BlockPlacer {
 public:
  BlockPlacer(const OverwritePolicy& policy, ReservationLedger& ledger)
      : policy_(policy), ledger_(ledger) {}

  // Fills Segment::pieces and consumes the segments' reservations, which must be backed. The set
  // is not among the file's write sets yet. Does not block.
  void place(InodeState& inode, WriteSet& set);

 private:
  std::uint32_t split_by_target(InodeState& inode, Segment& segment);
  void allocate(InodeState& inode, WriteSet& set, std::span<Segment* const> segments,
                std::uint64_t blocks);

  const OverwritePolicy& policy_;
  ReservationLedger& ledger_;
  std::uint64_t cursor_ = 0;  // where the next new file starts
};

}  // namespace etcfs::fs
