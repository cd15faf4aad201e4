// Successors: lets the open files and working directories in a replicated copy outlast their
// snapshot. An unchanged file, and any directory that still exists, continues in the snapshot that
// the copy shows then (docs/architecture/replication.md).
#pragma once

#include <unordered_map>

#include "fs/open/open_file_table.h"
#include "fs/snapshots/snapshot_views.h"

namespace etcfs::fs {

class Successors {
 public:
  struct Deps {
    const volume::Catalog& catalog;
    const OpenFileTable& opens;
    SnapshotViews& views;
  };
  explicit Successors(const Deps& deps) : d_(deps) {}

  // What identifies a file in later snapshots, and what the kernel has seen of it.
  struct Origin {
    VolumeId lineage;
    Ino stored, st_ino;
    std::uint64_t version = 0;  // see FileSummary; 0 for a directory
    WallTime btime, ctime;
    std::uint64_t first_position = 0;  // of a directory's entries in the manifest
    Ino current;                       // the inode that serves it now
  };

  // For a directory that the kernel has, or a file that it opens. May block.
  Result<void> remember(SnapshotView& view, Ino ino);
  // These two mirror the kernel's lookup counts.
  void add_reference(Ino ino);
  void forget(Ino ino, std::uint64_t lookups);
  std::optional<Origin> origin_of(Ino ino) const;
  Ino current(Ino ino) const;
  // After `stale` has lost its snapshot. kStale if the inode has no successor. Blocks.
  Result<Ino> follow(Ino ino, Ino stale);

  // Converts between the offsets of a directory's listing and the positions in its successor.
  class Listing {
   public:
    std::uint64_t offset_of(std::uint64_t position) const { return tag_ | (position + shift_); }
    // kStale for an offset from another version of the directory.
    Result<std::uint64_t> position_of(std::uint64_t offset) const;

   private:
    friend class Successors;
    std::uint64_t tag_ = 0, shift_ = 0;  // modulo 2^64
  };
  Result<Listing> listing(Ino ino, SnapshotView& view, Ino current) const;  // may block

 private:
  Result<Origin> describe(SnapshotView& view, Ino ino) const;
  void drop_closed_files();

  const Deps d_;
  std::unordered_map<Ino, std::uint64_t> directory_lookups_;
  std::unordered_map<Ino, Origin> origins_;
  std::size_t next_sweep_ = 0;
};

}  // namespace etcfs::fs
