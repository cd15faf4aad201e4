#include "fs/file/extents/extent_loader.h"

#include <algorithm>
#include <set>
#include <utility>

#include "meta/patient_range.h"
#include "meta/schema/features.h"

namespace etcfs::fs {
namespace {

constexpr std::int64_t kPageRecords = 128;
constexpr double kPageBytes = 256 * kKiB;  // chunk records can be much larger than range records
constexpr std::uint64_t kFirstPageBlocks = 4 * kGiB >> kBlockShift;
constexpr std::uint64_t kFileBlocks = (kMaxFileBytes >> kBlockShift) + 1;
// To find the changes of a retained map, etcd reads all of its records.
constexpr std::size_t kMaxRetainedRecords = 2048;
constexpr std::uint64_t kMaxPrefetchedBytes = 256 * kMiB;  // such a file has about as many at most
constexpr std::int64_t kMaxChangedRecords = 1024;          // limits one reply

}  // namespace

// Reads the gaps of one tree. etcd cannot return the key before a given one, and visits every key
// of a range whatever the limit. So each request has a narrow range, which follows the density of
// the records.
class ExtentLoader::Pages {
 public:
  Pages(const ExtentLoader& loader, const InodeState& file, ExtentRecords& map, bool locked)
      : loader_(loader), keys_(loader.d_.keys), file_(file), map_(map), locked_(locked) {
    if (map.page_blocks == 0) map.page_blocks = kFirstPageBlocks;
  }

  Result<void> load(std::uint64_t first, std::uint64_t end) {
    while (const auto gap = map_.tree.missing(first, end)) ETCFS_CHECK(read_page(*gap));
    return {};
  }

 private:
  // The lowest key of the records that start at or after `block`.
  std::string key_at(std::uint64_t block) const {
    const std::string prefix = keys_.extents_of(file_.ino);
    if (block == 0 || block == UINT64_MAX) return block == 0 ? prefix : meta::prefix_end(prefix);
    return extents_key(keys_, file_.ino,
                       {block, meta::RecordStart::of_chunk(block).block != block});
  }

  Result<void> read_page(ExtentTree::Gap gap) {
    const std::uint64_t width = map_.page_blocks, room = gap.near - gap.first;
    // The search for the last of many records before a long hole is a bisection.
    const std::uint64_t before = gap.near + 1 < gap.end ? width / 4
                                 : crowded_             ? std::min(width, room / 2)
                                                        : width;
    const std::uint64_t first = gap.near - std::min(room, before);
    std::uint64_t end = std::min(gap.end, gap.near + width);
    const std::uint64_t size = blocks_of(file_.rec().size);
    const std::uint64_t spanned = (first < size ? std::min(end, size) : end) - first;
    if (end >= size) end = gap.end;

    ETCFS_TRY(const meta::RangeReply page, loader_.read({key_at(first), key_at(end), kPageRecords},
                                                        locked_ ? Revision{} : map_.current_at));
    if (locked_ || map_.current_at == Revision{}) map_.current_at = page.revision;
    adapt(page, spanned);
    ExtentTree::Leaves records;
    for (const meta::KeyValue& stored : page.kvs) {
      Result<Extents> part = meta::decode_extents(stored.value);
      if (!part || !keys_.parse_extents(stored.key))
        return loader_.report_damage(stored.key, file_.ino);
      records.emplace_hint(records.end(), meta::record_start(stored.key), std::move(*part));
    }
    if (page.more) end = records.rbegin()->first.block + 1;
    if (const auto damaged = map_.tree.add(first, end, std::move(records)))
      return loader_.report_damage(extents_key(keys_, file_.ino, *damaged), file_.ino);
    if (locked_)
      for (const meta::KeyValue& stored : page.kvs)
        loader_.d_.loaded(map_.tree.leaves().at(meta::record_start(stored.key)));
    return {};
  }

  // Aims at replies that are three quarters full.
  void adapt(const meta::RangeReply& page, std::uint64_t spanned) {
    double bytes = 0;
    for (const meta::KeyValue& stored : page.kvs) bytes += static_cast<double>(stored.value.size());
    const double pages =
        std::max(static_cast<double>(page.count) / kPageRecords, bytes / kPageBytes);
    if (page.more) crowded_ = pages > 2;
    const auto fitting =
        static_cast<std::uint64_t>(static_cast<double>(spanned) * 0.75 / std::max(pages, 0.05));
    map_.page_blocks = std::clamp<std::uint64_t>(
        fitting, pages > 1 ? kPageRecords : map_.page_blocks, kFileBlocks);
  }

