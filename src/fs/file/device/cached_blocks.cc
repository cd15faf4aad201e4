#include "fs/file/device/cached_blocks.h"

#include <cstring>

namespace etcfs::fs {

const std::byte* CachedBlocks::find(std::uint64_t block) const {
  const auto found = blocks_.find(block);
  return found == blocks_.end() ? nullptr : found->second.bytes.data();
}

void CachedBlocks::note_used(std::uint64_t first, std::uint64_t end) {
  for (auto it = blocks_.lower_bound(first); it != blocks_.end() && it->first < end; ++it) {
    auto& order = budget_->oldest_first_;
    order.splice(order.end(), order, order.iterator_to(it->second));
  }
}

void CachedBlocks::insert(const std::shared_ptr<BlockBudget>& budget, std::uint64_t block,
                          const std::byte* bytes) {
  const auto [position, is_new] = blocks_.try_emplace(block);
  if (!is_new) return;
  if (!budget_) budget_ = budget;
  Block& cached = position->second;
  cached.file = this;
  cached.number = block;
  cached.bytes = block::Buffer::scratch(kBlockBytes);
  std::memcpy(cached.bytes.data(), bytes, kBlockBytes);
  auto& order = budget_->oldest_first_;
  order.push_back(cached);
  if (order.size() <= budget_->max_blocks_) return;
  const Block& oldest = order.front();
  oldest.file->erase(oldest.number, oldest.number + 1);
}

void CachedBlocks::erase(std::uint64_t first, std::uint64_t end) {
  for (auto it = blocks_.lower_bound(first); it != blocks_.end() && it->first < end;) {
    budget_->oldest_first_.erase(budget_->oldest_first_.iterator_to(it->second));
    it = blocks_.erase(it);
  }
}

}  // namespace etcfs::fs
