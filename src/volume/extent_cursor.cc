#include "volume/extent_cursor.h"

#include <algorithm>

namespace etcfs::volume {

// Moves to the last record that has an extent at or before the block, or else to the first one.
// The key is only a hint, because an extent may reach into the ranges of later records.
Result<void> ExtentCursor::seek(std::uint64_t block) {
  ETCFS_TRY(std::uint64_t position,
            manifest_.table().lower_bound(meta::extents_key(manifest_keys(), ino_, {block, true})));
  index_ = 0;
  do {
    if (position > 0) --position;
    ETCFS_TRY(record_, manifest_.extent_record(ino_, position));
    if (!record_) return {};
    const bool is_first = position == 0 || record_->position > position;
    lowest_ = is_first ? 0 : record_->extents.front().file_block;
  } while (lowest_ > block);
  if (!stored_.extents.empty() &&
      record_->extents.front().file_block < stored_.extents.back().file_end())
    return Reason::kCorrupt;
  return {};
}

// Returns false at the last record.
Result<bool> ExtentCursor::advance() {
  ETCFS_TRY(auto next, manifest_.extent_record(ino_, record_->position + 1));
  if (!next) return false;
  if (next->extents.front().file_block < record_->end()) return Reason::kCorrupt;
  lowest_ = record_->end();
  record_ = std::move(next);
  index_ = 0;
  return true;
}

Result<const meta::Extent*> ExtentCursor::find(std::uint64_t block) {
  constexpr const meta::Extent* kNone = nullptr;
  const auto search = [block](const std::vector<meta::Extent>& extents) {
    return static_cast<std::size_t>(
        std::ranges::upper_bound(extents, block, {}, &meta::Extent::file_end) - extents.begin());
  };
  if (!stored_.extents.empty() && block < stored_.extents.back().file_end())
    return &stored_.extents[search(stored_.extents)];
  if (!stored_.external_extents) return kNone;
  if (!record_ || block < lowest_ || block > record_->end()) ETCFS_CHECK(seek(block));
  if (!record_) return kNone;
  while (block >= record_->end()) {
    ETCFS_TRY(const bool more, advance());
    if (!more) return kNone;
  }
  const std::vector<meta::Extent>& extents = record_->extents;
  index_ = extents[index_].file_end() == block ? index_ + 1 : search(extents);
  return &extents[index_];
}

}  // namespace etcfs::volume
