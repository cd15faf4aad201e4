// The usage and the limits of the users and groups in one volume (docs/format/volumes.md).
#pragma once

#include <functional>
#include <map>
#include <unordered_map>

#include "meta/schema/quota_keys.h"
#include "volume/catalog.h"

namespace etcfs::volume {

using OwnerAmounts = std::map<meta::Owner, meta::Amount>;

// Adds up what each owner has.
class OwnerTally {
 public:
  // With the extents that it contains, and the metadata of attributes that this copy omits.
  void add(const meta::Inode& inode, std::int64_t omitted = 0);
  void add_extents(const meta::Inode& inode, std::span<const meta::Extent> extents);
  // An i/ record, or an x/ record after that of its inode. It ignores one that does not decode.
  void add_record(const meta::Keys& keys, const meta::KeyValue& stored);

  OwnerAmounts sums(bool with_metadata) const;  // see meta::OwnerMark

 private:
  using Owners = std::array<meta::Owner, 2>;
  void charge(const Owners& owners, meta::Amount amount);

  OwnerAmounts sums_;
  std::unordered_map<Ino, Owners> fragmented_;  // the files with x/ records
};

// The owners for which the two differ. An absent one has nothing.
std::vector<meta::Owner> differing_owners(const OwnerAmounts& a, const OwnerAmounts& b);

// These block, and read at revision `at`, which is not 0. The first reads the volume's inodes and
// extents, and tells `on_inode` how many inodes it has read.
Result<OwnerTally> count_owners(const Catalog& catalog, VolumeId id, Revision at,
                                const std::function<Result<void>(std::uint64_t)>& on_inode);
struct StoredOwnerUsage {
  OwnerAmounts all, folded;
};
Result<StoredOwnerUsage> stored_owner_usage(const Catalog& catalog, VolumeId id, Revision at);
Result<OwnerAmounts> owner_limits(const Catalog& catalog, VolumeId id, Revision at);

// Gives a volume that no node has changed yet its limits and usage, but not its mark.
Result<void> put_owner_records(const meta::QuotaKeys& keys, VolumeId id, const OwnerAmounts& limits,
                               const OwnerAmounts& usage,
                               const std::function<Result<void>(std::string, std::string)>& put);

// Adds the deletion of all records of the volume's owners.
void erase_owner_records(const meta::QuotaKeys& keys, VolumeId id, meta::Txn& txn);

}  // namespace etcfs::volume
