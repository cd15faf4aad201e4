#include "volume/extent_splitter.h"

#include "meta/schema/features.h"

namespace etcfs::volume {

ExtentSplitter::ExtentSplitter(std::uint64_t features, Sink sink)
    : ranges_((features & meta::kFeatureExtentRanges) != 0), sink_(std::move(sink)) {}

Result<void> ExtentSplitter::add(meta::Extent extent) {
  if (external_blocks_ > 0) return append(std::move(extent));
  pending_.push_back(std::move(extent));
  if (pending_.size() <= meta::kInlineExtents) return {};
  for (meta::Extent& held : std::exchange(pending_, {})) ETCFS_CHECK(append(std::move(held)));
  return {};
}

Result<void> ExtentSplitter::append(meta::Extent extent) {
  const bool fits =
      ranges_ ? pending_.size() < meta::kRecordExtents : start_.reaches(extent.file_block);
  if (!pending_.empty() && !fits) ETCFS_CHECK(end_record());
  if (pending_.empty())
    start_ =
        ranges_ ? meta::RecordStart{end_, true} : meta::RecordStart::of_chunk(extent.file_block);
  external_blocks_ += extent.blocks;
  pending_.push_back(std::move(extent));
  return {};
}

Result<void> ExtentSplitter::end_record() {
  std::string value = meta::encode_extents(pending_);
  end_ = pending_.back().file_end();
  pending_.clear();
  return sink_(start_, std::move(value));
}

Result<void> ExtentSplitter::finish(meta::Inode& inode) {
  inode.external_extents = external_blocks_ > 0;
  inode.external_blocks = external_blocks_;
  if (inode.external_extents) ETCFS_CHECK(end_record());
  inode.extents = std::move(pending_);
  return {};
}

}  // namespace etcfs::volume
