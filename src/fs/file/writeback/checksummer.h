// Checksummer computes the sums of a write set, and decides where they are stored
// (docs/architecture/checksums.md). A *window* is the aligned 4 MiB of a file that one sum block
// covers.
#pragma once

#include <cstdint>
#include <set>
#include <vector>

#include "fs/file/buffer/overwrite_policy.h"
#include "fs/file/device/block_io.h"

namespace etcfs::fs {

class Checksummer {
 public:
  Checksummer(block::Space& space, const FileHost& host, const OverwritePolicy& policy, BlockIo& io)
      : space_(space), host_(host), policy_(policy), io_(io) {}

  // How many sums' worth of etcd a sum block would save for a run of so many blocks, and how many
  // in one window justify one.
  static std::uint64_t saving(std::uint64_t blocks) { return blocks > 3 ? blocks - 3 : 0; }
  static constexpr std::uint64_t kWorthASumBlock = 128;
  meta::SumKind kind() const;  // of new sums
  void compute_sums(Segment& segment) const;

  // For both, the caller holds the file's write turn, and BlockIo::prevent_reuse(). They may block.
  // Gives a placed set its sums and sum blocks, if the file is to have any. `unyielded` counts
  // the blocks since the last yield, across the files of a round.
  void prepare(const InodeState& inode, WriteSet& set, std::vector<BlockIo::Write>& writes,
               std::uint64_t& unyielded);
  // Fills WriteSet::sum_blocks from Segment::sums, and adds their writes. Returns false if sums
  // must go into the records for lack of space.
  bool add_sum_blocks(const InodeState& inode, WriteSet& set, std::vector<BlockIo::Write>& writes);
  // After those writes: returns the changes, each within one segment, with their sums. It adds
  // changes that move older extents to the new sum blocks, and frees the sum blocks that no change
  // uses. Does not block, and the extents must not change before the result is applied.
  std::vector<MapChange> finish(const InodeState& inode, const WriteSet& set,
                                std::vector<MapChange> changes);

 private:
  bool applies_to(const InodeState& inode) const;
  void load_old_sums(const InodeState& inode, const WriteSet& set,
                     const std::set<std::uint64_t>& windows);
  void fill_table(const InodeState& inode, const WriteSet& set, std::uint64_t window,
                  block::SumTable& table) const;
  void adopt_extents(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                     const NewSumBlock& sums, std::vector<MapChange>& changes) const;

  block::Space& space_;
  const FileHost& host_;
  const OverwritePolicy& policy_;
  BlockIo& io_;
  Time avoid_arena_ends_until_{};  // the last free block may be one that cannot be written
  Time next_warning_{};
};

}  // namespace etcfs::fs
