#include "fs/snapshots/manifest_builder.h"

#include <algorithm>
#include <unordered_set>

#include "base/text.h"
#include "block/identity.h"
#include "block/little_endian.h"
#include "fs/snapshots/derived_manifest.h"
#include "meta/schema/quota_keys.h"
#include "rt/pacer.h"
#include "volume/manifest.h"

namespace etcfs::fs {
namespace {

using meta::DeviceRange;
using meta::KeyValue;
using volume::FamilyRange;

constexpr std::size_t kTokenBytes = 32;
constexpr std::uint64_t kManifestRecordsPerReport = 512;

class Builder {
 public:
  Builder(const ManifestServices& services, SnapshotId id, Revision at, meta::Snapshot& snapshot,
          const meta::ControlRequest& request, Task& task)
      : catalog_(services.catalog),
        keys_(catalog_.tree_keys()),
        at_(at),
        snapshot_(snapshot),
        task_(task),
        derived_(catalog_, services.source, request, at),
        blocks_(services, id, {.use_reserve = request.use_reserve}),
        manifest_([this](std::string_view bytes) { return blocks_.append(bytes); }) {}

  Result<block::BlockSet> build() {
    ETCFS_CHECK(whole() ? select_filesystem() : select_volume());
    ETCFS_CHECK(blocks_.append(make_token()));
    if (is_derived_) {
      ETCFS_TRY(pinned_, derived_.write(manifest_, snapshot_, task_));
    } else {
      ETCFS_CHECK(add_tree());
    }
    ETCFS_TRY(snapshot_.manifest_bytes, manifest_.finish());
    snapshot_.families = manifest_.families();
    ETCFS_CHECK(blocks_.finish());
    return std::move(pinned_);
  }

 private:
  bool whole() const { return snapshot_.volume == VolumeId{}; }

  Result<void> add_tree() {
    ETCFS_CHECK(scan("d", &Builder::copy));
    ETCFS_CHECK(scan("i", &Builder::add_inode));
    if (whole()) ETCFS_CHECK(add_volumes());
    return any_external_ ? scan("x", &Builder::add_extents) : Result<void>();
  }

  Result<void> select_volume() {
    const VolumeId id = snapshot_.volume;
    ETCFS_TRY(const bool removed, catalog_.is_being_reclaimed(id, at_));
    ETCFS_TRY(families_, catalog_.families(id, at_));
    if (removed || families_.empty()) return Err(Reason::kNotFound, "the volume has been removed");
    ETCFS_TRY(const auto volume, catalog_.volume(id, at_));
    snapshot_.volume = volume.record.lineage_of(id);
    snapshot_.limit = volume.record.limit;
    snapshot_.metadata_limit = volume.record.metadata_limit;
    ETCFS_TRY(is_derived_, derived_.open(volume.record));
    ETCFS_TRY(const meta::Amount usage, catalog_.usage(id, at_));
    expected_records_ = 2 * static_cast<std::uint64_t>(usage.inodes);
    return {};
  }

  // All families but those of volumes that have no name.
  Result<void> select_filesystem() {
    ETCFS_TRY(const auto jobs, catalog_.jobs(at_));
    ETCFS_TRY(std::vector<FamilyRange> omitted, catalog_.loading_families(at_));
    for (const volume::StoredJob& job : jobs) {
      if (job.kind != meta::JobKind::kReclaim) continue;
      reclaimed_.insert(job.number);
      ETCFS_TRY(const auto ranges, catalog_.families(job.number, at_));
      omitted.insert(omitted.end(), ranges.begin(), ranges.end());
    }
    ETCFS_TRY(const auto counter, catalog_.get(keys_.family_counter(), at_));
    ETCFS_TRY(const Family end, meta::decode_family_counter(counter ? counter->value : ""));
    if (end <= kRootFamily) return damaged(keys_.family_counter());
    block::BlockSet numbers;
    for (const FamilyRange range : omitted)
      numbers.add({range.first.v, range.end.v - range.first.v});
    for (const DeviceRange range : numbers.outside({kRootFamily.v, end.v - kRootFamily.v}))
      families_.push_back({Family{range.block}, Family{range.end()}});
    return {};
  }

  std::string make_token() {
    std::string token(kBlockBytes, '\0');
    if (!whole()) return token;
    for (std::size_t at = 0; at < kTokenBytes; at += 8)
      block::store_le(token, at, rt::Runtime::current().random());
    snapshot_.token_hash = block::sha256(token);
    return token;
  }

  Err damaged(std::string_view key) {
    return Err(Reason::kCorrupt,
               "the record " + in_quotes(key) + " is damaged; run etcfsctl check");
  }

