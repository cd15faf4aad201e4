// Deleting a file's data, and questions about its map: seek and st_blocks.
#include <algorithm>

#include "fs/file/file_io_impl.h"

namespace etcfs::fs {

Result<std::uint64_t> FileIo::Impl::seek(const InodeRef& inode, std::uint64_t offset,
                                         SeekWhat what) {
  ETCFS_CHECK(extents.load(inode));
  if (offset >= inode->size) return Reason::kNoSuchOffset;
  const std::uint64_t end = blocks_of(inode->size);
  for (std::uint64_t b = offset >> kBlockShift; b < end;) {
    const auto memory =
        inode->data ? inode->data->memory_at(b, end) : FileData::MemoryRun{nullptr, end - b};
    bool data = memory.data != nullptr;
    std::uint64_t blocks = memory.blocks;
    if (!data) {
      const MapRun run = published_at(*inode, b, b + blocks);
      data = run.kind == MapRun::Kind::kData;
      blocks = run.blocks;
    }
    if (data == (what == SeekWhat::kData)) return std::max(offset, b << kBlockShift);
    b += blocks;
  }
  if (what == SeekWhat::kData) return Reason::kNoSuchOffset;
  return inode->size;
}

std::uint64_t FileIo::Impl::blocks512(const InodeState& inode) const {
  constexpr std::uint64_t kPerBlock = kBlockBytes / 512;
  if (!inode.extents_loaded) return blocks_of(inode.size) * kPerBlock;  // a guess, without a read
  const std::uint64_t cut = void_block(inode);
  std::uint64_t mapped;
  if (!inode.rec.external_extents) {
    mapped = mapped_blocks(inode.rec.extents, cut);
  } else if (!inode.data) {
    return blocks_of(inode.size) * kPerBlock;
  } else if (cut != UINT64_MAX) {
    mapped = mapped_blocks(inode.data->external, cut);
  } else {
    if (!inode.data->external_mapped)
      inode.data->external_mapped = mapped_blocks(inode.data->external, cut);
    mapped = *inode.data->external_mapped;
  }
  return (mapped + (inode.data ? inode.data->fresh_blocks : 0)) * kPerBlock;
}

}  // namespace etcfs::fs
