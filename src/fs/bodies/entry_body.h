// EntryBody: creates inodes, and adds and removes their names. One transaction stores the inode,
// the entry and the directory. No member blocks.
#pragma once

#include "fs/bodies/name_barrier.h"
#include "fs/lifetime/inode_allocator.h"
#include "fs/lifetime/inode_deleter.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/load/walk_requester.h"
#include "fs/request/inode_writer.h"
#include "fs/store/store_limits.h"

namespace etcfs::fs {

// An inode with its name. The pointers are valid until the attempt ends.
struct NamedInode {
  FamilyState* dir = nullptr;
  const DirEntry* entry = nullptr;  // null for a temporary file
  InodeRef inode;
  StepNo step;  // that has added the name
};

class EntryBody {
 public:
  struct Deps {
    const StoreLimits& limits;
    OpenFileTable& opens;
    WalkRequester& walks;
    InodeWriter& writer;
    InodeAllocator& allocator;
    InodeDeleter& deleter;
    OrphanReaper& reaper;
  };
  explicit EntryBody(const Deps& deps) : d_(deps) {}

  // With an empty name the file starts as an orphan.
  Result<NamedInode> create(Attempt& a, const Identity& who, Place place, NewInode what);
  Result<NamedInode> link(Attempt& a, Ino ino, Place place, NameBarrier& barrier);
  Result<StepNo> unlink(Attempt& a, const Identity& who, Place place);
  Result<StepNo> rmdir(Attempt& a, const Identity& who, Place place);

  // For a CREATE whose name exists: the entry without its inode, and then that inode. After kStale
  // the kernel resolves the path again, and checks and opens the file itself.
  static Result<NamedInode> find_regular(Attempt& a, Place place);
  static Result<InodeRef> lock_to_open(Attempt& a, const Identity& who, const NamedInode& found,
                                       int open_flags);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
