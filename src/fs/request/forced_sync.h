// ForcedSync: commits changes before their reply although the caller has not asked for durability.
// Unlike on a mount with `-o sync`, a failed writeback is reported later. It is needed in two
// cases:
//
// - In a volume, while the revision of its snapshot is being chosen. A change that returns before
//   that revision is then in the snapshot, so the snapshot has no later change without it, on
//   whichever nodes they were made (docs/architecture/volumes.md). SnapshotFollower writes back the
//   changes that precede begin().
// - In the whole mount, while sync(2) cannot wait (docs/architecture/sync-barrier.md).
//
// An operation asks after it has made its change.
#pragma once

#include <algorithm>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/open/open_file_table.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class ForcedSync {
 public:
  struct Deps {
    meta::CommitStream& stream;
    FileIo& io;
    const MetadataCache& cache;
    OpenFileTable& opens;
  };
  explicit ForcedSync(const Deps& deps) : d_(deps) {}

  // Volume 0 is the whole filesystem.
  void begin(std::vector<VolumeId> volumes) { volumes_ = std::move(volumes); }
  void end() { volumes_.clear(); }
  void cover_all(bool all) { all_ = all; }  // with mapped pages and emptied files

  bool covers_all() const { return all_; }
  bool covers(Ino ino) const {
    if (volumes_.empty() || all_) return all_;
    const InodeRef inode = d_.cache.find_locked(ino);
    return volumes_[0] == VolumeId{} || !inode ||
           std::ranges::count(volumes_, inode->rec().volume) > 0;
  }

  // Both block. The caller has not asked for durability, so a failure is left to the next
  // fsync or close to report.
  void commit(const InodeRef& pinned_file);
  void commit_all();

 private:
  const Deps d_;
  std::vector<VolumeId> volumes_;
  bool all_ = false;
};

}  // namespace etcfs::fs
