// SnapshotViews: the open manifests of the snapshots that this node is reading.
#pragma once

#include <list>
#include <memory>
#include <unordered_map>

#include "block/device.h"
#include "fs/lifecycle/lease_monitor.h"
#include "volume/catalog.h"
#include "volume/extent_cursor.h"

namespace etcfs::fs {

// The fields of stat(2) that depend on all extents of a file.
struct FileSummary {
  Ino st_ino;  // an unchanged file has the same one in all snapshots
  std::uint64_t blocks = 0;
  std::uint64_t version = 0;  // a hash, which stays until the file changes
};

class SnapshotView {
 public:
  // `top` is the family of its root: the snapshot's number, or that of its second set of families.
  SnapshotView(SnapshotId id, Family top, meta::Snapshot record,
               std::unique_ptr<volume::Manifest> manifest)
      : id_(id), top_(top), record_(std::move(record)), manifest_(std::move(manifest)) {}

  SnapshotId id() const { return id_; }
  const meta::Snapshot& record() const { return record_; }
  volume::Manifest& manifest() { return *manifest_; }

  Ino root() const { return {top_, 0}; }
  // It appears in the root of a replicated copy instead of `.snapshots`. The kernel allows only one
  // path to a directory, so the two places have different inode numbers.
  bool is_in_copy() const { return top_ != id_; }
  bool contains(Family family) const { return family <= top_ && top_.v - family.v < families(); }
  // Convert between the inode numbers in the manifest and those that the kernel sees.
  Result<Ino> shown(Ino stored) const;
  Ino stored(Ino shown) const;

  // Without its external extents. kStale if there is none. May block.
  Result<std::shared_ptr<const meta::Inode>> inode(Ino shown);
  volume::ExtentCursor extents(Ino shown, const meta::Inode& inode) {
    return {*manifest_, stored(shown), inode};
  }
  // Reads all extents; SnapshotViews::summary() has a cache. May block.
  Result<FileSummary> summarize(Ino shown, const meta::Inode& inode);

  // The snapshot has been removed, so its blocks may have been reused.
  bool closed() const { return closed_; }
  void close() { closed_ = true; }

 private:
  std::size_t families() const { return manifest_->families().size(); }

  const SnapshotId id_;
  const Family top_;
  const meta::Snapshot record_;
  const std::unique_ptr<volume::Manifest> manifest_;
  std::unordered_map<Ino, std::shared_ptr<const meta::Inode>> inodes_;  // a cache
  bool closed_ = false;
};

using ViewRef = std::shared_ptr<SnapshotView>;

class SnapshotViews {
 public:
  struct Deps {
    const volume::Catalog& catalog;
    block::Device& device;
    const LeaseMonitor& lease;
  };
  explicit SnapshotViews(const Deps& deps) : d_(deps) {}

  // The snapshot whose files have this family. kStale if it has been removed. Blocks.
  Result<ViewRef> open(Family family);
  // May block.
  Result<FileSummary> summary(SnapshotView& view, Ino shown, const meta::Inode& inode);
  // Confirms what has been read of the view so far. kStale if it is closed. May block.
  Result<void> confirm(const SnapshotView& view) const;
  // Before this node acknowledges the removal. Does not block.
  void close(SnapshotId id);

 private:
  Result<ViewRef> load(Family family) const;

  const Deps d_;
  std::list<ViewRef> views_;  // the most recently used first
  // Of files with external extents. They outlast the views: no inode number is used again.
  std::unordered_map<Ino, FileSummary> summaries_;
  std::uint64_t removals_ = 0;
};

}  // namespace etcfs::fs
