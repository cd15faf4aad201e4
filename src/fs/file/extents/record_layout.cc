#include "fs/file/extents/record_layout.h"

#include <algorithm>
#include <iterator>

namespace etcfs::fs {
namespace {

using meta::kRecordExtents;
using meta::RecordStart;

// Well below kRecordExtents, so that a merge is not followed by a split.
constexpr std::size_t kMergedExtents = kRecordExtents * 2 / 3;

}  // namespace

std::span<const meta::Extent> RecordLayout::extents_of(RecordStart record) const {
  const auto next = stored_.upper_bound(record);
  const auto first = std::ranges::partition_point(
      extents_, [&](const meta::Extent& e) { return e.file_block < record.block; });
  const auto last = std::partition_point(first, extents_.end(), [&](const meta::Extent& e) {
    return record.reaches(e.file_block) && (next == stored_.end() || e.file_block < next->block);
  });
  return {first, last};
}

RecordStarts RecordLayout::touched_by(std::uint64_t block, std::uint64_t blocks) const {
  RecordStarts records{meta::record_for(stored_, block), meta::record_for(stored_, block + blocks)};
  // The extents on both sides may be merged with the new one.
  for (auto e = find_extent(extents_, block > 0 ? block - 1 : 0);
       e != extents_.end() && e->file_block <= block + blocks; ++e)
    records.insert(meta::record_for(stored_, e->file_block));
  return records;
}

void RecordLayout::add(RecordStart record, Writes& writes) {
  if (stored_.insert(record).second && writes.erased.erase(record) == 0) created_.insert(record);
  writes.put.insert(record);
}

void RecordLayout::remove(RecordStart record, Writes& writes) {
  writes.put.erase(record);
  if (stored_.erase(record) != 0 && created_.erase(record) == 0) writes.erased.insert(record);
}

RecordLayout::Writes RecordLayout::update(const RecordStarts& changed) {
  Writes writes;
  for (const RecordStart record : changed) {
    if (extents_of(record).empty()) {
      remove(record, writes);
    } else {
      add(record, writes);
    }
  }
  return writes;
}

// Works from the end of the record, so that it can stop at any point. A new record starts where the
// previous extent ends, which tells the scrubber that no record is missing in between.
bool RecordLayout::split(RecordStart record, Writes& writes, std::size_t max_keys) {
  const std::span<const meta::Extent> extents = extents_of(record);
  const std::size_t parts = (extents.size() + kRecordExtents - 1) / kRecordExtents;
  const bool is_last = record == *stored_.rbegin();  // it grows at its end, so its parts are filled
  for (std::size_t part = parts - 1; part > 0; --part) {
    if (writes.keys() >= max_keys) return false;
    const std::size_t first = is_last ? part * kRecordExtents : part * extents.size() / parts;
    add({extents[first - 1].file_end(), true}, writes);
  }
  if (record.is_range) return true;
  if (writes.keys() >= max_keys) return false;
  remove(record, writes);
  add({record.block, true}, writes);
  return true;
}

bool RecordLayout::merge(RecordStart first, RecordStart second, Writes& writes) {
  if (!first.is_range || !second.is_range ||
      extents_of(first).size() + extents_of(second).size() > kMergedExtents)
    return false;
  remove(second, writes);
  add(first, writes);
  return true;
}

RecordStarts RecordLayout::balance(Writes& writes, std::size_t max_keys) {
  RecordStarts unfinished;
  for (const RecordStart record : RecordStarts(writes.put))
    if (!split(record, writes, max_keys)) unfinished.insert(record);
  for (const RecordStart record : RecordStarts(writes.put)) {
    const auto at = stored_.find(record);
    if (at == stored_.end() || writes.keys() >= max_keys) continue;
    if (at != stored_.begin() && merge(*std::prev(at), record, writes)) continue;
    if (std::next(at) != stored_.end()) merge(record, *std::next(at), writes);
  }
  return unfinished;
}

RecordLayout::Writes RecordLayout::merge_tail(std::uint64_t first_block, std::size_t max_keys) {
  Writes writes;
  while (stored_.rbegin()->block > first_block && writes.keys() + 1 < max_keys)
    remove(*stored_.rbegin(), writes);
  add(*stored_.rbegin(), writes);
  return writes;
}

}  // namespace etcfs::fs
