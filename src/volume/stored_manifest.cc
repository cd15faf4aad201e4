#include "volume/stored_manifest.h"

#include <algorithm>

namespace etcfs::volume {

ByteSource manifest_source(block::Device& device, std::vector<meta::DeviceRange> blocks) {
  std::vector<std::uint64_t> ends;  // of each range, counted in blocks from the token on
  ends.reserve(blocks.size());
  for (const meta::DeviceRange range : blocks)
    ends.push_back((ends.empty() ? 0 : ends.back()) + range.blocks);
  return [&device, blocks = std::move(blocks), ends = std::move(ends)](
             std::uint64_t offset, std::size_t length) -> Result<std::string> {
    if (length == 0) return std::string();
    const std::uint64_t first = kTokenBlocks + (offset >> kBlockShift);
    const std::uint64_t end = kTokenBlocks + blocks_of(offset + length);
    if (ends.empty() || end > ends.back() || end <= first) return Reason::kCorrupt;
    block::Buffer buffer = block::Buffer::scratch((end - first) << kBlockShift);
    auto i =
        static_cast<std::size_t>(std::upper_bound(ends.begin(), ends.end(), first) - ends.begin());
    for (std::uint64_t b = first; b < end; b = ends[i++]) {
      const std::uint64_t count = std::min(end, ends[i]) - b;
      ETCFS_CHECK(
          device.read((blocks[i].end() - (ends[i] - b)) << kBlockShift,
                      buffer.span().subspan((b - first) << kBlockShift, count << kBlockShift)));
    }
    return std::string(reinterpret_cast<const char*>(buffer.data()) + offset % kBlockBytes, length);
  };
}

std::uint64_t block_count(std::span<const meta::DeviceRange> blocks) {
  std::uint64_t count = 0;
  for (const meta::DeviceRange range : blocks) count += range.blocks;
  return count;
}

ByteSources manifest_copies(ByteSource source, std::span<const meta::DeviceRange> blocks,
                            std::uint64_t size) {
  const auto shared = std::make_shared<const ByteSource>(std::move(source));
  const std::uint64_t each = std::max<std::uint64_t>(blocks_of(size), 1), all = block_count(blocks);
  ByteSources copies;
  do {
    copies.emplace_back([shared, start = copies.size() * each << kBlockShift](std::uint64_t offset,
                                                                              std::size_t length) {
      return (*shared)(start + offset, length);
    });
  } while (copies.size() < kMaxManifestCopies && kTokenBlocks + (copies.size() + 1) * each <= all);
  return copies;
}

ByteSource with_read_ahead(ByteSource source, std::uint64_t size) {
  constexpr std::uint64_t kReadAheadBytes = 256 * kKiB;
  return [source = std::move(source), size, window = std::string(), start = std::uint64_t{0},
          next = std::uint64_t{0}](std::uint64_t offset,
                                   std::size_t length) mutable -> Result<std::string> {
    const bool sequential = std::exchange(next, offset + length) == offset;
    if (offset < start || offset + length > start + window.size()) {
      if (!sequential || offset + length >= size || length >= kReadAheadBytes)
        return source(offset, length);
      ETCFS_TRY(window, source(offset, std::min(size - offset, std::uint64_t{kReadAheadBytes})));
      start = offset;
    }
    return window.substr(offset - start, length);
  };
}

ByteSources with_read_ahead(ByteSources copies, std::uint64_t size) {
  for (ByteSource& copy : copies) copy = with_read_ahead(std::move(copy), size);
  return copies;
}

Result<std::unique_ptr<Manifest>> open_stored(block::Device& device,
                                              const std::vector<meta::DeviceRange>& blocks,
                                              std::uint64_t size) {
  return Manifest::open(manifest_copies(manifest_source(device, blocks), blocks, size), size);
}

Result<std::unique_ptr<Manifest>> open_for_scan(const Catalog& catalog, block::Device& device,
                                                SnapshotId id, const meta::Snapshot& snapshot,
                                                Revision at) {
  ETCFS_TRY(const auto blocks, catalog.manifest_blocks(id, at));
  const std::uint64_t bytes = snapshot.manifest_bytes;
  ByteSources copies = manifest_copies(manifest_source(device, blocks), blocks, bytes);
  return Manifest::open(with_read_ahead(std::move(copies), bytes), bytes);
}

}  // namespace etcfs::volume
