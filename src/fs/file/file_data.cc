#include "fs/file/file_data.h"

#include <algorithm>

namespace etcfs::fs {

InodeState::InodeState(Ino number, meta::Inode record, Origin origin)
    : ino(number),
      record_(std::move(record)),
      size_(record_.size),
      origin_(origin),
      gone_(origin == Origin::kDetached) {
  if (origin == Origin::kLoaded) stored_ = InodeSummary::of(record_);
}

InodeState::~InodeState() = default;

void FileData::free_if_idle(InodeState& inode) {
  const FileData& data = *inode.data;
  if (data.users_ == 0 && data.buffered.empty() && !data.buffered.listed() &&
      !data.truncate.pending() && data.extents.tree().unread() && data.copies.empty() &&
      !data.expedite.queued() && !data.errors.has_unreported())
    inode.data.reset();
}

MapRun published_at(const InodeState& inode, std::uint64_t block, std::uint64_t end) {
  const std::uint64_t cut = void_block(inode);
  if (block >= cut) return {MapRun::Kind::kHole, end - block, 0};
  return published(inode).at(block, std::min(end, cut));
}

std::vector<meta::DeviceRange> mapped_ranges(const InodeState& inode, std::uint64_t first,
                                             std::uint64_t end) {
  std::vector<meta::DeviceRange> ranges;
  for (std::uint64_t b = first; b < end;) {
    const MapRun run = published_at(inode, b, end);
    if (run.kind != MapRun::Kind::kHole) ranges.push_back({run.device_block, run.blocks});
    b += run.blocks;
  }
  return ranges;
}

}  // namespace etcfs::fs
