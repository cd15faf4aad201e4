#include "ctl/diff/same_file.h"

#include <sys/stat.h>

#include <algorithm>
#include <cstring>

namespace etcfs::ctl::diff {
namespace {

constexpr std::uint64_t kComparedBlocks = kMiB / kBlockBytes;

// The extent or the hole from `block` on. A hole has the device block 0, which holds no data.
meta::Extent run_at(const meta::Inode& inode, std::uint64_t block) {
  const auto next = std::ranges::upper_bound(inode.extents, block, {}, &meta::Extent::file_end);
  if (next == inode.extents.end()) return {block, 0, UINT64_MAX - block};
  if (next->file_block > block) return {block, 0, next->file_block - block};
  return next->slice(block, next->file_end() - block);
}

Result<block::Buffer> read_run(const block::ExtentReader& reader, const meta::Extent& run) {
  block::Buffer buffer = block::Buffer::scratch(run.blocks << kBlockShift);
  if (run.device_block == 0)
    std::ranges::fill(buffer.span(), std::byte{});
  else
    ETCFS_CHECK(reader.read(run, buffer.span()));
  return buffer;
}

Result<bool> same_bytes(const block::ExtentReader& reader, const meta::Inode& a,
                        const meta::Inode& b) {
  const std::uint64_t end = blocks_of(a.size);
  for (std::uint64_t block = 0, blocks = 0; block < end; block += blocks) {
    const meta::Extent in_a = run_at(a, block), in_b = run_at(b, block);
    blocks = std::min({in_a.blocks, in_b.blocks, end - block});
    if (in_a.device_block == in_b.device_block) continue;
    blocks = std::min(blocks, kComparedBlocks);
    ETCFS_TRY(const block::Buffer of_a, read_run(reader, in_a.slice(block, blocks)));
    ETCFS_TRY(const block::Buffer of_b, read_run(reader, in_b.slice(block, blocks)));
    const std::uint64_t bytes = std::min(blocks << kBlockShift, a.size - (block << kBlockShift));
    if (std::memcmp(of_a.data(), of_b.data(), bytes) != 0) return false;
  }
  return true;
}

}  // namespace

Result<bool> same_file(const block::ExtentReader& reader, const meta::Inode& a,
                       const meta::Inode& b) {
  const auto attributes = [](const meta::Inode& i) {
    return std::tie(i.mode, i.uid, i.gid, i.flags, i.xattrs, i.rdev, i.symlink);
  };
  if (attributes(a) != attributes(b)) return false;
  if (S_ISDIR(a.mode)) return true;
  if (a.size != b.size || a.mtime != b.mtime) return false;
  return same_bytes(reader, a, b);
}

}  // namespace etcfs::ctl::diff
