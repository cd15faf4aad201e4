// The metadata that a family's lock covers and that is read together with the lock.
#pragma once

#include <unordered_set>
#include <vector>

#include "cluster/lock_client.h"
#include "meta/schema/grant_note.h"
#include "meta/schema/keys.h"

namespace etcfs::fs {

struct FamilyContents {
  // Sorts the replies to FamilyContentsLoader's reads by kind.
  static FamilyContents from(cluster::GrantData data);
  // The data of a grant of these files, which have no open references or advisory locks.
  static cluster::GrantData grant_of(std::vector<meta::KeyValue> inodes);

  // The directory's inode comes first. May include inodes that the lock does not cover.
  std::vector<meta::KeyValue> inodes;
  bool inodes_more = false;  // further inodes may exist
  std::vector<meta::KeyValue> entries;
  bool entries_more = true;
  std::int64_t entry_count = 0;        // if the entries were read
  std::vector<meta::KeyValue> holds;   // all open references of the family
  std::vector<meta::KeyValue> plocks;  // all advisory lock keys of the family, without values
  Revision at;                         // of the read; 0 if nothing was read
  meta::GrantNote note;
};

// Reads what a lock newly covers. The directory lock covers the directory's inode and entries.
// Inode-range locks cover the other inodes with their open references and advisory locks.
class FamilyContentsLoader final : public cluster::GrantLoader {
 public:
  explicit FamilyContentsLoader(const meta::Keys& keys) : keys_(keys) {}
  std::vector<Read> reads(Family family, const cluster::LockModes& before,
                          const cluster::LockModes& after, std::int64_t limit) const override;
  // etcd counts all keys of a range, whatever the limit. Large directories are therefore not read.
  void set_large(Family directory, bool large);
  // For the same reason, only the first inodes of each range are read in a family of many files.
  void set_many_files(Family family, bool many);

 private:
  const meta::Keys& keys_;
  std::unordered_set<Family> large_, many_files_;
};

}  // namespace etcfs::fs
