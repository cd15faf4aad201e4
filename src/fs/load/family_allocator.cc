#include "fs/load/family_allocator.h"

#include <algorithm>
#include <mutex>

#include "fs/damage/vital_records.h"
#include "meta/paged_range.h"

namespace etcfs::fs {

Result<void> FamilyAllocator::refill(VolumeId volume) {
  const std::lock_guard one_at_a_time(refilling_);
  if (unused_[volume].first < unused_[volume].end) return {};
  const auto assign = [&](volume::FamilyRange range, meta::Txn& txn) -> Result<void> {
    if (volume == VolumeId{}) return {};
    const meta::VolumeKeys keys(d_.keys);
    ETCFS_TRY(const auto record, d_.reader.range({.key = keys.volume(volume), .keys_only = true}));
    if (record.kvs.empty()) return Reason::kStale;
    txn.compares.push_back(exists(keys.volume(volume)));
    txn.success.emplace_back(meta::PutOp{keys.family_block(volume, range.first),
                                         meta::encode_number(range.end.v - range.first.v)});
    return {};
  };
  // Each reservation leaves a record with the volume. Doubling keeps them few, whatever number of
  // directories its users create and remove.
  const std::uint64_t count = volume == VolumeId{} ? 1 : std::max<std::uint64_t>(1, used_[volume]);
  ETCFS_TRY(const Reserved reserved, reserve(count, assign));
  used_[volume] += reserved.range.end.v - reserved.range.first.v;
  add(volume, reserved.range);
  return {};
}

Result<FamilyAllocator::Reserved> FamilyAllocator::reserve(std::uint64_t count,
                                                           const Extend& extend) const {
  const std::uint64_t blocks = (count + meta::kFamilyBlock - 1) / meta::kFamilyBlock;
  for (;;) {
    const auto counter =
        read_family_counter([this](auto& op) { return d_.reader.range(op); }, d_.keys);
    if (!counter && counter.error() == Reason::kCorrupt)
      d_.damage.report(d_.keys.family_counter(), "missing or invalid counter", kRootIno);
    if (!counter) return counter.error();
    const volume::FamilyRange range{counter->next,
                                    Family(counter->next.v + blocks * meta::kFamilyBlock)};
    if (range.end > meta::kFirstViewFamily) return Reason::kNoSpace;
    meta::Txn txn{
        .compares = {unchanged(d_.keys.family_counter(), counter->modified)},
        .success = {meta::PutOp{d_.keys.family_counter(), meta::encode_family_counter(range.end)}}};
    ETCFS_CHECK(extend(range, txn));
    ETCFS_TRY(const auto revision, d_.writer.attempt(std::move(txn)));
    if (revision) return Reserved{range, *revision};
  }
}

}  // namespace etcfs::fs
