// ReadCache fills and bounds the daemon's copies of clean blocks (CleanCopies): the first and
// last block of open files, which header updates and appends change in part, small files that
// were read ahead, and what was read through descriptors that the kernel does not cache.
#pragma once

#include <cstddef>
#include <deque>
#include <memory>
#include <span>

#include "fs/file/device/block_io.h"
#include "fs/file/file_data.h"

namespace etcfs::fs {

class ReadCache {
 public:
  ReadCache(const FileHost& host, BlockIo& io, std::uint64_t max_block_bytes = 0)
      : host_(host), io_(io), budget_(std::make_shared<BlockBudget>(max_block_bytes)) {}

  // Keeps those of the blocks from `first` on that are clean data, unless the file has changed
  // since its copies had this version.
  void keep_blocks(InodeState& inode, std::uint64_t version, std::uint64_t first,
                   std::span<const std::byte> bytes);

  // Copies the file's first and last block from a write set that is about to end.
  void keep_edges(const InodeRef& inode, const WriteSet& set);

  // How many files to read together with this one, including it; 0 if it is large or in memory.
  std::size_t readahead_window(const InodeState& inode) const;
  // Reads small files with few requests. Takes no lock, and skips files that change. Blocks.
  void read_ahead(const InodeRef& wanted, std::span<const InodeRef> next);
  void count_hit() { ++hits_; }  // a file that was read ahead has been used

 private:
  static constexpr std::size_t kMinWindow = 8, kMaxWindow = 64;

  void adapt_window(std::size_t files);
  void track(const InodeRef& inode);

  const FileHost& host_;
  BlockIo& io_;
  const std::shared_ptr<BlockBudget> budget_;
  std::deque<std::weak_ptr<InodeState>> cached_files_;  // oldest first
  std::size_t window_ = kMinWindow;
  std::size_t files_read_ = 0, hits_ = 0;  // of the last readahead
};

}  // namespace etcfs::fs
