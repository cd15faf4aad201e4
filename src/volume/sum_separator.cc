#include "volume/sum_separator.h"

#include <algorithm>

namespace etcfs::volume {

Result<std::vector<meta::Extent>> SumSeparator::separate(Ino file, const meta::Extent& extent) {
  const std::pair owner(file, extent.sum_end());
  if (!extent.sums.in_block() ||
      owners_.try_emplace(extent.sum_range().block, owner).first->second == owner)
    return std::vector{extent};
  ETCFS_CHECK(reader_.load_sums(extent.sums.block()));
  std::vector<meta::Extent> parts;
  for (std::uint64_t b = extent.file_block; b < extent.file_end(); b += meta::kRecordSums) {
    meta::Extent& part =
        parts.emplace_back(extent.slice(b, std::min(meta::kRecordSums, extent.file_end() - b)));
    part.sums = meta::Checksums(part.sums.kind(), reader_.known_sums(part));
  }
  return parts;
}

}  // namespace etcfs::volume
