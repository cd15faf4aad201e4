#include "fs/file/ops/file_reader.h"

#include <algorithm>
#include <array>
#include <cstring>
#include <shared_mutex>
#include <utility>
#include <vector>

#include "rt/pacer.h"

namespace etcfs::fs {
namespace {

constexpr std::uint64_t kLongCopyBytes = 128 * kKiB;
constexpr std::size_t kMaxCountedExtents = 100'000;
alignas(64) constexpr std::array<std::byte, 128 * kKiB> kHoleBytes{};

void append_zeros(ReadReply& reply, std::size_t bytes) {
  for (; bytes > 0; bytes -= reply.pieces.back().size())
    reply.pieces.emplace_back(kHoleBytes.data(), std::min(bytes, kHoleBytes.size()));
}

// Extends the last read if the extent continues it, both on the device and in memory.
void append_read(std::vector<BlockIo::Read>& reads, meta::Extent extent, std::byte* to) {
  const auto continues = [&](const BlockIo::Read& read) {
    const meta::Extent& last = read.extents.back();
    return last.device_block + last.blocks == extent.device_block &&
           read.into.data() + read.into.size() == to;
  };
  if (reads.empty() || !continues(reads.back())) reads.push_back({.into = {to, 0}});
  BlockIo::Read& read = reads.back();
  read.into = {read.into.data(), read.into.size() + (extent.blocks << kBlockShift)};
  read.extents.push_back(std::move(extent));
}

}  // namespace

Result<ReadReply> FileReader::read(const InodeRef& inode, std::uint64_t offset, std::size_t size,
                                   bool keep) {
  ReadReply reply;
  if (offset >= inode->size() || size == 0) return reply;
  ETCFS_CHECK(extents_.load(inode, offset >> kBlockShift, blocks_of(offset + size)));
  const DataUse data(inode);
  const std::shared_lock lock(data->lock);
  if (offset >= inode->size()) return reply;
  size = static_cast<std::size_t>(std::min<std::uint64_t>(size, inode->size() - offset));
  if (read_from_memory(*inode, offset, size, reply)) return reply;

  const std::uint64_t first = offset >> kBlockShift, end = blocks_of(offset + size);
  block::Buffer buffer = block::Buffer::scratch((end - first) << kBlockShift);
  const std::uint64_t version = data->copies.version();
  ETCFS_CHECK(read_blocks(*inode, first, end, buffer.data()));
  if (keep)
    cache_.keep_blocks(*inode, version, first, {buffer.data(), (end - first) << kBlockShift});
  // Sending the reply copies the data. Other fibers first submit their requests to the device.
  if (size >= kLongCopyBytes) rt::yield_to_all();
  reply.pieces.clear();
  reply.pieces.emplace_back(buffer.data() + offset % kBlockBytes, size);
  reply.owned.push_back(std::move(buffer));
  return reply;
}

// Points the reply at the buffers, without copying. Returns false if any block needs the device.
bool FileReader::read_from_memory(const InodeState& inode, std::uint64_t offset, std::size_t size,
                                  ReadReply& reply) {
  const FileData& data = *inode.data;
  const std::uint64_t end = blocks_of(offset + size), cached_end = data.copies.whole_blocks();
  for (std::uint64_t b = offset >> kBlockShift; b < end;) {
    BufferedData::MemoryRun memory = data.buffered.memory_at(b, end);
    if (!memory.data) {
      const MapRun run = published_at(inode, b, b + memory.blocks);
      memory.blocks = run.blocks;
      if (run.kind == MapRun::Kind::kData) {
        if (b >= cached_end) return false;
        memory = {data.copies.find(b), std::min(run.blocks, cached_end - b)};
        if (b == 0) cache_.count_hit();
      }
    }
    const std::uint64_t from = std::max(offset, b << kBlockShift);
    b += memory.blocks;
    const std::uint64_t bytes = std::min(offset + size, b << kBlockShift) - from;
    if (memory.data) {
      reply.pieces.emplace_back(memory.data + from % kBlockBytes, bytes);
    } else {
      append_zeros(reply, bytes);
    }
  }
  return true;
}

Result<void> FileReader::read_blocks(const InodeState& inode, std::uint64_t first,
                                     std::uint64_t end, std::byte* into) {
  const auto guard = io_.prevent_reuse();
  std::vector<BlockIo::Read> reads;
  plan_reads(inode, first, end, into, reads);
  return io_.read(inode.ino, std::move(reads));
}

Result<void> FileReader::read_each(const InodeState& inode,
                                   std::span<const std::pair<std::uint64_t, std::byte*>> blocks) {
  const auto guard = io_.prevent_reuse();
  std::vector<BlockIo::Read> reads;
  for (const auto& [block, into] : blocks) plan_reads(inode, block, block + 1, into, reads);
  return io_.read(inode.ino, std::move(reads));
}

void FileReader::plan_reads(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                            std::byte* into, std::vector<BlockIo::Read>& reads) {
  const CachedBlocks& cached = inode.data->copies.blocks();
  for (std::uint64_t b = first; b < end;) {
    std::byte* to = into + ((b - first) << kBlockShift);
    const auto memory = inode.data->buffered.memory_at(b, end);
    if (memory.data) {
      std::memcpy(to, memory.data, memory.blocks << kBlockShift);
      b += memory.blocks;
      continue;
    }
    const MapRun run = published_at(inode, b, b + memory.blocks);
    if (run.kind != MapRun::Kind::kData) {
      std::memset(to, 0, run.blocks << kBlockShift);
    } else if (cached.empty()) {
      append_read(reads, run.extent->slice(b, run.blocks), to);
    } else {
      for (std::uint64_t i = 0; i < run.blocks; ++i, to += kBlockBytes) {
        if (const std::byte* copy = cached.find(b + i))
          std::memcpy(to, copy, kBlockBytes);
        else
          append_read(reads, run.extent->slice(b + i, 1), to);
      }
    }
    b += run.blocks;
  }
}

Result<std::uint64_t> FileReader::seek(const InodeRef& inode, std::uint64_t offset, SeekWhat what) {
  Result<void> loaded;
  rt::Pacer pacer;
  const Result<std::uint64_t> found =
      seek_in(inode->size(), offset, what, [&](std::uint64_t block, std::uint64_t end) {
        pacer.step();
        loaded = extents_.load(inode, block, block + 1);
        if (!loaded) return MapRun{.blocks = end - block};
        return inode->data ? placed_at(*inode, block, end) : published_at(*inode, block, end);
      });
  ETCFS_CHECK(loaded);
  return found;
}

std::uint64_t FileReader::used_blocks(const InodeState& inode) {
  std::uint64_t blocks = published_blocks(inode).value_or(blocks_of(inode.size()));
  if (!inode.data) return blocks;
  const std::uint64_t cut = void_block(inode);
  const ExtentView::Refs dropped = published(inode).in(cut, UINT64_MAX, kMaxCountedExtents);
  for (const meta::Extent& e : dropped)
    blocks -= std::min(blocks, e.file_end() - std::max(e.file_block, cut));
  // An upper bound must do until more of a huge truncate has committed.
  return std::min(blocks, cut) + inode.data->buffered.fresh_blocks();
}

}  // namespace etcfs::fs
