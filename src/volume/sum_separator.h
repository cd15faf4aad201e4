// SumSeparator gives each sum block of a staging file to one of the files that are made from it, so
// that a lost block costs only that file. The other files get their sums in their records.
#pragma once

#include <map>
#include <vector>

#include "block/extent_reader.h"

namespace etcfs::volume {

class SumSeparator {
 public:
  explicit SumSeparator(const block::ExtentReader& reader) : reader_(reader) {}

  // The extents to store for this one. A repeated call has the same result. May block.
  Result<std::vector<meta::Extent>> separate(Ino file, const meta::Extent& extent);

 private:
  const block::ExtentReader& reader_;
  // By sum block: the file that takes it over, and the sum_end() of its extents.
  std::map<std::uint64_t, std::pair<Ino, std::uint64_t>> owners_;
};

}  // namespace etcfs::volume
