// RenameBody: rename(2) in all its modes.
//
// It locks both directories, the moved inode and the replaced one before it changes anything.
// Moving a directory to another parent also takes the cluster-wide rename lock, so that no other
// move can invalidate the check for a cycle.
#pragma once

#include <boost/container/static_vector.hpp>
#include <string_view>

#include "fs/bodies/name_barrier.h"
#include "fs/lifetime/inode_allocator.h"
#include "fs/lifetime/inode_deleter.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/request/inode_writer.h"

namespace etcfs::fs {

// kLoop if `moved` is `to` or one of its ancestors. All of them are locked at once, so the depth is
// limited. A path of PATH_MAX bytes has at most 2,048 names.
Result<void> check_loop(Attempt& a, Ino moved, Ino to);

struct Renamed {
  struct Move {  // an entry that was stored
    FamilyState* dir = nullptr;
    std::string_view name;
    DirEntry source;  // as it was before
  };
  boost::container::static_vector<Move, 2> moves;
  StepNo step;  // 0 if nothing has changed
};

class RenameBody {
 public:
  struct Deps {
    OpenFileTable& opens;
    InodeWriter& writer;
    InodeAllocator& allocator;
    InodeDeleter& deleter;
    OrphanReaper& reaper;
  };
  explicit RenameBody(const Deps& deps) : d_(deps) {}

  // Does not block. After kWouldBlock the caller runs NameBarrier::flush_tree() and tries again.
  Result<Renamed> rename(Attempt& a, const Identity& who, const RenameRequest& asked,
                         NameBarrier& barrier);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
