#include "fs/file/device/read_cache.h"

#include <algorithm>
#include <optional>
#include <vector>

namespace etcfs::fs {
namespace {

constexpr std::size_t kMaxCachedFiles = 1024;
constexpr std::uint64_t kMaxSmallFileBlocks = 8;
constexpr std::uint64_t kMaxReadaheadBlocks = 128;
constexpr std::uint64_t kMaxGapBlocks = 8;  // between two files in one request

struct SmallFile {
  InodeRef inode;
  DataUse data;
  meta::Extent extent;
  std::uint64_t version = 0;  // of its CleanCopies before the read
  std::size_t request = 0;
};

// Returns the extent of a small, clean, contiguous file that is not cached.
std::optional<meta::Extent> only_extent(const InodeState& inode) {
  const std::uint64_t blocks = blocks_of(inode.size());
  if (!inode.is_regular() || inode.gone() || blocks == 0 || blocks > kMaxSmallFileBlocks) return {};
  if (inode.rec().external_extents || inode.size() != inode.rec().size) return {};
  if (const FileData* data = inode.data.get())
    if (!data->buffered.empty() || data->truncate.void_from() != kNoCut ||
        data->copies.whole_blocks() > 0)
      return {};
  const MapRun run = published_at(inode, 0, blocks);
  if (run.kind != MapRun::Kind::kData || run.blocks < blocks) return {};
  return run.extent->slice(0, blocks);
}

std::vector<block::DeviceRange> assign_requests(std::vector<SmallFile>& files) {
  std::sort(files.begin(), files.end(), [](const SmallFile& a, const SmallFile& b) {
    return a.extent.device_block < b.extent.device_block;
  });
  std::vector<block::DeviceRange> requests;
  for (SmallFile& file : files)
    file.request = block::ExtentGroup::plan(requests, file.extent, {.gap_blocks = kMaxGapBlocks});
  return requests;
}

// Skips a block that is dirty again, because the copy would be stale after the next commit.
bool copy_block(FileData& data, const WriteSet& set, std::uint64_t block) {
  const Segment* segment = find_segment(set.segments, block);
  if (!segment || data.buffered.is_dirty(block)) return false;
  data.copies.keep_edge(block, segment->at(block));
  return true;
}

}  // namespace

void ReadCache::keep_edges(const InodeRef& inode, const WriteSet& set) {
  FileData& data = *inode->data;
  if (&data.buffered.sets().back() != &set || !host_.is_open(inode->ino)) return;
  const std::uint64_t last = inode->size() >> kBlockShift;
  const bool head = copy_block(data, set, 0);
  const bool tail = last > 0 && inode->size() % kBlockBytes != 0 && copy_block(data, set, last);
  if (head || tail) track(inode);
}

void ReadCache::keep_blocks(InodeState& inode, std::uint64_t version, std::uint64_t first,
                            std::span<const std::byte> bytes) {
  FileData& data = *inode.data;
  if (data.copies.version() != version) return;
  const std::uint64_t end = first + (bytes.size() >> kBlockShift);
  data.copies.blocks_.note_used(first, end);
  for (std::uint64_t b = first; b < end;) {
    const auto memory = data.buffered.memory_at(b, end);
    const MapRun run = memory.data ? MapRun{MapRun::Kind::kHole, memory.blocks}
                                   : published_at(inode, b, b + memory.blocks);
    if (run.kind == MapRun::Kind::kData)
      for (std::uint64_t block = b; block < b + run.blocks; ++block)
        data.copies.blocks_.insert(budget_, block, &bytes[(block - first) << kBlockShift]);
    b += run.blocks;
  }
}

std::size_t ReadCache::readahead_window(const InodeState& inode) const {
  return only_extent(inode) ? window_ : 0;
}

void ReadCache::read_ahead(const InodeRef& wanted, std::span<const InodeRef> next) {
  const auto guard = io_.prevent_reuse();
  const auto files = std::make_shared<std::vector<SmallFile>>();
  std::uint64_t blocks = 0;
  const auto add = [&](const InodeRef& inode) {
    const auto extent = only_extent(*inode);
    if (!extent || blocks + extent->blocks > kMaxReadaheadBlocks) return;
    blocks += extent->blocks;
    files->push_back({inode, DataUse(inode), *extent});
    files->back().version = inode->data->copies.version();
  };
  add(wanted);
  if (files->empty()) return;
  for (const InodeRef& inode : next) add(inode);
  if (files->size() == 1) return;
  adapt_window(files->size());
  io_.read_groups(
      assign_requests(*files), [this, files](std::size_t request, block::ExtentGroup& group) {
        for (const SmallFile& file : *files) {
          if (file.request != request) continue;
          // The file's own read reports a mismatch, because it holds the lock.
          const auto bytes = io_.reader().data_of(group, file.extent);
          if (bytes && !file.inode->gone() && file.data->copies.keep_whole(file.version, *bytes))
            track(file.inode);
        }
      });
}

// The window doubles if at least half of the last readahead was used, and halves otherwise.
void ReadCache::adapt_window(std::size_t files) {
  window_ =
      std::clamp(2 * hits_ >= files_read_ ? 2 * window_ : window_ / 2, kMinWindow, kMaxWindow);
  hits_ = 0;
  files_read_ = files;
}

void ReadCache::track(const InodeRef& inode) {
  if (std::exchange(inode->data->copies.tracked_, true)) return;
  cached_files_.push_back(inode);
  for (; cached_files_.size() > kMaxCachedFiles; cached_files_.pop_front()) {
    const InodeRef oldest = cached_files_.front().lock();
    if (!oldest || oldest == inode || !oldest->data) continue;
    oldest->data->copies.tracked_ = false;
    oldest->data->copies.invalidate();
    FileData::free_if_idle(*oldest);
  }
}

}  // namespace etcfs::fs
