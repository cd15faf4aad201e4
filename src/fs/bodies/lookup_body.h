// LookupBody: resolves names and inode numbers.
#pragma once

#include <optional>
#include <utility>

#include "cluster/membership.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/request/attempt.h"
#include "fs/store/record_reader.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

class LookupBody {
 public:
  struct Deps {
    const meta::Keys& keys;
    const cluster::Membership& membership;
    const RecordReader& reader;
    RemovedInodes& removed;
    cluster::Sharing& sharing;
    const MetadataCache& cache;
    Damage& damage;
    DirectoryPrefetcher& prefetcher;
  };
  explicit LookupBody(const Deps& deps) : d_(deps) {}

  struct Found {
    FamilyState* dir = nullptr;
    const DirEntry* entry = nullptr;  // null if the name does not exist
  };
  // What one request has learned of a subdirectory that another node holds.
  struct Unlocked {
    Ino wanted;
    bool tried_lock = false;
    bool suspect = false;  // its inode is missing or damaged; only its lock can tell
    std::optional<std::pair<Ino, meta::Inode>> record;
  };

  Result<Found> find(Attempt& a, Place place) const;
  static Result<bool> leads_to(Attempt& a, Place place, Ino ino);
  // The entry's inode, or null if `unlocked` has its record. After kWouldBlock the caller runs
  // fetch(), which blocks, and tries again.
  Result<InodeRef> inode_of(Attempt& a, const Found& found, Unlocked& unlocked);
  Result<void> fetch(Unlocked& unlocked);
  // A lock on a family that does not exist yet would collide with the mkdir that creates it.
  // Blocks.
  Result<bool> family_exists(Ino ino) const;

 private:
  const Deps d_;
};

}  // namespace etcfs::fs