  const ExtentLoader& loader_;
  const meta::Keys& keys_;
  const InodeState& file_;
  ExtentRecords& map_;
  const bool locked_;  // otherwise all pages must be of one revision
  bool crowded_ = false;
};

Result<void> ExtentLoader::load(const InodeState& file, ExtentRecords& map, std::uint64_t first,
                                std::uint64_t end) {
  if (map.tree.unread()) ETCFS_CHECK(resume(file.ino, map));
  ETCFS_CHECK(Pages(*this, file, map, /*locked=*/true).load(first, end));
  if (map.tree.extents() > 0) return {};
  // No other fiber may take the file for a hole before that is verified.
  ExtentRecords empty = std::exchange(map, {});
  ETCFS_CHECK(check_empty(file));
  map = std::move(empty);
  return {};
}

Result<void> ExtentLoader::resume(Ino ino, ExtentRecords& map) {
  std::optional<ExtentRecords> known = retained_.take(ino);
  if (!known) return {};
  Result<bool> current = read_changes(ino, *known);
  if (!current && current.error() != Reason::kCompacted) return std::move(current).failure();
  if (!current || !*current) return {};
  map = std::move(*known);
  for (const auto& [start, extents] : map.tree.leaves()) d_.loaded(extents);
  return {};
}

// Release 0.1 stores a file without records between two steps. The feature `stamps` keeps its
// nodes out.
Result<void> ExtentLoader::check_empty(const InodeState& file) const {
  if (file.rec().size == 0 || file.rec().nlink == 0) return {};
  ETCFS_TRY(const meta::RangeReply stored, read({.key = d_.keys.super()}, {}));
  const auto super = meta::decode_super(stored.kvs.empty() ? "" : stored.kvs[0].value);
  if (!super || (super->incompatible_features & meta::kFeatureStamps) != 0)
    return report_damage(d_.keys.extents_of(file.ino), file.ino);
  return {};
}

// The release has yet to commit, so no other node has changed the file up to any known revision.
void ExtentLoader::retain(Ino ino, ExtentRecords& map) {
  const std::size_t records = map.tree.leaves().size();
  if (!map.tree.complete() || records == 0 || records > kMaxRetainedRecords) return;
  map.current_at = std::max(map.current_at, d_.stream.known_revision());
  retained_.retain(ino, std::exchange(map, {}));
}

bool ExtentLoader::prefetch(const InodeState& file) {
  if (file.size() > kMaxPrefetchedBytes || retained_.contains(file.ino)) return false;
  ExtentRecords map;
  if (Pages(*this, file, map, /*locked=*/false).load(0, UINT64_MAX) && map.tree.extents() > 0)
    retained_.retain(file.ino, std::move(map));
  return true;
}

// Every stored record is either known and unchanged, or was put since. If their number equals
// etcd's count, none was deleted. Otherwise the keys show which remain.
Result<bool> ExtentLoader::read_changes(Ino ino, ExtentRecords& map) const {
  const std::string prefix = d_.keys.extents_of(ino), end = meta::prefix_end(prefix);
  ETCFS_TRY(const meta::RangeReply reply, read({.key = prefix,
                                                .end = end,
                                                .limit = kMaxChangedRecords,
                                                .since = Revision{map.current_at.v + 1}},
                                               {}));
  if (reply.more || reply.count == 0) return false;
  map.current_at = reply.revision;
  ExtentTree& tree = map.tree;
  for (const meta::KeyValue& kv : reply.kvs) {
    if (!d_.keys.parse_extents(kv.key)) return false;
    tree.erase(meta::record_start(kv.key));
  }
  if (reply.count != std::ssize(tree.leaves()) + std::ssize(reply.kvs)) {
    ETCFS_TRY(const meta::RangeReply stored,
              read({.key = prefix, .end = end, .keys_only = true}, reply.revision));
    std::set<meta::RecordStart> deleted;
    for (const auto& [start, extents] : tree.leaves()) deleted.insert(deleted.end(), start);
    for (const meta::KeyValue& kv : stored.kvs)
      if (d_.keys.parse_extents(kv.key)) deleted.erase(meta::record_start(kv.key));
    for (const meta::RecordStart start : deleted) tree.erase(start);
  }
  for (const meta::KeyValue& kv : reply.kvs) {
    Result<Extents> part = meta::decode_extents(kv.value);
    if (!part || !tree.insert(meta::record_start(kv.key), std::move(*part))) return false;
  }
  return reply.count == std::ssize(tree.leaves());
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
