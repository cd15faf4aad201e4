#include "fs/file/extents/extent_tree.h"

#include <algorithm>
#include <iterator>

#include "base/assert.h"

namespace etcfs::fs {
namespace {

using Leaf = ExtentTree::Leaves::value_type;

// An update finds the record of an extent by its key, and would duplicate a misplaced extent.
bool precedes(const Leaf& first, const Leaf& second) {
  const meta::Extent& last = first.second.back();
  return last.file_block < second.first.block &&
         last.file_end() <= second.second.front().file_block;
}

}  // namespace

std::optional<ExtentTree::Gap> ExtentTree::missing(std::uint64_t first, std::uint64_t end) const {
  if (complete_) return std::nullopt;
  const auto gap_at = [this](std::uint64_t block) {
    const meta::DeviceRange gap = read_.run_at(block).range;
    return Gap{gap.block, gap.end(), block};
  };
  const auto [keys, is_read] = read_.run_at(first);
  if (!is_read) return gap_at(first);
  const auto lowest = leaves_.lower_bound({keys.block});
  if (keys.block > 0 && (lowest == leaves_.end() || lowest->second.front().file_block > first))
    return gap_at(keys.block - 1);
  if (keys.end() == UINT64_MAX) return std::nullopt;
  // A split of the last leaf could add a key that a later read would find again.
  for (auto leaf = leaves_.lower_bound({keys.end()}); leaf != lowest;) {
    const std::uint64_t last = (--leaf)->second.back().file_block;
    if (last < end) break;
    if (last < keys.end()) return std::nullopt;
  }
  return gap_at(keys.end());
}

bool ExtentTree::fits(const Leaf& leaf) const {
  const auto& [start, extents] = leaf;
  if (extents.empty() || !valid_extents(extents) || !start.reaches(extents.front().file_block) ||
      !start.reaches(extents.back().file_block))
    return false;
  const auto next = leaves_.lower_bound(start);
  return (next == leaves_.begin() || precedes(*std::prev(next), leaf)) &&
         (next == leaves_.end() || precedes(leaf, *next));
}

std::optional<meta::RecordStart> ExtentTree::add(std::uint64_t first, std::uint64_t end,
                                                 Leaves records) {
  for (auto record = records.begin(); record != records.end(); ++record) {
    if (insert(record->first, std::move(record->second))) continue;
    for (auto added = records.begin(); added != record; ++added) erase(added->first);
    return record->first;
  }
  read_.add({first, end - first});
  complete_ = read_.run_at(first).range == block::BlockSet::kAll;
  return std::nullopt;
}

bool ExtentTree::insert(meta::RecordStart record, Extents extents) {
  Leaf leaf(record, std::move(extents));
  if (!fits(leaf)) return false;
  count_added(leaf.second);
  leaves_.insert(std::move(leaf));
  return true;
}

void ExtentTree::erase(meta::RecordStart record) {
  if (const auto leaf = leaves_.extract(record)) count_removed(leaf.mapped());
}

void ExtentTree::count_added(const Extents& extents) {
  extents_ += extents.size();
  blocks_ += meta::count_blocks(extents);
}

void ExtentTree::count_removed(const Extents& extents) {
  extents_ -= extents.size();
  blocks_ -= meta::count_blocks(extents);
}

// An extent may reach past the start of the next record.
ExtentTree::Leaves::const_iterator ExtentTree::leaf_at(std::uint64_t block) const {
  auto leaf = leaves_.upper_bound({block, true});
  while (leaf != leaves_.begin() && std::prev(leaf)->second.back().file_end() > block) --leaf;
  return leaf;
}

// --- ExtentView

MapRun ExtentView::at(std::uint64_t block, std::uint64_t end) const {
  if (!tree_) return map_at(*in_inode_, block, end);
  const auto leaf = tree_->leaf_at(block);
  const MapRun run =
      leaf == tree_->leaves().end() ? map_at({}, block, end) : map_at(leaf->second, block, end);
  ETCFS_ASSERT(run.extent || !tree_->missing(block, block + 1));
  return run;
}

ExtentView::Refs ExtentView::in(std::uint64_t first, std::uint64_t end, std::size_t most) const {
  Refs found;
  if (first >= end) return found;
  const auto add = [&](const Extents& extents) {
    std::span<const meta::Extent> part = extents_in(extents, first, end);
    part = part.first(std::min(part.size(), most - found.size()));
    found.insert(found.end(), part.begin(), part.end());
    return !part.empty();
  };
  if (!tree_) {
    add(*in_inode_);
    return found;
  }
  ETCFS_ASSERT(!tree_->missing(first, end));
  for (auto leaf = tree_->leaf_at(first); leaf != tree_->leaves().end() && add(leaf->second);)
    ++leaf;
  return found;
}

Extents ExtentView::copy(std::uint64_t first, std::uint64_t end) const {
  const Refs found = in(first, end);
  return {found.begin(), found.end()};
}

const Extents& ExtentView::tail() const {
  static const Extents kNone;
  if (!tree_) return *in_inode_;
  return tree_->leaves().empty() ? kNone : tree_->leaves().rbegin()->second;
}

std::size_t count_fragments(const ExtentView::Refs& extents) {
  std::size_t count = 0;
  const meta::Extent* last = nullptr;
  for (const meta::Extent& e : extents) {
    count += !last || last->file_end() != e.file_block ||
             last->device_block + last->blocks != e.device_block;
    last = &e;
  }
  return count;
}

}  // namespace etcfs::fs
