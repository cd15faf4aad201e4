// A set of device blocks, stored as maximal runs. The runs lie in sorted arrays of bounded size, so
// a set with millions of them takes about 24 bytes for each, and few calls to free().
#pragma once

#include <vector>

#include "meta/schema/records.h"

namespace etcfs::block {

class BlockSet {
 public:
  using Range = meta::DeviceRange;
  static constexpr Range kAll{0, UINT64_MAX};

  void add(Range range);

  // The parts of `range` that are in the set, ascending.
  std::vector<Range> inside(Range range) const;
  // The parts of `range` that are not in the set, ascending.
  std::vector<Range> outside(Range range) const;

  // The longest range around `block` that is wholly in the set, or wholly outside it.
  struct Run {
    Range range;
    bool inside = false;
  };
  Run run_at(std::uint64_t block) const;

  std::uint64_t count(Range range) const;
  std::size_t runs() const { return empty() ? 0 : runs_; }
  bool empty() const { return leaves_.empty(); }

 private:
  struct Leaf {
    std::uint64_t end = 0;    // of its last run
    std::vector<Range> runs;  // never empty
  };
  using Leaves = std::vector<Leaf>;

  template <class Visit>
  void for_each_part(Range range, const Visit& visit) const;
  std::uint64_t absorb(std::vector<Range>& runs, std::vector<Range>::iterator first,
                       std::uint64_t end);
  void split(Leaves::iterator leaf);

  Leaves leaves_;
  std::size_t runs_ = 0;  // meaningless without leaves, as after a move
};

}  // namespace etcfs::block
