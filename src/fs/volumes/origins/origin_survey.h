// OriginSurvey: what the clones of a removed snapshot borrow. No operation makes an extent
// borrowed, so the result remains an upper bound (docs/architecture/adoption.md).
#pragma once

#include <set>

#include "cluster/scrub/block_set.h"
#include "fs/volumes/origins/borrowed_scan.h"

namespace etcfs::fs {

class OriginSurvey {
 public:
  struct Clone {
    VolumeId id;
    std::vector<volume::FamilyRange> families;
    bool removed = false;  // its files are being deleted
    bool borrows = false;
  };

  // These three block. kWouldBlock: a clone is being loaded, and may need any block.
  // kCorrupt: the records do not tell what is borrowed.
  static Result<OriginSurvey> read(const volume::Catalog& catalog, SnapshotId origin);
  // Reads the free maps for adoptable(), and returns whether there are such blocks.
  Result<bool> find_adoptable(const volume::Catalog& catalog);
  // Reads all volumes, so that a lost clone/ key does not cost a clone its data.
  Result<void> check_no_other_clone(const volume::Catalog& catalog, SnapshotId origin) const;

  const meta::Super& super() const { return super_; }
  const std::vector<Clone>& clones() const { return clones_; }
  std::uint64_t borrowed_blocks() const { return data_blocks_ + sum_blocks_; }
  std::uint64_t data_blocks() const { return data_blocks_; }
  // About how many requests to etcd a pass takes.
  std::uint64_t cost() const {
    return scanned_ / 256 + 2 * (clones_.size() + arenas_.size()) + super_.arenas() / 64;
  }
  // Both return parts of `range`, ascending. These include sum blocks, and are merged.
  std::vector<meta::DeviceRange> borrowed(meta::DeviceRange range) const;
  // Data with one borrower and no owner. Each part lies in one map chunk.
  std::vector<meta::DeviceRange> adoptable(meta::DeviceRange range) const;

 private:
  using Blocks = cluster::scrub::BlockSet;  // at most one bit per block

  Result<void> read_clones(const volume::Catalog& catalog, SnapshotId origin);
  Result<void> add(const BorrowedRecord& record);
  meta::DeviceRange span_of(ArenaNo n) const {
    return {n.v * super_.arena_blocks, super_.arena_blocks};
  }

  meta::Super super_;
  std::vector<Clone> clones_;
  std::set<ArenaNo> arenas_;
  Blocks data_, sums_, shared_, mapped_, freed_;
  std::uint64_t data_blocks_ = 0, sum_blocks_ = 0, scanned_ = 0;
};

}  // namespace etcfs::fs
