// FileData: the state of one regular file in the data path. Each part keeps its own rules;
// docs/architecture/data-path.md names their owners. A file has none while all parts are empty.
#pragma once

#include <cstdint>
#include <memory>
#include <utility>
#include <vector>

#include "fs/cache/inode_state.h"
#include "fs/file/buffer/buffered_data.h"
#include "fs/file/buffer/pending_truncate.h"
#include "fs/file/buffer/write_receipts.h"
#include "fs/file/device/clean_copies.h"
#include "fs/file/extents/stored_extents.h"
#include "fs/file/file_record.h"
#include "fs/file/rw_lock.h"
#include "fs/file/writeback/writeback_state.h"

namespace etcfs::fs {

// The blocks that ReservationLedger has charged to the file.
class ReservedBlocks {
 public:
  std::uint64_t count() const { return count_; }
  bool awaits_more() const { return waiters_ > 0; }  // space or quota

 private:
  friend class ReservationLedger;
  std::uint64_t count_ = 0;
  std::uint32_t waiters_ = 0;
};

struct FileData {
  BufferedData buffered;
  PendingTruncate truncate;
  WriteReceipts receipts;
  ReservedBlocks reserved;
  StoredExtents extents;
  CleanCopies copies;
  RwLock lock;  // readers, writers and truncate
  WritebackTurns turns;
  WritebackErrors errors;
  ExpediteMark expedite;

  static void free_if_idle(InodeState& inode);

 private:
  friend class DataUse;
  std::uint32_t users_ = 0;
};

// Keeps the FileData of an inode in being; frees it at the end if nothing is left in it.
class DataUse {
 public:
  explicit DataUse(InodeRef inode) : inode_(std::move(inode)) {
    if (!inode_->data) inode_->data = std::make_unique<FileData>();
    ++inode_->data->users_;
  }
  ~DataUse() {
    if (!inode_) return;
    --inode_->data->users_;
    FileData::free_if_idle(*inode_);
  }
  DataUse(DataUse&&) = default;
  DataUse& operator=(DataUse&& other) noexcept {
    std::swap(inode_, other.inode_);
    return *this;
  }
  FileData& operator*() const { return *inode_->data; }
  FileData* operator->() const { return inode_->data.get(); }

 private:
  InodeRef inode_;
};

// The published extents of a regular file, wherever they are kept.
inline ExtentView published(const InodeState& inode) {
  static const ExtentTree kUnread;
  if (!inode.rec().external_extents) return ExtentView(inode.rec().extents);
  return ExtentView(inode.data ? inode.data->extents.tree() : kUnread);
}
// The sum of their lengths. Releases before 0.3 do not store it, and then it needs all extents.
inline std::optional<std::uint64_t> published_blocks(const InodeState& inode) {
  const meta::Inode& rec = inode.rec();
  if (!rec.external_extents) return meta::count_blocks(rec.extents);
  if (published(inode).complete()) return inode.data->extents.tree().blocks();
  return rec.external_blocks != 0 ? std::optional(rec.external_blocks) : std::nullopt;
}
// The first block that a pending cut makes void.
inline std::uint64_t void_block(const InodeState& inode) {
  const std::uint64_t offset = inode.data ? inode.data->truncate.void_from() : kNoCut;
  return offset == kNoCut ? UINT64_MAX : blocks_of(offset);
}
// map_at() of the published extents, less what is cut.
MapRun published_at(const InodeState& inode, std::uint64_t block, std::uint64_t end);
// The device blocks that published_at() gives for [first, end).
std::vector<meta::DeviceRange> mapped_ranges(const InodeState& inode, std::uint64_t first,
                                             std::uint64_t end);
// As published, but what is dirty counts as data: it has its reservation, and gets its place.
inline MapRun placed_at(const InodeState& inode, std::uint64_t block, std::uint64_t end) {
  const auto memory = inode.data->buffered.memory_at(block, end);
  if (memory.data) return {MapRun::Kind::kData, memory.blocks, 0};
  return published_at(inode, block, block + memory.blocks);
}

}  // namespace etcfs::fs
