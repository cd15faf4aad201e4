// The metadata that a family's lock covers and that is read together with the lock.
#pragma once

#include <vector>

#include "cluster/lock_client.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

struct FamilyContents {
  // Sorts the replies to FamilyContentsLoader's reads by kind.
  static FamilyContents from(cluster::GrantData data);

  // The directory's inode comes first. May include inodes that the lock does not cover.
  std::vector<meta::KeyValue> inodes;
  bool inodes_more = false;  // further inodes may exist
  std::vector<meta::KeyValue> entries;
  bool entries_more = false;
  std::vector<meta::KeyValue> holds;   // all open references of the family
  std::vector<meta::KeyValue> plocks;  // all advisory lock keys of the family, without values
  Revision at;                         // of the read; 0 if nothing was read
};

// Reads what a lock newly covers. The directory lock covers the directory's inode and entries.
// Inode-range locks cover the other inodes with their open references and advisory locks.
class FamilyContentsLoader final : public cluster::GrantLoader {
 public:
  explicit FamilyContentsLoader(const meta::Keys& keys) : keys_(keys) {}
  std::vector<Read> reads(Family family, const cluster::LockModes& before,
                          const cluster::LockModes& after, std::int64_t limit) const override;

 private:
  const meta::Keys& keys_;
};

}  // namespace etcfs::fs
