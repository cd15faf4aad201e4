// BlockAdopter makes a file the owner of blocks that it borrows. The data stays where it is, and
// each extent changes in one step with the free map (docs/architecture/adoption.md).
//
// An object serves one call of FileIo::adopt(). It does not take the file's data lock, because a
// writer on a full device holds that while it waits for the adoption.
#pragma once

#include <map>
#include <set>

#include "fs/file/device/block_io.h"
#include "fs/file/extents/extent_store.h"

namespace etcfs::fs {

class BlockAdopter {
 public:
  struct Deps {
    meta::CommitStream& stream;
    block::Space& space;
    ExtentStore& extents;
    BlockIo& io;
  };
  BlockAdopter(const Deps& deps, InodeRef inode) : d_(deps), inode_(std::move(inode)) {}

  Result<bool> adopt(std::span<const meta::Extent> wanted);  // blocks

 private:
  // The extents that may own a sum block together: the block, and their Extent::sum_end().
  using WindowId = std::pair<meta::SumBlock, std::uint64_t>;
  struct Window {
    std::uint64_t blocks = 0;  // that are to be adopted
    std::uint64_t copy = 0;    // of the sum block: durable, and not published
    std::uint64_t owned = 0;   // the sum block that an earlier change uses
  };

  Extents still_borrowed(std::span<const meta::Extent> wanted) const;
  bool owns_sum_block(const WindowId& id) const;
  void prepare_sums(const Extents& runs);
  std::uint64_t copy_sum_block(meta::SumBlock source) const;  // 0 if that fails
  bool assign_sums(const meta::Extent& run, MapChange& change);
  Result<bool> commit(std::span<const meta::Extent> wanted);

  const Deps d_;
  const InodeRef inode_;
  std::map<WindowId, Window> windows_;
};

}  // namespace etcfs::fs
