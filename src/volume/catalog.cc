#include "volume/catalog.h"

#include <algorithm>

#include "meta/paged_range.h"
#include "meta/patient_range.h"
#include "rt/pacer.h"

namespace etcfs::volume {
namespace {

using meta::KeyValue;
using meta::VolumeKey;

// The smaller page is for values that may have hundreds of kilobytes.
constexpr std::int64_t kPageKeys = 4000, kSmallPageKeys = 256;

Result<void> visit_pages(const Catalog& catalog, meta::PagedRange pages, Revision at,
                         const Catalog::Visitor& visit) {
  rt::Pacer pacer;
  while (!pages.done()) {
    ETCFS_TRY(meta::RangeReply page, catalog.read(pages.request(), at));
    if (at == Revision{}) at = page.revision;
    pages.advance(page);
    if (pages.request().limit <= kSmallPageKeys) pages.fit_limit(page);
    for (KeyValue& stored : page.kvs) {
      pacer.step_record(stored.value.size());
      ETCFS_CHECK(visit(stored));
    }
  }
  return {};
}

// Passes each key under the prefix, parsed, together with its record, which must be small.
template <class Visit>
Result<void> scan_parsed(const Catalog& catalog, const std::string& prefix, Revision at,
                         Visit visit) {
  meta::PagedRange pages({prefix, meta::prefix_end(prefix), kPageKeys});
  return visit_pages(catalog, std::move(pages), at, [&](const KeyValue& stored) -> Result<void> {
    const std::optional<VolumeKey> key = catalog.keys().parse(stored.key);
    return key ? visit(*key, stored) : Reason::kCorrupt;
  });
}

Result<std::map<VolumeId, meta::Amount>> sum_usage(const Catalog& catalog,
                                                   const std::string& prefix, Revision at) {
  std::map<VolumeId, meta::Amount> sums;
  const auto add = [&sums](const VolumeKey& key, const KeyValue& stored) -> Result<void> {
    if (key.kind == VolumeKey::Kind::kAllowance) return {};
    ETCFS_TRY(const meta::Amount part, meta::decode_amount(stored.value));
    sums[key.volume] = sums[key.volume] + part;
    return {};
  };
  ETCFS_CHECK(scan_parsed(catalog, prefix, at, add));
  return sums;
}

template <class Record>
Result<Stored<Record>> decoded(const Result<std::optional<KeyValue>>& found,
                               Result<Record> (*decode)(std::string_view)) {
  ETCFS_TRY(const std::optional<KeyValue> stored, found);
  if (!stored) return Reason::kNotFound;
  ETCFS_TRY(Record record, decode(stored->value));
  return Stored<Record>{std::move(record), stored->mod_revision};
}

}  // namespace

bool contains(std::span<const FamilyRange> ranges, Family family) {
  return std::any_of(ranges.begin(), ranges.end(),
                     [family](const FamilyRange& range) { return range.contains(family); });
}

meta::RangeOp tree_range(const meta::Keys& keys, std::string_view kind, FamilyRange families) {
  const auto start_of = [&](Family family) {
    if (kind == "i") return keys.family_inodes(family);
    return kind == "d" ? keys.entries(Ino(family, 0)) : keys.extents_of(Ino(family, 0));
  };
  return {start_of(families.first), start_of(families.end)};
}

Result<meta::RangeReply> Catalog::read(const meta::RangeOp& op, Revision at) const {
  return meta::patient_range(kv_, op, at, go_on_);
}

Result<std::vector<meta::RangeReply>> Catalog::read_each(std::vector<meta::KvOp> ranges) const {
  constexpr Nanos kOneTry = std::chrono::seconds(10), kPause = std::chrono::milliseconds(50);
  const meta::Txn txn{.success = std::move(ranges)};
  for (;; rt::sleep_for(kPause)) {
    ETCFS_CHECK(go_on_());
    meta::TxnOutcome outcome = kv_.txn(txn, rt::now() + kOneTry);
    if (outcome.kind == meta::TxnOutcome::Kind::kRefused) return outcome.reason;
    if (!outcome.done()) continue;
    std::vector<meta::RangeReply> replies;
    for (meta::OpReply& reply : outcome.reply.ops)
      replies.push_back(std::move(std::get<meta::RangeReply>(reply.v)));
    return replies;
  }
}

Result<Revision> Catalog::revision() const {
  ETCFS_TRY(const meta::RangeReply reply, read({.key = tree_keys_.super(), .keys_only = true}));
  return reply.revision;
}

Result<std::optional<KeyValue>> Catalog::get(const std::string& key, Revision at) const {
  ETCFS_TRY(meta::RangeReply reply, read({.key = key}, at));
  return reply.kvs.empty() ? std::nullopt : std::optional(std::move(reply.kvs.front()));
}

Result<void> Catalog::scan(const std::string& prefix, Revision at, const Visitor& visit) const {
  return visit_pages(*this, meta::PagedRange({prefix, meta::prefix_end(prefix), kSmallPageKeys}),
                     at, visit);
}

Result<std::vector<KeyValue>> Catalog::list(const std::string& prefix, Revision at) const {
  std::vector<KeyValue> all;
  ETCFS_CHECK(scan(prefix, at, [&all](KeyValue& stored) -> Result<void> {
    all.push_back(std::move(stored));
    return {};
  }));
  return all;
}

Result<void> Catalog::scan_tree(std::string_view kind, std::span<const FamilyRange> families,
                                Revision at, const Visitor& visit) const {
  for (const FamilyRange& range : families) {
    meta::RangeOp op = tree_range(tree_keys_, kind, range);
    op.limit = kind == "x" ? kSmallPageKeys : kPageKeys;
    ETCFS_CHECK(visit_pages(*this, meta::PagedRange::of_families(tree_keys_, kind, op, range.end),
                            at, visit));
  }
  return {};
}

Result<Stored<meta::Volume>> Catalog::volume(VolumeId id, Revision at) const {
  return decoded(get(keys_.volume(id), at), meta::decode_volume);
}

Result<Stored<meta::Snapshot>> Catalog::snapshot(SnapshotId id, Revision at) const {
  return decoded(get(keys_.snapshot(id), at), meta::decode_snapshot);
}

Result<std::pair<Ino, std::string>> Catalog::place_of(const meta::Snapshot& snapshot) const {
  const auto below = [&](std::string_view index) {
    return '/' + std::string(index) + '/' + snapshot.name;
  };
  if (snapshot.volume == VolumeId{}) return std::pair(kRootIno, below(meta::kBackupsName));
  ETCFS_TRY(const VolumeId id, current_number(snapshot.volume));
  return std::pair(Ino(id, 0), below(meta::kSnapshotsName));
}

Result<VolumeId> Catalog::current_number(VolumeId lineage, Revision at) const {
  ETCFS_TRY(const auto stored, get(keys_.lineage(lineage), at));
  if (!stored) return lineage;
  ETCFS_TRY(const std::uint64_t id, meta::decode_number(stored->value));
  return VolumeId{id};
}

Result<VolumeId> Catalog::lineage(VolumeId id, Revision at) const {
  if (id == VolumeId{}) return id;
  const auto stored = volume(id, at);
  if (stored) return stored->record.lineage_of(id);
  if (stored.error() == Reason::kNotFound) return id;
  return stored.error();
}

Result<VolumeId> Catalog::volume_named(Ino parent, std::string_view name, Revision at) const {
  ETCFS_TRY(const auto entry,
            decoded(get(tree_keys_.dirent(parent, name), at), meta::decode_dirent));
  const VolumeId id = entry.record.ino.family();
  if (!entry.record.ino.is_directory()) return Reason::kNotFound;
  ETCFS_CHECK(volume(id, at));
  return id;
}

Result<std::vector<SnapshotId>> Catalog::live_snapshots(VolumeId lineage, std::string_view name,
                                                        Revision at, NameMatch match) const {
  std::vector<SnapshotId> ids;
  const auto take = [&](const VolumeKey& key, const KeyValue& stored) -> Result<void> {
    if (!name.empty() && match == NameMatch::kWhole && key.name != name) return {};
    ETCFS_TRY(const std::uint64_t id, meta::decode_number(stored.value));
    ids.push_back(SnapshotId{id});
    return {};
  };
  const std::string prefix =
      lineage == VolumeId{} ? tree_keys_.all("snapname") : keys_.snapshot_name(lineage, name);
  ETCFS_CHECK(scan_parsed(*this, prefix, at, take));
  return ids;
}

Result<bool> Catalog::is_being_reclaimed(VolumeId id, Revision at) const {
  ETCFS_TRY(const auto job, get(keys_.job(meta::JobKind::kReclaim, id), at));
  return job.has_value();
}

Result<SnapshotId> Catalog::snapshot_named(VolumeId lineage, std::string_view name,
                                           Revision at) const {
  ETCFS_TRY(const auto id,
            decoded(get(keys_.snapshot_name(lineage, name), at), meta::decode_number));
  return SnapshotId{id.record};
}

Result<std::map<VolumeId, meta::Volume>> Catalog::volumes(Revision at) const {
  std::map<VolumeId, meta::Volume> all;
  ETCFS_CHECK(scan_parsed(*this, tree_keys_.all("volume"), at,
                          [&all](const VolumeKey& key, const KeyValue& stored) -> Result<void> {
                            ETCFS_TRY(all[key.volume], meta::decode_volume(stored.value));
                            return {};
                          }));
  return all;
}

Result<std::map<SnapshotId, meta::Snapshot>> Catalog::snapshots(Revision at) const {
  std::map<SnapshotId, meta::Snapshot> all;
  ETCFS_CHECK(scan_parsed(*this, tree_keys_.all("snapshot"), at,
                          [&all](const VolumeKey& key, const KeyValue& stored) -> Result<void> {
                            ETCFS_TRY(all[key.snapshot], meta::decode_snapshot(stored.value));
                            return {};
                          }));
  return all;
}

Result<std::vector<StoredJob>> Catalog::jobs(Revision at) const {
  std::vector<StoredJob> all;
  const auto take = [&all](const VolumeKey& key, const KeyValue& stored) -> Result<void> {
    ETCFS_TRY(meta::Job job, meta::decode_job(stored.value));
    all.push_back(
        {key.job, Family{key.number}, std::move(job), stored.create_revision, stored.mod_revision});
    return {};
  };
  ETCFS_CHECK(scan_parsed(*this, tree_keys_.all("job"), at, take));
  return all;
}

Result<std::map<NodeName, Epoch>> Catalog::epochs(Revision at) const {
  std::map<NodeName, Epoch> all;
  ETCFS_CHECK(scan(tree_keys_.all("epoch"), at, [&](const KeyValue& stored) -> Result<void> {
    const std::optional<NodeName> node = tree_keys_.parse_node("epoch", stored.key);
    if (!node) return Reason::kCorrupt;
    ETCFS_TRY(all[*node], meta::decode_epoch(stored.value));
    return {};
  }));
  return all;
}

Result<meta::Amount> Catalog::usage(VolumeId id, Revision at) const {
  ETCFS_TRY(auto sums, sum_usage(*this, keys_.quota_records(id), at));
  return sums[id];
}

Result<std::map<VolumeId, meta::Amount>> Catalog::usage_of_all(Revision at) const {
  return sum_usage(*this, tree_keys_.all("quota"), at);
}

Result<std::vector<FamilyRange>> Catalog::families(VolumeId id, Revision at) const {
  std::vector<FamilyRange> ranges;
  const auto take = [&ranges](const VolumeKey& key, const KeyValue& stored) -> Result<void> {
    ETCFS_TRY(const auto families, meta::decode_volume_families(stored.value));
    const Family first{key.number};
    if (first.v + families.count > meta::kFirstViewFamily.v) return Reason::kCorrupt;
    if (ranges.empty() || ranges.back().end != first) ranges.push_back({first, first});
    ranges.back().end.v += families.count;
    return {};
  };
  ETCFS_CHECK(scan_parsed(*this, keys_.family_blocks(id), at, take));
  return ranges;
}

Result<std::vector<FamilyRange>> Catalog::loading_families(Revision at) const {
  std::vector<FamilyRange> ranges;
  const auto take = [&ranges](const VolumeKey& key, const KeyValue& stored) -> Result<void> {
    ETCFS_TRY(const meta::Job job, meta::decode_job(stored.value));
    ranges.push_back({Family{key.number}, Family{key.number + job.families}});
    return {};
  };
  ETCFS_CHECK(scan_parsed(*this, keys_.jobs(meta::JobKind::kLoad), at, take));
  return ranges;
}

Result<std::vector<meta::DeviceRange>> Catalog::manifest_blocks(SnapshotId id, Revision at) const {
  std::vector<meta::DeviceRange> all;
  ETCFS_CHECK(scan(keys_.manifest_parts(id), at, [&all](const KeyValue& stored) -> Result<void> {
    ETCFS_TRY(const auto ranges, meta::decode_freed(stored.value));
    all.insert(all.end(), ranges.begin(), ranges.end());
    return {};
  }));
  return all;
}

}  // namespace etcfs::volume
