// Fallocator implements fallocate(2). Preallocated and zeroed blocks are unwritten extents, which
// read as zeros until a writeback commits them as written (I4). The order of its work matters:
//
// 1. A pending truncate commits, with the data written after it, so that the file is never empty.
// 2. Space is reserved, so that a refused call changes nothing. A range with very many extents
//    takes steps 2 to 4 in slices.
// 3. Whole blocks change while no writeback of the file runs. A crash leaves a prefix of them done.
// 4. Partial blocks are zeroed by ordinary writes. On a full device, a punch has freed space by
// now.
// 5. The size grows.
#pragma once

#include <cstdint>
#include <mutex>

#include "fs/file/buffer/uncommitted_writes.h"
#include "fs/file/file_io.h"
#include "fs/file/ops/cluster_fallocator.h"

namespace etcfs::fs {

class Fallocator {
 public:
  struct Deps {
    meta::CommitStream& stream;
    ExtentStore& extents;
    ReservationLedger& ledger;
    WriteBuffer& buffer;
    Writeback& writeback;
    FileWriter& writer;
    ClusterFallocator& clusters;
    UncommittedWrites& uncommitted;
  };
  explicit Fallocator(const Deps& deps) : d_(deps) {}

  Result<void> allocate(const InodeRef& inode, const Allocation& request);  // see FileIo

 private:
  class QuotaCharge;
  using Mode = Allocation::What;
  struct Blocks {
    std::uint64_t first = 0, end = 0;
  };

  static std::uint64_t blocks_needed(const InodeState& inode, Mode mode, Blocks touched);
  static std::uint64_t growth(const InodeState& inode, Mode mode, Blocks touched);
  static Amount quota_of(const InodeState& inode, Mode mode, Blocks touched, Blocks whole);
  Result<void> change_bytes(const InodeRef& inode, Mode mode, std::uint64_t from, std::uint64_t to);
  Result<void> change_slice(const InodeRef& inode, Mode mode, std::uint64_t from, std::uint64_t to);
  Result<void> change_blocks(const InodeRef& inode, Mode mode, Blocks touched, Blocks whole);
  Result<void> reserve(const InodeRef& inode, Mode mode, Blocks touched, Blocks whole,
                       SpaceReservation& reservation);
  Result<void> clear(const InodeRef& inode, Mode mode, Blocks blocks, QuotaCharge& charge);
  Result<void> fill_holes(const InodeRef& inode, Blocks blocks, SpaceReservation& reservation,
                          QuotaCharge& charge);
  void commit_batch(const InodeRef& inode, std::span<const MapChange> changes);

  const Deps d_;
};

}  // namespace etcfs::fs
