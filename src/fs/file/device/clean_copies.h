// CleanCopies: one file's copies of committed blocks. ReadCache adds them, and whatever changes
// blocks calls invalidate().
#pragma once

#include <array>
#include <cstdint>
#include <cstring>
#include <span>

#include "block/device.h"
#include "fs/file/device/cached_blocks.h"

namespace etcfs::fs {

class CleanCopies {
 public:
  // Null if there is no copy. The blocks below whole_blocks() are contiguous.
  const std::byte* find(std::uint64_t block) const {
    if (block < whole_blocks()) return whole_.data() + (block << kBlockShift);
    for (const Edge& edge : edges_)
      if (edge.bytes && edge.block == block) return edge.bytes.data();
    return nullptr;
  }
  std::uint64_t whole_blocks() const { return whole_.size() >> kBlockShift; }
  bool empty() const { return !edges_[0].bytes && !edges_[1].bytes && !whole_ && blocks_.empty(); }
  // Unlike the other copies, these can go whenever any file is read.
  const CachedBlocks& blocks() const { return blocks_; }

  void invalidate(std::uint64_t first = 0, std::uint64_t end = UINT64_MAX) {
    ++version_;
    whole_ = {};
    blocks_.erase(first, end);
    for (Edge& edge : edges_)
      if (edge.block >= first && edge.block < end) edge.bytes = {};
  }

  // Keeps block 0, or replaces the copy of the last block.
  void keep_edge(std::uint64_t block, const std::byte* bytes) {
    Edge& edge = edges_[block == 0 ? 0 : 1];
    if (!edge.bytes) edge.bytes = block::Buffer::scratch(kBlockBytes);
    edge.block = block;
    std::memcpy(edge.bytes.data(), bytes, kBlockBytes);
  }
  // Keeps all blocks of a small file, unless it has changed since version() was taken.
  std::uint64_t version() const { return version_; }
  bool keep_whole(std::uint64_t version, std::span<const std::byte> bytes) {
    if (version != version_ || whole_) return false;
    whole_ = block::Buffer::scratch(bytes.size());
    std::memcpy(whole_.data(), bytes.data(), bytes.size());
    return true;
  }

 private:
  friend class ReadCache;
  struct Edge {
    std::uint64_t block = 0;
    block::Buffer bytes;
  };

  std::array<Edge, 2> edges_;
  block::Buffer whole_;
  CachedBlocks blocks_;
  std::uint64_t version_ = 0;
  bool tracked_ = false;  // in ReadCache's list of files
};

}  // namespace etcfs::fs
