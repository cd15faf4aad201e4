#include "fs/load/family_allocator.h"

#include <algorithm>
#include <mutex>

#include "base/log.h"
#include "meta/paged_range.h"
#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

// A restore abandons the spare numbers, and must skip those that were reserved after its backup.
constexpr std::uint64_t kLargestRange = 256 * meta::kFamilyBlock;

}  // namespace

Result<void> FamilyAllocator::refill(VolumeId volume) {
  const std::lock_guard one_at_a_time(refilling_);
  while (unused_[volume].first >= unused_[volume].end) {
    ETCFS_TRY(const auto first, try_take_block(volume));
    if (first) add(volume, {*first, Family{first->v + meta::kFamilyBlock}});
  }
  return {};
}

// The record of a range stays as long as its volume, and each new process needs a block. Ranges
// that double in size keep the records few.
FamilyAllocator::Taken FamilyAllocator::try_take_block(VolumeId volume) const {
  if (volume == VolumeId{}) return try_add_range(volume, 1);
  if (const auto enabled = d_.limits.require_feature(meta::kFeatureMetadataQuota); !enabled)
    return enabled.error() == Reason::kNotSupported ? try_add_range(volume, 1) : enabled.error();
  const meta::VolumeKeys keys(d_.keys);
  const std::string prefix = keys.family_blocks(volume);
  ETCFS_TRY(const auto records, d_.reader.range({prefix, meta::prefix_end(prefix)}));
  std::uint64_t owned = 0;
  for (const meta::KeyValue& stored : records.kvs) {
    const auto key = keys.parse(stored.key);
    const auto families = meta::decode_volume_families(stored.value);
    if (!key || !families) continue;  // a damaged record offers no numbers
    if (families->spare >= meta::kFamilyBlock)
      return try_take_spare(stored, Family{key->number}, *families);
    owned += families->count;
  }
  return try_add_range(volume, std::clamp<std::uint64_t>(owned, 1, kLargestRange));
}

FamilyAllocator::Taken FamilyAllocator::try_take_spare(const meta::KeyValue& stored, Family start,
                                                       meta::VolumeFamilies families) const {
  const Family end{start.v + families.count}, first{end.v - families.spare};
  ETCFS_TRY(const StoredCounter counter, load_counter());
  bool usable = end <= counter.next;
  if (usable) {
    meta::RangeOp inodes = volume::tree_range(d_.keys, "i", {first, end});
    inodes.limit = 1;
    inodes.keys_only = true;
    ETCFS_TRY(const auto found, d_.reader.range(inodes));
    usable = found.kvs.empty();
  }
  // If another node has taken and used the block meanwhile, the compare fails.
  families.spare = usable ? families.spare - meta::kFamilyBlock : 0;
  ETCFS_TRY(const auto changed,
            d_.writer.attempt({.compares = {unchanged(stored.key, stored.mod_revision)},
                               .success = {meta::PutOp{stored.key, encode(families)}}}));
  if (changed && !usable)
    ETCFS_LOG_WARN("gave up the spare numbers of a damaged record; run etcfsctl check",
                   log::field("key", stored.key));
  return changed && usable ? std::optional(first) : std::nullopt;
}

FamilyAllocator::Taken FamilyAllocator::try_add_range(VolumeId volume, std::uint64_t size) const {
  const auto assign = [&](volume::FamilyRange range, meta::Txn& txn) -> Result<void> {
    if (volume == VolumeId{}) return {};
    const meta::VolumeKeys keys(d_.keys);
    ETCFS_TRY(const auto record, d_.reader.range({.key = keys.volume(volume), .keys_only = true}));
    if (record.kvs.empty()) return Reason::kStale;
    const std::uint64_t count = range.end.v - range.first.v;
    txn.compares.push_back(exists(keys.volume(volume)));
    txn.success.emplace_back(
        meta::PutOp{keys.family_block(volume, range.first),
                    encode(meta::VolumeFamilies{count, count - meta::kFamilyBlock})});
    return {};
  };
  ETCFS_TRY(const auto reserved, try_reserve(size, assign));
  return reserved ? std::optional(reserved->range.first) : std::nullopt;
}

Result<FamilyAllocator::Reserved> FamilyAllocator::reserve(std::uint64_t count,
                                                           const Extend& extend) const {
  for (;;) {
    ETCFS_TRY(const auto reserved, try_reserve(count, extend));
    if (reserved) return *reserved;
  }
}

Result<std::optional<FamilyAllocator::Reserved>> FamilyAllocator::try_reserve(
    std::uint64_t count, const Extend& extend) const {
  const std::uint64_t blocks = (count + meta::kFamilyBlock - 1) / meta::kFamilyBlock;
  ETCFS_TRY(const StoredCounter counter, load_counter());
  const volume::FamilyRange range{counter.next,
                                  Family(counter.next.v + blocks * meta::kFamilyBlock)};
  if (range.end > meta::kFirstViewFamily) return Reason::kNoSpace;
  meta::Txn txn{
      .compares = {unchanged(d_.keys.family_counter(), counter.modified)},
      .success = {meta::PutOp{d_.keys.family_counter(), meta::encode_family_counter(range.end)}}};
  ETCFS_CHECK(extend(range, txn));
  ETCFS_TRY(const auto revision, d_.writer.attempt(std::move(txn)));
  return revision ? std::optional(Reserved{range, *revision}) : std::nullopt;
}

Result<StoredCounter> FamilyAllocator::load_counter() const {
  auto counter = read_family_counter([this](auto& op) { return d_.reader.range(op); }, d_.keys);
  if (!counter && counter.error() == Reason::kCorrupt)
    d_.damage.report(d_.keys.family_counter(), "missing or invalid counter", kRootIno);
  return counter;
}

}  // namespace etcfs::fs
