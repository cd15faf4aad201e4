// CachedBlocks: the blocks of one file that were read through descriptors that bypass the kernel's
// page cache. All files share one BlockBudget, which evicts the least recently used blocks.
#pragma once

#include <boost/intrusive/list.hpp>
#include <cstdint>
#include <map>
#include <memory>

#include "block/device.h"

namespace etcfs::fs {

class BlockBudget;

class CachedBlocks {
 public:
  CachedBlocks() = default;
  ~CachedBlocks() { erase(0, UINT64_MAX); }
  CachedBlocks(const CachedBlocks&) = delete;

  bool empty() const { return blocks_.empty(); }
  const std::byte* find(std::uint64_t block) const;  // null if it is not cached
  void note_used(std::uint64_t first, std::uint64_t end);
  // May evict blocks of any file.
  void insert(const std::shared_ptr<BlockBudget>& budget, std::uint64_t block,
              const std::byte* bytes);
  void erase(std::uint64_t first, std::uint64_t end);

 private:
  friend class BlockBudget;
  struct Block : boost::intrusive::list_base_hook<> {
    CachedBlocks* file = nullptr;
    std::uint64_t number = 0;
    block::Buffer bytes;
  };

  std::map<std::uint64_t, Block> blocks_;
  std::shared_ptr<BlockBudget> budget_;  // set by the first insert()
};

class BlockBudget {
 public:
  explicit BlockBudget(std::uint64_t bytes) : max_blocks_(bytes / kBlockBytes) {}

 private:
  friend class CachedBlocks;
  const std::uint64_t max_blocks_;
  boost::intrusive::list<CachedBlocks::Block> oldest_first_;
};

}  // namespace etcfs::fs
