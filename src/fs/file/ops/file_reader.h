// FileReader presents a file as buffered data on top of its committed extents. See FileIo for the
// contracts. A read holds the file's lock shared, so it sees each write completely or not at all.
#pragma once

#include <cstdint>
#include <span>
#include <utility>
#include <vector>

#include "fs/file/device/block_io.h"
#include "fs/file/device/read_cache.h"
#include "fs/file/extents/extent_store.h"
#include "fs/types.h"

namespace etcfs::fs {

class FileReader {
 public:
  FileReader(ExtentStore& extents, BlockIo& io, ReadCache& cache)
      : extents_(extents), io_(io), cache_(cache) {}

  Result<ReadReply> read(const InodeRef& inode, std::uint64_t offset, std::size_t size,
                         bool keep = false);
  // Copies blocks [first, end) from wherever they are. The caller holds the file's lock. Blocks.
  Result<void> read_blocks(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                           std::byte* into);
  // The same for single blocks, which are read in parallel.
  Result<void> read_each(const InodeState& inode,
                         std::span<const std::pair<std::uint64_t, std::byte*>> blocks);
  Result<std::uint64_t> seek(const InodeRef& inode, std::uint64_t offset, SeekWhat what);
  static std::uint64_t used_blocks(const InodeState& inode);  // including delayed allocations

 private:
  // Copies what is in memory, and adds the requests for the rest.
  static void plan_reads(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                         std::byte* into, std::vector<BlockIo::Read>& reads);
  bool read_from_memory(const InodeState& inode, std::uint64_t offset, std::size_t size,
                        ReadReply& reply);

  ExtentStore& extents_;
  BlockIo& io_;
  ReadCache& cache_;
};

}  // namespace etcfs::fs
