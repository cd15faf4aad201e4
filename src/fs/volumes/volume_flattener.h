// VolumeFlattener: copies the blocks that a volume borrows, while it is in use, and then ends its
// dependence on its origin (docs/architecture/volume-changes.md). All functions block.
#pragma once

#include "block/block_set.h"
#include "fs/request/operation_runner.h"
#include "fs/snapshots/snapshot_remover.h"
#include "fs/volumes/volume_editor.h"

namespace etcfs::fs {

class VolumeFlattener {
 public:
  struct Deps {
    meta::CommitStream& stream;
    block::Space& space;
    FileIo& io;
    Lifecycle& lifecycle;
    const StoreLimits& limits;
    const volume::Catalog& catalog;
    OperationRunner& runner;
    const SnapshotRemover& snapshots;
    const VolumeEditor& editor;
  };
  explicit VolumeFlattener(const Deps& deps) : d_(deps) {}

  // What it has copied before an interruption stays copied.
  Result<VolumeEditor::Edited> flatten(VolumeId id, Task& task) const;

 private:
  // The borrowed extents that one scan of a volume has found.
  struct Borrowed {
    struct File {
      Ino ino;
      std::uint64_t first = 0, end = 0;  // blocks of the file
    };
    std::vector<File> files;
    block::BlockSet blocks;
    std::uint64_t total = 0, copied = 0;
  };

  Result<Borrowed> find_borrowed(VolumeId id, Task& task) const;
  Result<void> check_room(std::uint64_t blocks) const;
  Result<void> gather_space(std::uint64_t blocks) const;
  // Copies some blocks from `first` on, and advances that once a part has none left.
  Result<void> copy_part(Borrowed& borrowed, Borrowed::File& rest) const;
  Result<void> copy_file(Borrowed& borrowed, Borrowed::File rest, Task& task) const;
  Result<void> copy_all(VolumeId id, Task& task) const;

  const Deps d_;
};

}  // namespace etcfs::fs
