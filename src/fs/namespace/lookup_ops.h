// LookupOps: resolves names and file handles. A file handle (open_by_handle_at(2), NFS export) is
// the inode number, which is the same on all nodes and is never reused.
#pragma once

#include <cstdint>
#include <optional>
#include <string_view>
#include <utility>

#include "cluster/lock_service.h"
#include "cluster/membership.h"
#include "fs/cache/contention_hints.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/damage/damage.h"
#include "fs/kernel/coherence.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/request/operation_runner.h"
#include "fs/store/record_reader.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class LookupOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    const meta::Keys& keys;
    const cluster::Membership& membership;
    cluster::LockService& locks;
    const RecordReader& reader;
    RemovedInodes& removed;
    ContentionHints& hints;
    MetadataCache& cache;
    Damage& damage;
    DirectoryPrefetcher& prefetcher;
    OperationRunner& runner;
  };
  explicit LookupOps(const Deps& deps) : d_(deps) {}

  Result<Entry> lookup(const Caller& caller, Ino parent, std::string_view name);
  Result<Entry> lookup_handle(Ino ino);
  Result<Entry> lookup_parent(Ino directory);

 private:
  struct Search {  // the state of one request, across its attempts
    Ino target;
    bool tried_lock = false;
    bool suspect = false;  // the target's inode is missing or damaged; only its lock can tell
    std::optional<std::pair<Ino, meta::Inode>> unlocked;  // a directory that another node holds
  };

  Result<Entry> resolve(Attempt& a, Place asked, KernelCoherence::Lookup& request, Search& search);
  Result<void> fetch(Search& search);
  Result<bool> still_there(Attempt& a, Place name, Ino file);
  // A lock on a family that does not exist yet would collide with the mkdir that creates it.
  Result<bool> family_exists(Ino ino);

  const Deps d_;
};

}  // namespace etcfs::fs
