// NameBarrier: orders file data before the rename or link that gives it a new name, so that after
// the death of this node the name leads to the whole file or does not exist. The caller waits for
// the device but not for etcd: the commit stream keeps the order.
//
// One barrier serves all attempts of one operation. It writes each inode back at most once, so a
// concurrent writer cannot hold the operation up.
#pragma once

#include <map>
#include <set>
#include <vector>

#include "fs/bodies/mount_writeback.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/request/operation_runner.h"

namespace etcfs::fs {

class NameBarrier {
 public:
  struct Deps {
    FileIo& io;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    MetadataCache& cache;
    const MountWriteback& writeback;
    OpenFileTable& opens;
    OperationRunner& runner;
  };
  explicit NameBarrier(const Deps& deps) : d_(deps) {}

  // For the body of the operation; does not block. kIo if the inode has lost changes. Returns
  // kRetry if a file must be written back, which the attempt then does, and kWouldBlock if the
  // caller must run flush_tree() and try again.
  Result<void> require(Attempt& attempt, const InodeRef& inode);
  // Writes back the files below the directory that require() refused. kIo if one of them has lost
  // changes. Blocks. It runs outside the attempt because it may wait for lock releases.
  Result<void> flush_tree();

 private:
  bool find_dirty_files(Ino directory);  // false: the tree is too large or not fully cached
  Result<void> check_tree_complete();
  Result<bool> is_in_tree(Ino directory, std::map<Ino, bool>& known);

  const Deps& d_;
  Ino tree_;
  std::set<Ino> flushed_;
  std::vector<InodeRef> dirty_;
  bool tree_known_ = true;
};

}  // namespace etcfs::fs
