// FileWriter implements write and truncate. See FileIo for the contracts.
//
// A write first does everything that may block: it waits for buffer space, reads the blocks that it
// changes in part, and reserves device space. It then copies the data without blocking, so readers
// and writeback see all of it or none.
#pragma once

#include <cstdint>
#include <functional>
#include <span>

#include "fs/file/buffer/hole_reservations.h"
#include "fs/file/ops/cluster_padder.h"
#include "fs/file/ops/file_reader.h"
#include "fs/file/writeback/writeback_scheduler.h"

namespace etcfs::fs {

// An upper bound of the file's extents from kFarBlock on: each buffered block counts as one.
std::size_t far_extents(const InodeState& inode);

class FileWriter {
 public:
  struct Deps {
    block::Space& space;
    FileHost& host;
    ExtentStore& extents;
    const OverwritePolicy& policy;
    ReservationLedger& ledger;
    WriteBuffer& buffer;
    FileReader& reader;
    Writeback& writeback;
    WritebackScheduler& scheduler;
    ClusterPadder& padder;
    HoleReservations& holes;
  };
  explicit FileWriter(const Deps& deps) : d_(deps) {}

  Result<std::uint64_t> write(const InodeRef& inode, std::uint64_t offset,
                              std::span<const std::byte> bytes, bool append, block::Buffer* buffer,
                              bool mapped = false,
                              const std::function<bool(std::uint64_t)>& admit = {});
  void write_allocated(const InodeRef& inode, std::uint64_t offset,
                       std::span<const std::byte> bytes);
  Result<void> truncate(const InodeRef& inode, std::uint64_t new_size);

  // Waits briefly for the overwrite mode. While it stays unknown, overwrites are redirected.
  void learn_mode(const InodeState& inode);

  // For callers that have loaded the extents and hold the file's lock. They may block.
  Result<void> grow(const InodeRef& inode, std::uint64_t new_size);
  Result<void> zero_within_block(const InodeRef& inode, std::uint64_t from, std::uint64_t to);
  Result<void> write_zeros(const InodeRef& inode, std::uint64_t from, std::uint64_t to);
  Result<void> check_far_extents(const InodeRef& inode, std::uint64_t end);  // kFileTooBig

  // Never during the replay after a restart, whose data has been acknowledged.
  bool metadata_full() const { return !d_.space.restoring() && d_.host.metadata_is_full(); }
  double etcd_fill() const { return d_.host.etcd_fill(); }

 private:
  struct Plan;

  Result<void> prepare(const InodeRef& inode, Plan& plan);
  bool only_overwrites(const InodeState& inode, const Plan& plan) const;
  void follow_arenas(const InodeState& inode, const Plan& plan);
  std::uint64_t blocks_to_reserve(const InodeState& inode, std::uint64_t first,
                                  std::uint64_t end) const;
  SpaceDemand demand_of(const InodeState& inode, const Plan& plan) const;
  Amount quota_of(const InodeState& inode, const Plan& plan, SpaceDemand demand) const;
  Result<void> obtain_quota(const InodeState& inode, Plan& plan, SpaceDemand demand);
  Result<void> reserve(const InodeRef& inode, Plan& plan, SpaceDemand demand);
  void expect_commit(const InodeState& inode, const Plan& plan);
  void rewrite_old_tail(InodeState& inode, Plan& plan);
  bool adopt_buffer(InodeState& inode, Plan& plan, block::Buffer& buffer);
  void copy_bytes(InodeState& inode, Plan& plan, std::span<const std::byte> bytes);

  const Deps d_;
};

}  // namespace etcfs::fs
