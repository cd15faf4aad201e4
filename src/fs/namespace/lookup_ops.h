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
#include "fs/cache/kernel_cache.h"
#include "fs/cache/kernel_references.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/damage/damage.h"
#include "fs/kernel/found_names.h"
#include "fs/kernel/reply_builder.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/request/operation_runner.h"
#include "fs/store/record_reader.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class LookupOps {
 public:
  struct Deps {
    const meta::Keys& keys;
    const cluster::Membership& membership;
    cluster::LockService& locks;
    KernelCache& kernel;
    const KernelReferences& references;
    FoundNames& found_names;
    const RecordReader& reader;
    RemovedInodes& removed;
    ContentionHints& hints;
    MetadataCache& cache;
    Damage& damage;
    ReplyBuilder& replies;
    DirectoryPrefetcher& prefetcher;
    OperationRunner& runner;
  };
  explicit LookupOps(const Deps& deps) : d_(deps) {}

  Result<Entry> lookup(const Caller& caller, Ino parent, std::string_view name);
  Result<Entry> lookup_handle(Ino ino);
  Result<Entry> lookup_parent(Ino directory);

 private:
  using RenameStep = KernelCache::RenameStep;
  struct Lookup {  // the state of one request, across its attempts
    // What must happen outside the attempt before the next one.
    enum class Need { kNothing, kRenameStep, kFreeLock, kUnlockedRecord };

    const std::int32_t pid;
    const FoundNames::Name asked;
    const Time begin = rt::now();
    bool found_twice = false;  // the caller may have the target under a name that is gone
    Need need = Need::kNothing;
    Ino target;
    std::optional<RenameStep> step;
    bool tried_lock = false;
    bool suspect = false;  // the target's inode is missing or damaged; only its lock can tell
    std::optional<std::pair<Ino, meta::Inode>> unlocked;  // a directory that another node holds

    Entry defer(Need what) {
      need = what;
      return {};
    }
  };

  Result<Entry> resolve(Attempt& a, Lookup& l);
  Result<Entry> describe(Attempt& a, Lookup& l, FamilyState& dir, const DirEntry& entry);
  Result<void> satisfy(Lookup& l);
  Result<bool> still_there(Attempt& a, const FoundNames::Name& name, Ino file);
  // Blocks until the calling thread sleeps in the kernel, for at most about a second.
  RenameStep rename_step(std::int32_t pid);
  // A lock on a family that does not exist yet would collide with the mkdir that creates it.
  Result<bool> family_exists(Ino ino);

  const Deps d_;
};

}  // namespace etcfs::fs
