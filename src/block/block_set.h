// A set of device blocks, stored as maximal runs.
#pragma once

#include <algorithm>
#include <map>
#include <vector>

#include "meta/schema/records.h"

namespace etcfs::block {

class BlockSet {
 public:
  using Range = meta::DeviceRange;
  static constexpr Range kAll{0, UINT64_MAX};

  void add(Range range) {
    if (range.blocks == 0) return;
    auto run = runs_.upper_bound(range.block);
    if (run != runs_.begin() && std::prev(run)->second >= range.block)
      --run;
    else
      run = runs_.emplace_hint(run, range.block, range.end());
    run->second = std::max(run->second, range.end());
    for (auto next = std::next(run); next != runs_.end() && next->first <= run->second;) {
      run->second = std::max(run->second, next->second);
      next = runs_.erase(next);
    }
  }

  // The parts of `range` that are in the set, ascending.
  std::vector<Range> inside(Range range) const {
    std::vector<Range> parts;
    auto run = runs_.upper_bound(range.block);
    if (run != runs_.begin()) --run;
    for (; run != runs_.end() && run->first < range.end(); ++run) {
      const std::uint64_t first = std::max(run->first, range.block);
      const std::uint64_t end = std::min(run->second, range.end());
      if (first < end) parts.push_back({first, end - first});
    }
    return parts;
  }

  // The parts of `range` that are not in the set, ascending.
  std::vector<Range> outside(Range range) const {
    std::vector<Range> parts;
    std::uint64_t at = range.block;
    for (const Range& part : inside(range)) {
      if (at < part.block) parts.push_back({at, part.block - at});
      at = part.end();
    }
    if (at < range.end()) parts.push_back({at, range.end() - at});
    return parts;
  }

  // The longest range around `block` that is wholly in the set, or wholly outside it.
  struct Run {
    Range range;
    bool inside = false;
  };
  Run run_at(std::uint64_t block) const {
    const auto next = runs_.upper_bound(block);
    std::uint64_t gap = 0;
    if (next != runs_.begin()) {
      const auto [first, end] = *std::prev(next);
      if (block < end) return {{first, end - first}, true};
      gap = end;
    }
    return {{gap, (next == runs_.end() ? kAll.end() : next->first) - gap}, false};
  }

  std::uint64_t count(Range range) const {
    std::uint64_t blocks = 0;
    for (const Range& part : inside(range)) blocks += part.blocks;
    return blocks;
  }
  std::size_t runs() const { return runs_.size(); }
  bool empty() const { return runs_.empty(); }

 private:
  std::map<std::uint64_t, std::uint64_t> runs_;  // first block -> end
};

}  // namespace etcfs::block