  Result<void> scan(std::string_view kind, Result<void> (Builder::*add)(const KeyValue&)) {
    return catalog_.scan_tree(kind, families_, at_, [&](const KeyValue& stored) -> Result<void> {
      if (++records_ % kManifestRecordsPerReport == 0)
        ETCFS_CHECK(task_.report("reading records", records_, expected_records_));
      return (this->*add)(stored);
    });
  }

  Result<void> add(std::string_view key, std::string_view value) {
    key_.assign(volume::manifest_keys().prefix()).append(key.substr(keys_.prefix().size()));
    return manifest_.add(key_, value);
  }
  Result<void> copy(const KeyValue& stored) { return add(stored.key, stored.value); }

  // Drops the unwritten extents, and returns whether there were any.
  bool pin_written(std::vector<meta::Extent>& extents) {
    const bool dropped = std::erase_if(extents, [](const auto& e) { return e.unwritten(); }) > 0;
    for (const meta::Extent& e : extents) {
      pinned_.add({e.device_block, e.blocks});
      pinned_.add(e.sum_range());
      snapshot_.usage.blocks += static_cast<std::int64_t>(e.blocks);
      pacer_.step();
    }
    return dropped;
  }

  Result<void> add_inode(const KeyValue& stored) {
    const std::optional<Ino> ino = keys_.parse_inode(stored.key);
    Result<meta::Inode> inode = meta::decode_inode(stored.value);
    if (!ino || !inode) return damaged(stored.key);
    if (inode->nlink == 0) {
      orphans_.insert(*ino);
      return {};
    }
    ++snapshot_.usage.inodes;
    any_external_ = any_external_ || inode->external_extents;
    return pin_written(inode->extents) ? manifest_.add_inode(*ino, *inode)
                                       : manifest_.add_inode(*ino, *inode, stored.value);
  }

  Result<void> add_extents(const KeyValue& stored) {
    const auto key = keys_.parse_extents(stored.key);
    Result<std::vector<meta::Extent>> extents = meta::decode_extents(stored.value);
    if (!key || !extents) return damaged(stored.key);
    if (orphans_.contains(key->ino)) return {};
    if (!pin_written(*extents)) return copy(stored);
    return extents->empty() ? Result<void>() : add(stored.key, meta::encode_extents(*extents));
  }

  Result<void> add_owner_limits() {
    const meta::QuotaKeys keys(keys_);
    return catalog_.scan(keys_.all("ownlimit"), at_, [&](const KeyValue& stored) -> Result<void> {
      const auto key = keys.parse(stored.key);
      if (!key) return damaged(stored.key);
      const auto has_volume = [&](FamilyRange range) { return range.contains(key->id.volume); };
      return std::ranges::any_of(families_, has_volume) ? copy(stored) : Result<void>();
    });
  }

  Result<void> add_volumes() {
    ETCFS_CHECK(add_owner_limits());
    ETCFS_TRY(const auto super, catalog_.get(keys_.super(), at_));
    if (!super) return damaged(keys_.super());
    ETCFS_CHECK(copy(*super));
    for (const char* kind : {"vfam", "volume"})
      ETCFS_CHECK(
          catalog_.scan(keys_.all(kind), at_, [this](const KeyValue& stored) -> Result<void> {
            const auto key = catalog_.keys().parse(stored.key);
            if (!key) return damaged(stored.key);
            return reclaimed_.contains(key->volume) ? Result<void>() : copy(stored);
          }));
    return {};
  }

  const volume::Catalog& catalog_;
  const meta::Keys& keys_;
  const Revision at_;
  meta::Snapshot& snapshot_;
  Task& task_;
  DerivedManifest derived_;
  ManifestAppender blocks_;
  volume::ManifestWriter manifest_;
  std::vector<FamilyRange> families_;
  std::unordered_set<VolumeId> reclaimed_;
  std::unordered_set<Ino> orphans_;
  block::BlockSet pinned_;
  rt::Pacer pacer_;
  bool is_derived_ = false, any_external_ = false;
  std::uint64_t records_ = 0, expected_records_ = 0;
  std::string key_;  // a buffer
};

}  // namespace

Result<block::BlockSet> build_manifest(const ManifestServices& services, SnapshotId id, Revision at,
                                       meta::Snapshot& snapshot,
                                       const meta::ControlRequest& request, Task& task) {
  ETCFS_TRY(block::BlockSet pinned, Builder(services, id, at, snapshot, request, task).build());
  const auto report = [&task] { return task.report("writing the second manifest"); };
  const Result<void> copied = add_manifest_copy(services, id, snapshot, report);
  if (!copied && copied.error() != Reason::kNoSpace) return copied.failure();
  return pinned;
}

}  // namespace etcfs::fs
