// ReservationLedger owns all space reservations of files, from admission to allocation. It charges
// each reserved block to one file, and asserts that no file uses more than it has reserved.
//
// An operation holds its blocks in a Reservation, and hands them over to the dirty segments that it
// creates (Segment::reserved). Callers keep inode.data alive.
#pragma once

#include <algorithm>
#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "base/assert.h"
#include "block/space.h"
#include "fs/file/file_data.h"
#include "fs/file/file_host.h"
#include "fs/file/space_admission.h"
#include "fs/quota/quota_ledger.h"

namespace etcfs::fs {

class ReservationLedger {
 public:
  // Releases the blocks that it still holds when it is destroyed.
  class Reservation {
   public:
    Reservation(ReservationLedger& ledger, InodeState& inode) : ledger_(ledger), inode_(inode) {}
    Reservation(const Reservation&) = delete;
    ~Reservation() { reset(); }

    std::uint64_t blocks() const { return blocks_; }
    // The caller becomes responsible for passing these blocks to allocate() or release().
    void hand_over(std::uint64_t blocks) {
      ETCFS_ASSERT(blocks <= blocks_);
      blocks_ -= blocks;
    }
    void move_to(Reservation& other, std::uint64_t blocks) {  // of the same file
      hand_over(blocks);
      other.blocks_ += blocks;
    }
    void reset() { ledger_.release(inode_, std::exchange(blocks_, 0)); }

   private:
    friend class ReservationLedger;
    void add(std::uint64_t blocks) {
      blocks_ += blocks;
      charge(inode_, blocks);
    }

    ReservationLedger& ledger_;
    InodeState& inode_;
    std::uint64_t blocks_ = 0;
  };

  // Without a quota, no volume has a limit.
  ReservationLedger(block::Space& space, FileHost& host, QuotaLedger* quota,
                    SpaceAdmission::Flush flush)
      : space_(space), host_(host), quota_(quota), admission_(space, host, std::move(flush)) {}

  // What a change needs that fills holes with so many blocks, and splits so many extents. Only the
  // writeback knows the number of new extents, so they are not charged before it.
  static Amount quota_for(std::uint64_t blocks, int splits) {
    return {.blocks = static_cast<std::int64_t>(blocks),
            .metadata = ((blocks > 0 ? 1 : 0) + splits) * meta::kExtentUsage};
  }
  // Whether the file's quotas have room. The caller charges the blocks before it waits again. The
  // data of a previous process has been admitted already, and a removed volume accepts overwrites.
  bool within_quota(const InodeState& inode, Amount more) const {
    if (!quota_ || more == Amount{}) return true;
    return !quota_->lacking(QuotaScope::of(inode), more) || space_.resuming() ||
           (more.blocks == 0 && quota_->is_removed(inode.rec().volume));
  }
  bool admits_mapped_overwrite(const InodeState& inode) const {
    return !quota_ || quota_->admits_mapped_overwrite(inode.rec().volume);
  }
  Result<void> obtain_quota(const InodeState& inode, Amount more) const {  // blocks
    return await(inode, [&] { return host_.obtain_quota(QuotaScope::of(inode), more); });
  }
  // The file's next writeback will free blocks and extents.
  void expect_truncate(const InodeState& inode) const {
    if (quota_) quota_->expect_free(inode, {.blocks = 1, .metadata = 1});
  }
  // Counts blocks that the file has accepted and that have no extent yet, or takes them back.
  void charge_quota(const InodeState& inode, std::int64_t blocks) const {
    if (quota_) quota_->add_delayed(inode, blocks);
  }

  // For a write or fallocate, the only operations that grow a file. Replaces the reservation: two
  // writers that each kept a part of the last free blocks would wait for each other. May block.
  Result<void> admit(Reservation& into, const InodeRef& inode, SpaceDemand demand) {
    into.reset();
    ETCFS_CHECK(await(*inode, [&] { return admission_.reserve(inode, demand); }));
    into.add(demand.blocks);
    return {};
  }
  // For accepted data that can no longer be written in place. May block.
  Result<void> reserve_for_redirect(Reservation& into, std::uint64_t blocks) {
    ETCFS_CHECK(space_.reserve(blocks));
    into.add(blocks);
    return {};
  }
  // For stores through a mapping that have found no room: half of the overwrite reserve. May block.
  Result<void> overdraw(Reservation& into, const InodeRef& inode, std::uint64_t blocks) {
    const std::uint64_t left = space_.overwrite_reserve() / 2;
    ETCFS_CHECK(
        admit(into, inode, {.blocks = blocks + left, .patience = SpaceDemand::Patience::kNone}));
    into.hand_over(left);
    release(*inode, left);
    return {};
  }
  // For the defragmenter and for padding, which get blocks only while there are plenty.
  bool has_spare(std::uint64_t blocks) const {
    return space_.unreserved_blocks() >= blocks + spare_headroom();
  }
  bool claim_spare(std::uint64_t blocks) {  // claims unowned arenas until has_spare(); may block
    return space_.reserve_without_asking(0, blocks + spare_headroom()).has_value();
  }
  bool reserve_spare(Reservation& into, std::uint64_t blocks) {
    if (!space_.reserve_spare(blocks)) return false;
    into.add(blocks);
    return true;
  }
  void release(InodeState& inode, std::uint64_t blocks) {
    if (blocks == 0) return;
    discharge(inode, blocks);
    space_.unreserve(blocks);
  }

  // A quarantine can take away the free blocks behind reservations. ensure_backed() replaces them,
  // and blocks only in that case.
  bool surely_backed() const { return space_.unreserved_blocks() > 0; }
  Result<void> ensure_backed() { return space_.reserve(0); }
  // One of the two functions above must have succeeded since the caller last blocked.
  std::vector<block::DeviceRange> allocate(InodeState& inode, std::uint64_t blocks,
                                           std::uint64_t near, std::size_t max_ranges = SIZE_MAX) {
    std::vector<block::DeviceRange> ranges = space_.allocate(blocks, near, max_ranges);
    for (const block::DeviceRange range : ranges) discharge(inode, range.blocks);
    return ranges;
  }
  // Both return allocated blocks that will not be committed. unallocate() keeps as many reserved.
  void abandon(std::span<const block::DeviceRange> ranges) { space_.abandon(ranges); }
  void unallocate(InodeState& inode, std::span<const block::DeviceRange> ranges) {
    for (const block::DeviceRange range : ranges) charge(inode, range.blocks);
    space_.unallocate(ranges);
  }

 private:
  template <class Obtain>
  static Result<void> await(const InodeState& inode, Obtain obtain) {
    ++inode.data->reserved.waiters_;
    const Result<void> obtained = obtain();
    --inode.data->reserved.waiters_;
    return obtained;
  }
  std::uint64_t spare_headroom() const {
    return std::max(space_.spare_headroom(), space_.overwrite_reserve());
  }
  static void charge(InodeState& inode, std::uint64_t blocks) {
    inode.data->reserved.count_ += blocks;
  }
  static void discharge(InodeState& inode, std::uint64_t blocks) {
    ETCFS_ASSERT(blocks <= inode.data->reserved.count_);
    inode.data->reserved.count_ -= blocks;
  }

  block::Space& space_;
  FileHost& host_;
  QuotaLedger* const quota_;
  SpaceAdmission admission_;
};

using SpaceReservation = ReservationLedger::Reservation;

}  // namespace etcfs::fs
