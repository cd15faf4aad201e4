// FileOpener: opens and closes handles, with the effects on other nodes and on unlinked files.
#pragma once

#include "cluster/membership.h"
#include "fs/cache/metadata_cache.h"
#include "fs/kernel/coherence.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/open/open_file_table.h"
#include "fs/open/open_references.h"
#include "fs/request/operation_runner.h"

namespace etcfs::fs {

class FileOpener {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const cluster::Membership& membership;
    MetadataCache& cache;
    OpenFileTable& opens;
    OpenReferences& open_refs;
    OperationRunner& runner;
    OrphanReaper& reaper;
  };
  explicit FileOpener(const Deps& deps) : d_(deps) {}

  // These three do not block.
  OpenReply open(Ino ino, int flags, bool directory);
  // The kernel does not cache a listing through this handle.
  Handle open_direct_listing(Ino directory) {
    return d_.opens.open(directory, 0, /*directory=*/true, /*direct=*/true);
  }
  Result<void> close(Handle handle);
  // kTextBusy if another node executes the file. The kernel checks its own node. Blocks.
  // It locks any file in `mode`, and an executable one exclusively.
  Result<void> refuse_running_program(Ino ino, LockMode mode = LockMode::kExclusive);

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
