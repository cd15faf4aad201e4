#include "fs/file/extents/extent_loader.h"

#include <algorithm>
#include <utility>

#include "meta/paged_range.h"
#include "meta/patient_range.h"
#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

constexpr std::int64_t kFirstPageRecords = 64, kPageKeys = 4096;
// Limits one reply. A file with more changes is read in pages, like one that is not known.
constexpr std::int64_t kMaxChangedRecords = 1024;

// Adds the next record. False if it is empty or misplaced: an update finds the record of an extent
// by its key, and would duplicate such an extent.
bool append_record(ExtentRecords& map, meta::RecordStart start,
                   std::span<const meta::Extent> extents) {
  if (extents.empty() || !start.reaches(extents.front().file_block) ||
      !start.reaches(extents.back().file_block) ||
      (!map.extents.empty() && map.extents.back().file_block >= start.block))
    return false;
  map.extents.insert(map.extents.end(), extents.begin(), extents.end());
  map.records.insert(map.records.end(), start);
  return true;
}

}  // namespace

Result<ExtentRecords> ExtentLoader::load(Ino ino, const meta::Inode& record) {
  if (std::optional<ExtentRecords> known = retained_.take(ino)) {
    Result<std::optional<ExtentRecords>> current = read_changes(ino, std::move(*known));
    if (current && *current) return std::move(**current);
    if (!current && current.error() != Reason::kCompacted) return std::move(current).failure();
  }
  Result<ExtentRecords> map = read_all(ino);
  while (!map && map.error() == Reason::kCompacted) map = read_all(ino);
  if (map && map->extents.empty() && record.external_extents && record.size > 0 &&
      record.nlink > 0) {
    // Release 0.1 stores this state between two steps. The feature `stamps` keeps its nodes out.
    ETCFS_TRY(const meta::RangeReply stored, read({.key = d_.keys.super()}, {}));
    const auto super = meta::decode_super(stored.kvs.empty() ? "" : stored.kvs[0].value);
    if (!super || (super->incompatible_features & meta::kFeatureStamps) != 0)
      return report_damage(d_.keys.extents_of(ino), ino);
  }
  return map;
}

// The release has yet to commit, so no other node has changed the file up to any known revision.
void ExtentLoader::retain(Ino ino, ExtentRecords map) {
  map.current_at = std::max(map.current_at, d_.stream.known_revision());
  retained_.retain(ino, std::move(map));
}

bool ExtentLoader::prefetch(Ino ino) {
  if (retained_.contains(ino)) return false;
  if (Result<ExtentRecords> map = read_all(ino); map && !map->extents.empty())
    retained_.retain(ino, std::move(*map));
  return true;
}

Result<ExtentRecords> ExtentLoader::read_all(Ino ino) const {
  const std::string prefix = d_.keys.extents_of(ino);
  ExtentRecords map;
  ETCFS_CHECK(scan({prefix, meta::prefix_end(prefix), kFirstPageRecords}, map.current_at,
                   [&](const meta::KeyValue& stored) -> Result<void> {
                     const Result<Extents> part = meta::decode_extents(stored.value);
                     if (!part || !d_.keys.parse_extents(stored.key) ||
                         !append_record(map, meta::record_start(stored.key), *part))
                       return report_damage(stored.key, ino);
                     return {};
                   }));
  if (!valid_extents(map.extents)) return report_damage(prefix, ino);
  return map;
}

// Every stored record is either known and unchanged, or was put since. If their number equals
// etcd's count, none was deleted. Otherwise the keys show which remain.
Result<std::optional<ExtentRecords>> ExtentLoader::read_changes(Ino ino,
                                                                ExtentRecords known) const {
  const std::optional<ExtentRecords> unusable;
  const std::string prefix = d_.keys.extents_of(ino), end = meta::prefix_end(prefix);
  ETCFS_TRY(const meta::RangeReply reply, read({.key = prefix,
                                                .end = end,
                                                .limit = kMaxChangedRecords,
                                                .since = Revision{known.current_at.v + 1}},
                                               {}));
  if (reply.more || reply.count == 0) return unusable;
  known.current_at = reply.revision;
  if (reply.kvs.empty() && reply.count == std::ssize(known.records))
    return std::optional(std::move(known));

  Changes changes;
  RecordStarts stored = known.records;
  for (const meta::KeyValue& kv : reply.kvs) {
    Result<Extents> part = meta::decode_extents(kv.value);
    if (!part || !d_.keys.parse_extents(kv.key)) return unusable;
    changes[*stored.insert(meta::record_start(kv.key)).first] = std::move(*part);
  }
  if (reply.count != std::ssize(stored)) {
    stored.clear();
    ETCFS_CHECK(scan({.key = prefix, .end = end, .limit = kPageKeys, .keys_only = true},
                     known.current_at, [&](const meta::KeyValue& kv) -> Result<void> {
                       if (!d_.keys.parse_extents(kv.key)) return report_damage(kv.key, ino);
                       stored.insert(stored.end(), meta::record_start(kv.key));
                       return {};
                     }));
  }

  const RecordLayout old(known.extents, known.records);
  ExtentRecords map{.current_at = reply.revision};
  map.extents.reserve(known.extents.size() + changes.size() * meta::kRecordExtents);
  for (const meta::RecordStart start : stored) {
    const auto changed = changes.find(start);
    if (changed == changes.end() && !known.records.contains(start)) return unusable;
    if (!append_record(map, start,
                       changed == changes.end() ? old.extents_of(start) : changed->second))
      return unusable;
  }
  return valid_extents(map.extents) ? std::optional(std::move(map)) : unusable;
}

// Reads all pages at revision `at`, which the first page sets if it is 0.
Result<void> ExtentLoader::scan(
    meta::RangeOp range, Revision& at,
    const std::function<Result<void>(const meta::KeyValue&)>& take) const {
  const bool has_values = !range.keys_only;
  for (meta::PagedRange pages(std::move(range)); !pages.done();) {
    ETCFS_TRY(const meta::RangeReply page, read(pages.request(), at));
    if (at == Revision{}) at = page.revision;
    for (const meta::KeyValue& stored : page.kvs) ETCFS_CHECK(take(stored));
    pages.advance(page);
    if (has_values) pages.fit_limit(page);
  }
  return {};
}

Result<meta::RangeReply> ExtentLoader::read(const meta::RangeOp& op, Revision at) const {
  return meta::patient_range(d_.kv, op, at, [this]() -> Result<void> {
    if (d_.stream.fenced()) return Reason::kFenced;
    if (stopped_) return Reason::kShutdown;
    return {};
  });
}

Reason ExtentLoader::report_damage(const std::string& key, Ino ino) const {
  // Without a lease, the records may be those of another node's later changes.
  if (!d_.host.lease_expired()) d_.host.report_damaged_extents(key, ino);
  return Reason::kCorrupt;
}

}  // namespace etcfs::fs
