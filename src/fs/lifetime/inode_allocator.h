// InodeAllocator: creates inodes, with numbers that are never reused.
//
// A directory gets a new family. A file gets the next index of its directory's allocation family
// (birth_family), always below a committed limit (birth_bound). After a crash, allocation resumes
// at that limit. No member blocks.
#pragma once

#include <cstdint>
#include <string_view>

#include "cluster/lock_service.h"
#include "fs/cache/metadata_cache.h"
#include "fs/damage/damage.h"
#include "fs/request/attempt.h"
#include "fs/store/store_limits.h"
#include "fs/store/transaction.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

struct NewInode {
  std::uint32_t mode = 0;
  std::uint64_t rdev = 0;
  std::string_view symlink;
  std::int64_t entry_usage = 0;  // what the caller adds to the volume's metadata for its name

  Result<void> check() const;  // the mode and the symlink's target
};

class InodeAllocator {
 public:
  struct Deps {
    const meta::Keys& keys;
    cluster::LockService& locks;
    const RecordStore& store;
    const StoreLimits& limits;
    MetadataCache& cache;
    Damage& damage;
  };
  explicit InodeAllocator(const Deps& deps) : d_(deps) {}

  // Creates an inode with one link in `dir`, which is locked exclusively. After success the caller
  // must add its entry to `txn`, and commit it.
  Result<InodeRef> create(Attempt& a, const Identity& caller, FamilyState& dir,
                          const NewInode& what, Transaction& txn);
  // Lowers the limit to the next index when the directory's exclusive lock is released.
  static void return_unused(FamilyState& dir, const FileModes& kept, Transaction& txn);
  // Raises the limit again for the node that gets the directory, which can then create files
  // without waiting for a commit. Returns its first index, or 0. No other node uses those indices.
  static std::uint32_t reserve_for_next_holder(FamilyState& dir, Transaction& txn);

 private:
  // An empty family, whose lock is created by `txn`.
  Result<FamilyState*> new_family(Attempt& a, VolumeId volume, Transaction& txn);
  // The family for the directory's next file. Replaces one whose indices are used up.
  Result<FamilyState*> allocation_family(Attempt& a, FamilyState& dir, Transaction& txn);
  Ino next_ino(FamilyState& dir, FamilyState& home, Transaction& txn);
  // The new indices are usable once `txn` has committed.
  void raise_limit(FamilyState& dir, FamilyState& home, Transaction& txn);

  const Deps d_;
};

}  // namespace etcfs::fs
