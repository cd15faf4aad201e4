#include "cluster/scrub/volumes.h"

#include "check/check.h"
#include "cluster/scrub/blocks.h"
#include "meta/schema/usage.h"

namespace etcfs::cluster::scrub {
namespace {

using meta::Amount;
using meta::KeyValue;
using meta::VolumeKey;
using volume::FamilyRange;

constexpr std::size_t kSharedReads = 5;  // of audit_volumes()

// What a key adds to the stored usage of its volume.
Amount stored_usage(const meta::VolumeKeys& keys, const KeyValue& kv) {
  const auto key = keys.parse(kv.key);
  const bool is_usage =
      key && (key->kind == VolumeKey::Kind::kUsage || key->kind == VolumeKey::Kind::kFoldedUsage);
  return is_usage ? meta::decode_amount(kv.value).value_or({}) : Amount{};
}

std::uint64_t family_count(const KeyValue& range) {
  return meta::decode_volume_families(range.value).value_or({}).count;
}

bool covers(const meta::RangeOp& op, const std::string& key) {
  return op.end.empty() ? key == op.key : op.key <= key && key < op.end;
}

bool has_unchanged(const Records& records, const KeyValue& record) {
  return std::ranges::any_of(records, [&record](const KeyValue& kv) {
    return kv.key == record.key && kv.mod_revision == record.mod_revision;
  });
}

}  // namespace

Result<void> VolumeAudit::sweep(
    std::string_view kind,
    const std::function<Result<void>(const VolumeKey&, const KeyValue&)>& visit) {
  meta::RangeOp op = under(job_.keys().all(kind));
  op.limit = job_.page_keys();
  return job_.sweep(meta::PagedRange(op), [&](const Records& page) -> Result<void> {
    for (const KeyValue& kv : page)
      if (const auto key = keys_.parse(kv.key)) ETCFS_CHECK(visit(*key, kv));
    return {};
  });
}

// One transaction replaces a load job with the volume's records, so the jobs are read first.
Result<std::vector<FamilyRange>> VolumeAudit::find_new_volumes(Revision base) {
  ETCFS_CHECK(sweep("job/load", [this](const VolumeKey& key, const KeyValue& kv) -> Result<void> {
    const std::uint64_t families = meta::decode_job(kv.value).value_or({}).families;
    new_families_[Family{key.number}] = Family{key.number + families};
    return {};
  }));
  std::vector<FamilyRange> receivers;
  ETCFS_CHECK(sweep("volume", [&](const VolumeKey& key, const KeyValue& kv) -> Result<void> {
    if (kv.create_revision <= base) return {};
    ETCFS_TRY(const meta::RangeReply range,
              job_.read({keys_.family_block(key.volume, key.volume)}));
    if (range.kvs.empty()) return job_.pace();  // the volume is gone again
    const Family end{key.volume.v + family_count(range.kvs[0])};
    new_families_[key.volume] = end;
    receivers.push_back({key.volume, end});
    return job_.pace();
  }));
  return receivers;
}

VolumeId VolumeAudit::new_volume_of(Family family) const {
  auto range = new_families_.upper_bound(family);
  if (range == new_families_.begin() || (--range)->second <= family) return {};
  return range->first;
}

// A damaged job could otherwise hide files, and their blocks would count as leaked.
void VolumeAudit::check_skipped(const KeyValue& kv) {
  const auto ino = job_.keys().parse_inode(kv.key);
  if (!ino) return;
  const VolumeId id = new_volume_of(ino->family());
  if (const auto inode = meta::decode_inode(kv.value); !inode || inode->volume != id)
    report_.add({Code::kJobInvalid, keys_.job(meta::JobKind::kLoad, id),
                 "its families have an inode that is damaged or of another volume"});
}

void VolumeAudit::count(VolumeId id, Amount amount) {
  if (id != VolumeId{}) meta::add_usage(counted_[id], amount);
}

void VolumeAudit::count_inode(Ino ino, const meta::Inode& inode) {
  if (owners_.rbegin()->second != inode.volume) owners_[ino.family()] = inode.volume;
  count(inode.volume, meta::inode_usage(inode));
}

void VolumeAudit::count_entry(Ino directory, std::string_view name) {
  const VolumeId id = std::prev(owners_.upper_bound(directory.family()))->second;
  count(id, {.metadata = meta::entry_usage(name)});
}

Result<void> VolumeAudit::audit(Revision base, bool counted) {
  const std::optional<Revision> counted_at = counted ? std::optional(base) : std::nullopt;
  std::vector<Subject> batch;
  std::size_t reads = 0;
  ETCFS_CHECK(sweep("volume", [&](const VolumeKey& key, const KeyValue& kv) -> Result<void> {
    auto volume = meta::decode_volume(kv.value);
    if (!volume) return {};
    reads += 1 + (volume->origin != SnapshotId{}) + (volume->lineage != VolumeId{});
    batch.push_back({key.volume, std::move(*volume), kv});
    if (kSharedReads + reads + 3 <= kBatch) return {};
    reads = 0;
    return audit_volumes(std::exchange(batch, {}), counted_at);
  }));
  if (!batch.empty()) ETCFS_CHECK(audit_volumes(batch, counted_at));
  if (counted) ETCFS_CHECK(audit_owners());
  std::set<SnapshotId> recorded;
  ETCFS_CHECK(sweep("snapshot", [&](const VolumeKey& key, const KeyValue& kv) {
    recorded.insert(key.snapshot);
    return audit_snapshot(key.snapshot, kv);
  }));
  return sweep("chain", [&](const VolumeKey& key, const KeyValue& kv) {
    return recorded.contains(key.snapshot) ? Result<void>() : audit_chain_member(key.snapshot, kv);
  });
}

// Nothing would ever release the pins of a member that has neither a record nor a job.
Result<void> VolumeAudit::audit_chain_member(SnapshotId id, const KeyValue& member) {
  ETCFS_TRY(const meta::RangeReply now, job_.snapshot({{member.key},
                                                       {keys_.snapshot(id)},
                                                       {keys_.intent()},
                                                       {keys_.job(meta::JobKind::kRelease, id)}}));
  for (const check::Finding& finding :
       check_records(job_.keys(), now.kvs, {Code::kSnapshotMissing}))
    report_.add(finding);
  return job_.pace();
}

// One request reads the records of several volumes. Most kinds of them sort by volume.
Result<void> VolumeAudit::audit_volumes(const std::vector<Subject>& batch,
                                        std::optional<Revision> base) {
  const auto shared = [this](VolumeId first, VolumeId last) -> std::vector<meta::RangeOp> {
    using enum meta::JobKind;
    return {{keys_.volume(first), keys_.volume(last) + '\0'},
            {keys_.job(kReclaim, first), keys_.job(kReclaim, last) + '\0'},
            {keys_.job(kLoad, first), keys_.job(kLoad, last) + '\0'},
            {keys_.quota_records(first), meta::prefix_end(keys_.quota_records(last))},
            under(job_.keys().all("epoch"))};
  };
  const auto add_own = [this](const Subject& subject, std::vector<meta::RangeOp>& ops) {
    const meta::Volume& volume = subject.volume;
    ops.push_back({job_.keys().dirent(volume.parent, volume.name)});
    if (volume.origin != SnapshotId{}) ops.push_back({keys_.clone(volume.origin, subject.id)});
    if (volume.lineage != VolumeId{} && !volume.replaced)
      ops.push_back({keys_.lineage(volume.lineage)});
  };
  std::vector<meta::RangeOp> ops = shared(batch.front().id, batch.back().id);
  for (const Subject& subject : batch) add_own(subject, ops);
  ETCFS_TRY(const meta::RangeReply now, job_.snapshot(ops));
  ETCFS_CHECK(job_.pace());
  for (const Subject& subject : batch) {
    ops = shared(subject.id, subject.id);
    add_own(subject, ops);
    Records own;
    for (const KeyValue& kv : now.kvs)
      if (std::ranges::any_of(ops, [&kv](const auto& op) { return covers(op, kv.key); }))
        own.push_back(kv);
    ETCFS_CHECK(audit_volume(subject, own, base));
  }
  return {};
}

// A sum that differs is only a suspicion, because the inodes were read at different revisions.
Result<void> VolumeAudit::audit_volume(const Subject& subject, const Records& now,
                                       std::optional<Revision> base) {
  const VolumeId id = subject.id;
  if (!has_unchanged(now, subject.record)) return {};
  for (const check::Finding& finding :
       check_records(job_.keys(), now,
                     {Code::kVolumeRoot, Code::kVolumeAllowance, Code::kJobInvalid, Code::kCloneKey,
                      Code::kVolumeLineage, Code::kVolumeCopy}))
    report_.add(finding, Ino(id, 0));
  if (!base || is_new(id)) return {};
  Amount stored;
  for (const KeyValue& kv : now) {
    const Amount part = stored_usage(keys_, kv);
    if (part != Amount{} && kv.mod_revision > *base) return {};
    stored = stored + part;
  }
  if (subject.volume.usage_matches(stored, counted_[id])) return {};
  const Result<void> recounted = recount(id, subject.volume);
  return !recounted && recounted.error() == Reason::kCompacted ? Result<void>() : recounted;
}

Result<void> VolumeAudit::read_at(meta::PagedRange pages, Revision at,
                                  const std::function<void(const KeyValue&)>& visit) {
  while (!pages.done()) {
    ETCFS_TRY(const meta::RangeReply page, job_.read(pages.request(), at));
    pages.advance(page);
    if (pages.request().key.starts_with(job_.keys().all("x"))) pages.fit_limit(page);
    for (const KeyValue& kv : page.kvs) {
      visit(kv);
      job_.pacer().step_record(kv.value.size());
    }
    ETCFS_CHECK(job_.pace());
  }
  return {};
}

// Reads the whole volume at one revision.
Result<void> VolumeAudit::recount(VolumeId id, const meta::Volume& volume) {
  const meta::Keys& keys = job_.keys();
  ETCFS_TRY(const meta::RangeReply head,
            job_.snapshot({under(keys_.quota_records(id)), under(keys_.family_blocks(id))}));
  Amount stored, counted;
  const auto add = [&](const KeyValue& kv) {
    meta::add_usage(counted, meta::record_usage(keys, kv));
  };
  for (const KeyValue& kv : head.kvs) {
    stored = stored + stored_usage(keys_, kv);
    const auto key = keys_.parse(kv.key);
    if (!key || key->kind != VolumeKey::Kind::kFamilies) continue;
    const Family end{key->number + family_count(kv)};
    for (const std::string_view kind : {"d", "i", "x"}) {
      const meta::RangeOp from{.key = family_bound(keys, kind, Family{key->number}),
                               .limit = kind == "x" ? kExtentPage : 0};
      ETCFS_CHECK(read_at(job_.families(kind, end, from), head.revision, add));
    }
  }
  if (!volume.usage_matches(stored, counted))
    report_.add(check::usage_finding(keys_, id, stored, counted), Ino(id, 0));
  return {};
}

Result<void> VolumeAudit::audit_owners() {
  const meta::QuotaKeys keys(job_.keys());
  meta::RangeOp op = under(keys.marks());
  op.limit = job_.page_keys();
  return job_.sweep(meta::PagedRange(op), [&](const Records& page) -> Result<void> {
    for (const KeyValue& kv : page) {
      const auto key = keys.parse(kv.key);
      const Result<void> recounted = key ? recount_owners(key->id.volume) : Result<void>();
      if (!recounted && recounted.error() != Reason::kCompacted) return recounted;
    }
    return {};
  });
}

// Reads the volume's files at one revision. A volume that is being loaded has no family ranges.
Result<void> VolumeAudit::recount_owners(VolumeId id) {
  const meta::QuotaKeys keys(job_.keys());
  ETCFS_TRY(const meta::RangeReply head,
            job_.snapshot({{keys.mark(id)}, under(keys_.family_blocks(id))}));
  check::Image image(job_.keys());
  for (const KeyValue& kv : head.kvs) image.add(kv);
  const auto& ranges = image.volume_records.family_blocks;
  if (image.owner_records[id].counted != true || ranges.empty()) return job_.pace();
  meta::RangeOp shares = under(keys.owner_records(id));
  shares.limit = job_.page_keys();
  ETCFS_CHECK(read_at(meta::PagedRange(shares), head.revision,
                      [&image](const KeyValue& kv) { image.add(kv); }));
  volume::OwnerTally tally;
  for (const auto& [first, block] : ranges)
    for (const std::string_view kind : {"i", "x"}) {
      const meta::RangeOp from{.key = family_bound(job_.keys(), kind, first),
                               .limit = kind == "x" ? kExtentPage : 0};
      ETCFS_CHECK(read_at(job_.families(kind, block.end, from), head.revision,
                          [&](const KeyValue& kv) { tally.add_record(job_.keys(), kv); }));
    }
  if (const auto finding = check::owner_usage_finding(keys, id, image.owner_records[id].usage(),
                                                      tally.sums(image.owner_records[id].metadata)))
    report_.add(*finding, Ino(id, 0));
  return {};
}

// The blocks of a lost snapmap/ key would otherwise count as leaked.
Result<void> VolumeAudit::audit_snapshot(SnapshotId id, const KeyValue& record) {
  const auto snapshot = meta::decode_snapshot(record.value);
  if (!snapshot || snapshot->removed) return {};
  ETCFS_TRY(const meta::RangeReply now,
            job_.snapshot({{record.key},
                           {keys_.snapshot_name(snapshot->volume, snapshot->name)},
                           {keys_.job(meta::JobKind::kRelease, id)},
                           under(keys_.manifest_parts(id))}));
  if (has_unchanged(now.kvs, record))
    for (const check::Finding& finding :
         check_records(job_.keys(), now.kvs,
                       {Code::kSnapshotName, Code::kSnapshotDamaged, Code::kJobInvalid}))
      report_.add(finding);
  return job_.pace();
}

}  // namespace etcfs::cluster::scrub
