#include "volume/owner_usage.h"

#include "meta/schema/usage.h"

namespace etcfs::volume {

void OwnerTally::charge(const Owners& owners, meta::Amount amount) {
  for (const meta::Owner owner : owners) meta::add_usage(sums_[owner], amount);
}

OwnerAmounts OwnerTally::sums(bool with_metadata) const {
  OwnerAmounts sums = sums_;
  if (!with_metadata)
    for (auto& [owner, amount] : sums) amount.metadata = 0;
  return sums;
}

void OwnerTally::add(const meta::Inode& inode, std::int64_t omitted) {
  charge(meta::owners_of(inode.uid, inode.gid),
         {.blocks = meta::extent_usage(inode.extents).blocks,
          .inodes = 1,
          .metadata = meta::owned_metadata(inode) + omitted});
}

void OwnerTally::add_extents(const meta::Inode& inode, std::span<const meta::Extent> extents) {
  charge(meta::owners_of(inode.uid, inode.gid), {.blocks = meta::extent_usage(extents).blocks});
}

void OwnerTally::add_record(const meta::Keys& keys, const meta::KeyValue& stored) {
  if (const auto ino = keys.parse_inode(stored.key)) {
    const Result<meta::Inode> inode = meta::decode_inode(stored.value);
    if (!inode) return;
    add(*inode);
    if (inode->external_extents) fragmented_[*ino] = meta::owners_of(inode->uid, inode->gid);
  } else if (const auto extents = keys.parse_extents(stored.key)) {
    if (const auto file = fragmented_.find(extents->ino); file != fragmented_.end())
      charge(file->second, {.blocks = meta::record_usage(keys, stored).blocks});
  }
}

std::vector<meta::Owner> differing_owners(const OwnerAmounts& a, const OwnerAmounts& b) {
  OwnerAmounts differences = a;
  for (const auto& [owner, amount] : b) differences[owner] = differences[owner] - amount;
  std::vector<meta::Owner> owners;
  for (const auto& [owner, amount] : differences)
    if (amount != meta::Amount{}) owners.push_back(owner);
  return owners;
}

Result<OwnerTally> count_owners(const Catalog& catalog, VolumeId id, Revision at,
                                const std::function<Result<void>(std::uint64_t)>& on_inode) {
  ETCFS_TRY(const auto families, catalog.families(id, at));
  OwnerTally tally;
  std::uint64_t inodes = 0;
  for (const std::string_view kind : {"i", "x"})
    ETCFS_CHECK(catalog.scan_tree(kind, families, at, [&](const meta::KeyValue& stored) {
      tally.add_record(catalog.tree_keys(), stored);
      return kind == "i" ? on_inode(++inodes) : Result<void>();
    }));
  return tally;
}

Result<StoredOwnerUsage> stored_owner_usage(const Catalog& catalog, VolumeId id, Revision at) {
  const meta::QuotaKeys keys(catalog.tree_keys());
  StoredOwnerUsage usage;
  const auto add = [&](const meta::KeyValue& stored) -> Result<void> {
    const auto key = keys.parse(stored.key);
    if (!key) return Reason::kCorrupt;
    if (key->kind == meta::QuotaKey::Kind::kAllowance) return {};
    ETCFS_TRY(const meta::Amount amount, meta::decode_amount(stored.value));
    const meta::Owner owner = *key->id.owner;
    usage.all[owner] = usage.all[owner] + amount;
    if (key->kind == meta::QuotaKey::Kind::kFoldedUsage) usage.folded[owner] = amount;
    return {};
  };
  ETCFS_CHECK(catalog.scan(keys.owner_records(id), at, add));
  return usage;
}

Result<OwnerAmounts> owner_limits(const Catalog& catalog, VolumeId id, Revision at) {
  const meta::QuotaKeys keys(catalog.tree_keys());
  OwnerAmounts limits;
  ETCFS_CHECK(catalog.scan(keys.limits(id), at, [&](const meta::KeyValue& stored) -> Result<void> {
    const auto key = keys.parse(stored.key);
    if (!key) return Reason::kCorrupt;
    ETCFS_TRY(limits[*key->id.owner], meta::decode_owner_limit(stored.value));
    return {};
  }));
  return limits;
}

Result<void> put_owner_records(const meta::QuotaKeys& keys, VolumeId id, const OwnerAmounts& limits,
                               const OwnerAmounts& usage,
                               const std::function<Result<void>(std::string, std::string)>& put) {
  for (const auto& [owner, limit] : limits)
    ETCFS_CHECK(put(keys.limit(id, owner), meta::encode(limit)));
  for (const auto& [owner, amount] : usage)
    ETCFS_CHECK(put(keys.folded_usage({id, owner}), meta::encode(amount)));
  return {};
}

void erase_owner_records(const meta::QuotaKeys& keys, VolumeId id, meta::Txn& txn) {
  txn.success.emplace_back(meta::DeleteOp{keys.mark(id)});
  for (const std::string& prefix :
       {keys.limits(id), keys.owner_records(id), keys.owner_recalls(id)})
    txn.success.emplace_back(meta::DeleteOp{prefix, meta::prefix_end(prefix)});
}

}  // namespace etcfs::volume
