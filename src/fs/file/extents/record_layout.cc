#include "fs/file/extents/record_layout.h"

#include <algorithm>
#include <iterator>
#include <utility>

#include "base/assert.h"

namespace etcfs::fs {
namespace {

using meta::kRecordExtents;
using meta::RecordStart;

// Well below kRecordExtents, so that a merge is not followed by a split.
constexpr std::size_t kMergedExtents = kRecordExtents * 2 / 3;

}  // namespace

std::span<const meta::Extent> RecordLayout::extents_of(RecordStart record) const {
  const auto leaf = leaves_.find(record);
  return leaf == leaves_.end() ? std::span<const meta::Extent>() : leaf->second;
}

RecordStarts RecordLayout::touched_by(std::uint64_t block, std::uint64_t blocks) const {
  RecordStarts records{meta::record_for(leaves_, block), meta::record_for(leaves_, block + blocks)};
  // The extents on both sides may be merged with the new one.
  for (const meta::Extent& e : ExtentView(tree_).in(block > 0 ? block - 1 : 0, block + blocks + 1))
    records.insert(meta::record_for(leaves_, e.file_block));
  return records;
}

// --- Single records

Extents& RecordLayout::edit(RecordStart record) {
  const auto [leaf, is_new] = leaves_.try_emplace(record);
  if (is_new && writes_.erased.erase(record) == 0) created_.insert(record);
  writes_.put.insert(record);
  return leaf->second;
}

void RecordLayout::append_to(RecordStart record, std::span<meta::Extent> extents) {
  Extents& leaf = edit(record);
  leaf.insert(leaf.end(), std::move_iterator(extents.begin()), std::move_iterator(extents.end()));
}

Extents RecordLayout::remove(RecordStart record) {
  writes_.put.erase(record);
  if (created_.erase(record) == 0) writes_.erased.insert(record);
  return std::move(leaves_.extract(record).mapped());
}

RecordLayout::Writes RecordLayout::take_writes() {
  created_.clear();
  return std::exchange(writes_, {});
}

// --- Changes of extents

// The records of these extents are empty, or do not exist yet.
void RecordLayout::distribute(Extents extents) {
  tree_.count_added(extents);
  for (auto first = extents.begin(); first != extents.end();) {
    const RecordStart record = meta::record_for(leaves_, first->file_block);
    const auto next = leaves_.upper_bound(record);
    const auto last = std::partition_point(first, extents.end(), [&](const meta::Extent& e) {
      return record.reaches(e.file_block) &&
             (next == leaves_.end() || e.file_block < next->first.block);
    });
    ETCFS_ASSERT(extents_of(record).empty());
    append_to(record, {first, last});
    first = last;
  }
}

std::int64_t RecordLayout::apply(const RecordStarts& touched, std::span<const MapChange> changes) {
  if (changes.empty()) return 0;
  Extents extents;
  extents.reserve(touched.size() * kRecordExtents + 2 * changes.size());
  for (const RecordStart record : touched)
    if (const auto leaf = leaves_.find(record); leaf != leaves_.end())
      std::ranges::move(std::exchange(leaf->second, {}), std::back_inserter(extents));
  tree_.count_removed(extents);
  const std::int64_t growth = apply_changes(extents, changes);
  distribute(std::move(extents));
  for (const RecordStart record : touched)
    if (const auto leaf = leaves_.find(record); leaf != leaves_.end() && leaf->second.empty())
      remove(record);
  return growth;
}

void RecordLayout::cut_last_extent(std::uint64_t block) {
  const RecordStart record = leaves_.rbegin()->first;
  Extents& leaf = edit(record);
  ETCFS_ASSERT(leaf.back().file_block <= block && !tree_.missing(block, UINT64_MAX));
  tree_.blocks_ -= leaf.back().file_end() - block;
  tree_.extents_ -= leaf.back().file_block == block ? 1 : 0;
  cut_extents(leaf, block);
  if (leaf.empty()) remove(record);
}

void RecordLayout::assign(Extents extents, bool as_range) {
  ETCFS_ASSERT(tree_.unread());
  tree_.add(0, UINT64_MAX, {});
  if (as_range) edit({0, true});
  distribute(std::move(extents));
}

Extents RecordLayout::dissolve() {
  Extents extents = ExtentView(tree_).copy();
  while (!leaves_.empty()) remove(leaves_.begin()->first);
  tree_ = {};
  return extents;
}

// --- Balancing

// Works from the end of the record, so that it can stop at any point. A new record starts where the
// previous extent ends, which tells the scrubber that no record is missing in between.
bool RecordLayout::split(RecordStart record, std::size_t max_keys) {
  Extents& extents = leaves_.at(record);
  const std::size_t count = extents.size(), parts = (count + kRecordExtents - 1) / kRecordExtents;
  // The last record grows at its end, so its parts are filled.
  const bool is_last = record == leaves_.rbegin()->first;
  for (std::size_t part = parts - 1; part > 0; --part) {
    if (writes_.keys() >= max_keys) return false;
    const std::size_t first = is_last ? part * kRecordExtents : part * count / parts;
    append_to({extents[first - 1].file_end(), true}, std::span(extents).subspan(first));
    extents.resize(first);
  }
  extents.shrink_to_fit();
  if (record.is_range) return true;
  if (writes_.keys() >= max_keys) return false;
  Extents rest = remove(record);
  append_to({record.block, true}, rest);
  return true;
}

bool RecordLayout::merge(RecordStart first, RecordStart second) {
  if (!first.is_range || !second.is_range ||
      extents_of(first).size() + extents_of(second).size() > kMergedExtents)
    return false;
  // Neighbours in memory may have unread records between them.
  if (tree_.missing(extents_of(first).front().file_block, extents_of(second).back().file_block))
    return false;
  Extents moved = remove(second);
  append_to(first, moved);
  return true;
}

RecordStarts RecordLayout::balance(std::size_t max_keys) {
  RecordStarts unfinished;
  for (const RecordStart record : RecordStarts(writes_.put))
    if (!split(record, max_keys)) unfinished.insert(record);
  for (const RecordStart record : RecordStarts(writes_.put)) {
    const auto at = leaves_.find(record);
    if (at == leaves_.end() || writes_.keys() >= max_keys) continue;
    if (at != leaves_.begin() && merge(std::prev(at)->first, record)) continue;
    if (std::next(at) != leaves_.end()) merge(record, std::next(at)->first);
  }
  return unfinished;
}

void RecordLayout::merge_tail(std::uint64_t first_block, std::size_t max_keys) {
  std::vector<Extents> moved;
  while (leaves_.rbegin()->first.block > first_block && writes_.keys() + 1 < max_keys)
    moved.push_back(remove(leaves_.rbegin()->first));
  for (; !moved.empty(); moved.pop_back()) append_to(leaves_.rbegin()->first, moved.back());
}

}  // namespace etcfs::fs
