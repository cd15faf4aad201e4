// StepReplayer repeats the changes of names and attributes in a step that an ended epoch did not
// commit. It uses an ordinary Transaction, so that the cache and the accounting follow, and keeps
// the inode numbers, which the kernel knows. File data is not part of it.
#pragma once

#include <optional>
#include <set>
#include <string>
#include <vector>

#include "fs/lifetime/inode_deleter.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/rejoin/inode_versions.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"

namespace etcfs::fs {

// The part of a step that programs can see.
struct TreeChange {
  struct InodeChange {
    Ino ino;
    std::optional<meta::Inode> record;  // empty: deleted
    bool created = false;
  };
  struct EntryChange {
    Ino directory;
    std::string name;
    std::optional<meta::Dirent> record;  // empty: deleted
  };

  static TreeChange of(const meta::Keys& keys, const meta::KeptStep& kept);
  // Whether an inode that existed before gets a name, as by a rename or link.
  bool publishes() const;
  bool only_deletes() const;  // names, and inodes that have none
  bool concerns_one_file() const { return inodes.size() == 1 && !inodes[0].ino.is_directory(); }
  // Any node may delete a file that has no name and is closed.
  bool concerns_unused_file(const InodeChange& inode, const OpenFileTable& opens) const {
    return !inode.ino.is_directory() && entries.empty() &&
           (!inode.record || inode.record->nlink == 0) && !opens.is_open(inode.ino);
  }

  StepNo step;
  std::vector<InodeChange> inodes;
  std::vector<EntryChange> entries;
  VolumeId volume;         // whose usage it changes, if any
  bool repeatable = true;  // false: it also changes a volume or a snapshot
  bool forwarded = false;  // its sender has had no reply, and repeats it
  Time at{};
  Authors authors;  // none: it is a writeback or a cleanup
};

class StepReplayer {
 public:
  struct Deps {
    const RecordStore& store;
    MetadataCache& cache;
    const OpenFileTable& opens;
    OperationRunner& runner;
    InodeWriter& writer;
    InodeDeleter& deleter;
    OrphanReaper& reaper;
  };
  StepReplayer(const Deps& deps, InodeVersions& versions) : d_(deps), versions_(versions) {}

  // Applies all of the change or nothing. kExists if another node has changed one of its inodes.
  // Blocks, but not after it has applied the change.
  Result<void> replay(const TreeChange& change);

 private:
  using Inodes = std::vector<InodeRef>;  // by position in the change; null if there is none

  Result<Inodes> lock(Attempt& a, const TreeChange& change);
  Result<void> check(Attempt& a, const TreeChange& change, const Inodes& inodes);
  void create(const TreeChange::InodeChange& change, Transaction& txn);
  void update(const InodeRef& inode, const TreeChange::InodeChange& change, bool with_entries,
              Transaction& txn);

  const Deps d_;
  InodeVersions& versions_;
};

}  // namespace etcfs::fs
