#include "block/block_set.h"

#include <algorithm>

namespace etcfs::block {
namespace {

constexpr std::size_t kRunsPerLeaf = 512;

}  // namespace

// Erases the runs from `first` on that begin at or before `end`. Returns the end of their union.
std::uint64_t BlockSet::absorb(std::vector<Range>& runs, std::vector<Range>::iterator first,
                               std::uint64_t end) {
  auto last = first;
  for (; last != runs.end() && last->block <= end; ++last, --runs_)
    end = std::max(end, last->end());
  runs.erase(first, last);
  return end;
}

void BlockSet::split(Leaves::iterator leaf) {
  Leaf upper{leaf->end, {leaf->runs.begin() + kRunsPerLeaf / 2, leaf->runs.end()}};
  leaf->runs.resize(kRunsPerLeaf / 2);
  leaf->runs.shrink_to_fit();
  leaf->end = leaf->runs.back().end();
  leaves_.insert(leaf + 1, std::move(upper));
}

void BlockSet::add(Range range) {
  if (range.blocks == 0) return;
  if (leaves_.empty()) {
    leaves_.emplace_back();
    runs_ = 0;
  }
  const auto leaf =
      std::ranges::lower_bound(leaves_.begin(), leaves_.end() - 1, range.block, {}, &Leaf::end);
  std::vector<Range>& runs = leaf->runs;
  auto run = std::ranges::lower_bound(runs, range.block, {}, &Range::end);
  if (run == runs.end() || run->block > range.end()) {
    run = runs.insert(run, range);
    ++runs_;
  }
  std::uint64_t end = absorb(runs, run + 1, std::max(run->end(), range.end()));
  auto next = leaf + 1;
  for (; end > leaf->end && next != leaves_.end(); ++next) {
    end = absorb(next->runs, next->runs.begin(), end);
    if (!next->runs.empty()) break;
  }
  leaves_.erase(leaf + 1, next);
  run->block = std::min(run->block, range.block);
  run->blocks = end - run->block;
  leaf->end = std::max(leaf->end, end);
  if (runs.size() == kRunsPerLeaf) split(leaf);
}

template <class Visit>
void BlockSet::for_each_part(Range range, const Visit& visit) const {
  if (range.blocks == 0) return;
  for (auto leaf = std::ranges::upper_bound(leaves_, range.block, {}, &Leaf::end);
       leaf != leaves_.end(); ++leaf) {
    for (auto run = std::ranges::upper_bound(leaf->runs, range.block, {}, &Range::end);
         run != leaf->runs.end(); ++run) {
      const std::uint64_t first = std::max(run->block, range.block);
      if (first >= range.end()) return;
      visit(Range{first, std::min(run->end(), range.end()) - first});
    }
  }
}

std::vector<BlockSet::Range> BlockSet::inside(Range range) const {
  std::vector<Range> parts;
  for_each_part(range, [&parts](Range part) { parts.push_back(part); });
  return parts;
}

std::vector<BlockSet::Range> BlockSet::outside(Range range) const {
  std::vector<Range> parts;
  std::uint64_t at = range.block;
  for_each_part(range, [&](Range part) {
    if (at < part.block) parts.push_back({at, part.block - at});
    at = part.end();
  });
  if (at < range.end()) parts.push_back({at, range.end() - at});
  return parts;
}

BlockSet::Run BlockSet::run_at(std::uint64_t block) const {
  const auto leaf = std::ranges::upper_bound(leaves_, block, {}, &Leaf::end);
  std::uint64_t gap = leaf == leaves_.begin() ? 0 : std::prev(leaf)->end;
  if (leaf == leaves_.end()) return {{gap, kAll.end() - gap}, false};
  const auto run = std::ranges::upper_bound(leaf->runs, block, {}, &Range::end);
  if (run->block <= block) return {*run, true};
  if (run != leaf->runs.begin()) gap = std::prev(run)->end();
  return {{gap, run->block - gap}, false};
}

std::uint64_t BlockSet::count(Range range) const {
  std::uint64_t blocks = 0;
  for_each_part(range, [&blocks](Range part) { blocks += part.blocks; });
  return blocks;
}

}  // namespace etcfs::block
