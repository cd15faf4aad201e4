// Relocator moves a file's blocks for the defragmenter. It reads them and makes them dirty, and
// ordinary writeback does the rest. A concurrent write replaces them in the buffer, and a crash is
// no different from one during any other writeback. See FileIo for the contracts.
#pragma once

#include <cstdint>

#include "fs/file/file_io.h"
#include "fs/file/ops/file_reader.h"
#include "fs/file/writeback/writeback.h"

namespace etcfs::fs {

class Relocator {
 public:
  struct Deps {
    block::Space& space;
    ExtentStore& extents;
    FragmentedRanges& fragmented;
    ReservationLedger& ledger;
    WriteBuffer& buffer;
    const BlockIo& io;
    FileReader& reader;
    Writeback& writeback;
  };
  explicit Relocator(const Deps& deps) : d_(deps) {}

  Result<bool> is_fragmented(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                             std::uint64_t cluster_blocks);
  Result<std::uint64_t> relocate(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                                 const FileIo::Which& which);

 private:
  Result<std::uint64_t> buffer_next(const InodeRef& inode, std::uint64_t& cursor, std::uint64_t end,
                                    const FileIo::Which& which);

  const Deps d_;
};

}  // namespace etcfs::fs
