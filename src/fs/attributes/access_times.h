// AccessTimes: the option relatime. A read only notes its time. A background fiber later takes the
// file's exclusive lock and stores the time, so no read waits for that or sees its errors. Noted
// times end with the process.
//
// The kernel serves cached pages without a request, so an open for reading counts as a read.
// Directories have no access times, because their exclusive lock would stop other nodes' lookups.
#pragma once

#include <map>

#include "block/space.h"
#include "fs/kernel/coherence.h"
#include "fs/options.h"
#include "fs/request/inode_writer.h"
#include "fs/request/operation_runner.h"
#include "fs/routing/router.h"
#include "fs/store/store_limits.h"

namespace etcfs::fs {

class AccessTimes {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const cluster::LockService& locks;
    const cluster::Membership& membership;
    const block::Space& space;
    Lifecycle& lifecycle;
    MetadataCache& cache;
    const StoreLimits& limits;
    const OpenFileTable& opens;
    OperationRunner& runner;
    InodeWriter& writer;
    const Router& router;
    const FsOptions& options;
  };
  explicit AccessTimes(const Deps& deps) : d_(deps) {}

  // Neither blocks.
  void note_open(Ino ino, int open_flags) {
    if (d_.options.relatime && !(open_flags & O_TRUNC)) note(ino, open_flags, /*opens=*/true);
  }
  void note_read(Handle handle) {
    const OpenFile* file = d_.options.relatime ? d_.opens.file(handle) : nullptr;
    if (file) note(file->ino, file->flags, /*opens=*/false);
  }

 private:
  struct Read {
    WallTime at;
    WallTime ctime;  // a later one means that the file has changed since, perhaps by utimes(2)
    Time first_noted = rt::now();
  };

  void note(Ino ino, int open_flags, bool opens);
  bool is_due(const InodeState& file, WallTime read_at) const;
  bool would_disturb(Ino ino) const;
  void store_noted();
  void retry_deferred();
  Result<void> store(Ino ino, const Read& read);

  const Deps d_;
  std::map<Ino, Read> noted_, deferred_;
  bool storing_ = false, retrying_ = false;  // their fibers run
  bool overflow_logged_ = false, upgrade_logged_ = false;
};

}  // namespace etcfs::fs
