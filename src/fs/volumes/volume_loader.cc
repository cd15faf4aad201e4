#include "fs/volumes/volume_loader.h"

#include <fmt/format.h>
#include <sys/stat.h>

#include "base/log.h"
#include "base/text.h"
#include "fs/file/extents/extent_store.h"
#include "fs/permissions/permissions.h"
#include "fs/volumes/inherited_owners.h"
#include "fs/volumes/overwrite_settings.h"
#include "meta/paged_range.h"
#include "meta/schema/features.h"
#include "meta/schema/usage.h"
#include "volume/bulk_writer.h"
#include "volume/extent_cursor.h"
#include "volume/extent_splitter.h"
#include "volume/stored_manifest.h"

namespace etcfs::fs {
namespace {

using meta::Amount;
using meta::ControlOperation;

constexpr std::int64_t kPurgePageKeys = 500;
constexpr std::uint64_t kRecordsPerYield = 256;
// The write that reaches kMaxFarExtents may add one extent per block.
constexpr std::ptrdiff_t kFarSlack = kSegmentBlocks + 2;

}  // namespace

Amount requested_limit(const meta::ControlRequest& request, Amount otherwise) {
  if (request.max_blocks) otherwise.blocks = static_cast<std::int64_t>(*request.max_blocks);
  if (request.max_inodes) otherwise.inodes = static_cast<std::int64_t>(*request.max_inodes);
  return otherwise;
}

void set_metadata_limit(meta::Volume& volume, const meta::ControlRequest& request,
                        std::int64_t used, std::uint64_t etcd_quota) {
  if (request.max_metadata == meta::kAutomaticLimit) {
    volume.metadata_limit = meta::MetadataLimit::kAutomatic;
  } else if (request.max_metadata) {
    volume.metadata_limit = meta::MetadataLimit::kFixed;
    volume.limit.metadata = static_cast<std::int64_t>(*request.max_metadata);
  }
  if (volume.metadata_limit == meta::MetadataLimit::kAutomatic)
    volume.limit.metadata = meta::automatic_metadata_limit(volume.limit, used, etcd_quota);
}

// One request.
class VolumeLoader::Load {
 public:
  Load(const Deps& deps, const meta::ControlRequest& request, Task& task,
       const Replacement* replacement)
      : d_(deps),
        keys_(deps.catalog.keys()),
        tree_keys_(deps.catalog.tree_keys()),
        request_(request),
        task_(task),
        replacement_(replacement) {}

  Result<meta::VolumeInfo> run() {
    ETCFS_CHECK(choose_record());
    if (request_.operation != ControlOperation::kCreateVolume) ETCFS_CHECK(open_source());
    if (replacement_ || request_.operation == ControlOperation::kCloneVolume)
      ETCFS_CHECK(owners_.read(replacement_ ? info_.record.lineage : origin_.volume));
    ETCFS_CHECK(reserve());
    if (request_.operation == ControlOperation::kCloneVolume) ETCFS_CHECK(open_origin());
    ETCFS_CHECK(write_records());
    if (info_.record.read_only) ETCFS_CHECK(d_.editor.await_nodes(reserved_.revision, task_));
    ETCFS_CHECK(task_.report("finishing"));
    const auto extend = [this](Attempt& a, Transaction& txn) { return publish(a, txn); };
    if (replacement_) {
      ETCFS_CHECK(replacement_->place(info_.id, extend));
      return info_;
    }
    ETCFS_CHECK(d_.entries.add(info_.id, info_.record, extend));
    ETCFS_LOG_INFO("volume created", log::field("name", in_quotes(request_.name)),
                   log::field("volume", info_.id.v), log::field("inodes", info_.usage.inodes));
    return info_;
  }

 private:
  Result<void> choose_record() {
    if (replacement_) {
      info_.record = replacement_->record;
      info_.record.origin = {};
      return {};
    }
    info_.record = {.name = request_.name,
                    .parent = request_.parent,
                    .limit = requested_limit(request_, {}),
                    .created = wall_now().sec,
                    .label = request_.label};
    ETCFS_CHECK(apply_overwrite_settings(request_, d_.super.overwrite, d_.limits, info_.record));
    info_.record.read_only = request_.read_only.value_or(false);
    if (request_.replica && request_.operation == ControlOperation::kCreateVolume)
      info_.record.replica.copy_of = request_.replica->link;
    return d_.entries.check_free(info_.record);
  }

  // --- The source

  Result<Revision> read_origin() {
    const auto origin = d_.catalog.snapshot(info_.record.origin);
    if (origin ? origin->record.removed : origin.error() == Reason::kNotFound)
      return Err(Reason::kNotFound, "the snapshot does not exist");
    if (!origin) return origin.error();
    origin_ = origin->record;
    if (origin_.volume == VolumeId{})
      return invalid("a snapshot of the whole filesystem cannot be cloned");
    return origin->modified;
  }

  Result<void> open_source() {
    info_.record.origin = request_.snapshot;
    if (request_.operation == ControlOperation::kCloneVolume) {
      ETCFS_CHECK(read_origin());
      if (!replacement_) info_.record.limit = requested_limit(request_, origin_.limit);
      families_ = origin_.families;
      ETCFS_CHECK(check_limit(origin_.usage));  // the metadata is counted during the copy
      return check_room(static_cast<std::uint64_t>(origin_.usage.inodes), origin_.manifest_bytes);
    }
    staged_.emplace(d_.staging, request_.data_file, request_.manifest_file);
    ETCFS_TRY(manifest_, staged_->open());
    families_ = manifest_->families().size();
    return check_room(manifest_->table().records() / 2, 0);
  }

  // The clone/ key keeps the manifest, even if the snapshot is removed now.
  Result<void> open_origin() {
    ETCFS_TRY(manifest_,
              volume::open_for_scan(d_.catalog, d_.device, info_.record.origin, origin_));
    return manifest_->families().size() == families_ ? Result<void>() : Reason::kCorrupt;
  }

  Result<void> check_limit(Amount usage) {
    const Amount limit = info_.record.limit;
    if (replacement_ || usage.within(limit)) return {};
    if (!usage.within({.metadata = limit.metadata}))
      return Err(Reason::kQuota,
                 fmt::format("the volume needs {} bytes of metadata, which exceeds its "
                             "limit of {} bytes; pass a larger --metadata",
                             usage.metadata, limit.metadata));
    return Err(
        Reason::kQuota,
        usage.within({.blocks = limit.blocks})
            ? fmt::format("the volume needs {} inodes, which exceeds its limit of {} inodes; pass "
                          "a larger --inodes",
                          usage.inodes, limit.inodes)
            : fmt::format("the volume needs a size of {} bytes, which exceeds its limit of {} "
                          "bytes; pass a larger --size",
                          usage.blocks << kBlockShift, limit.blocks << kBlockShift));
  }

  // New extents may have taken the origin beyond the limit that a clone inherits.
  Result<void> limit_metadata() {
    meta::Volume& record = info_.record;
    if (replacement_) {
      if (!info_.usage.within({.metadata = record.limit.metadata}))
        set_metadata_limit(record, {}, info_.usage.metadata, d_.limits.etcd_quota());
      return {};
    }
    const std::int64_t inherited = std::exchange(record.limit.metadata, 0);
    const Result<void> counted = d_.limits.require_feature(meta::kFeatureMetadataQuota);
    if (!counted) return counted.error() == Reason::kNotSupported ? Result<void>() : counted;
    const bool fixed = request_.operation == ControlOperation::kCloneVolume &&
                       origin_.metadata_limit == meta::MetadataLimit::kFixed;
    record.metadata_limit = fixed ? meta::MetadataLimit::kFixed : meta::MetadataLimit::kAutomatic;
    if (inherited != 0) record.limit.metadata = std::max(inherited, info_.usage.metadata);
    set_metadata_limit(record, request_, info_.usage.metadata, d_.limits.etcd_quota());
    return {};
  }

  Result<void> check_room(std::uint64_t inodes, std::uint64_t manifest_bytes) {
    const std::uint64_t bytes = meta::etcd_bytes_of_tree(inodes, manifest_bytes);
    ETCFS_CHECK(task_.wait_for("etcd to compact its history"));
    const Result<void> room = d_.limits.require_room(bytes);
    if (room) return task_.report("starting");
    if (room.error() != Reason::kMetadataFull) return room;
    return Err(Reason::kMetadataFull,
               fmt::format("etcd has no room for the records of {} more files, about {} bytes; "
                           "delete files, or raise etcd's quota",
                           inodes, bytes));
  }

  Result<void> reserve() {
    const auto put_job = [this](volume::FamilyRange range, meta::Txn& txn) -> Result<void> {
      claim_.emplace(d_.board, JobKind::kLoad, range.first);
      meta::Job job = d_.board.new_job();
      job.snapshot = info_.record.origin;
      job.read_only = info_.record.read_only;
      job.families = range.end.v - range.first.v;
      owners_.announce(range.first, job, txn);
      txn.success.emplace_back(
          meta::PutOp{keys_.job(JobKind::kLoad, range.first), meta::encode(job)});
      if (job.snapshot == SnapshotId{}) return {};
      ETCFS_TRY(const Revision modified, read_origin());
      txn.compares.push_back(unchanged(keys_.snapshot(job.snapshot), modified));
      txn.success.emplace_back(meta::PutOp{keys_.clone(job.snapshot, range.first)});
      return {};
    };
    ETCFS_TRY(reserved_, d_.family_numbers.reserve(families_, put_job));
    info_.id = reserved_.range.first;
    return {};
  }

  // --- The records

  Result<Ino> renumber(Ino ino) const {
    ETCFS_TRY(const std::uint64_t rank, manifest_->rank(ino.family()));
    return Ino(Family{info_.id.v + rank}, ino.index());
  }

  Result<void> put(std::string key, std::string value) {
    if (++records_ % kRecordsPerYield == 0) {
      ETCFS_CHECK(task_.report("writing records", records_, manifest_->table().records()));
      rt::yield_to_all();
    }
    return writer_->put(std::move(key), std::move(value));
  }

  Result<void> put_inode(Ino ino, meta::Inode inode) {
    inode.volume = info_.id;
    if (ino == Ino(info_.id, 0)) {
      inode.parent = info_.record.parent;
      if (request_.mode || request_.uid || request_.gid)
        permissions::set_mode_and_owner(Caller{}, inode,
                                        {request_.mode, request_.uid, request_.gid});
      has_root_ = S_ISDIR(inode.mode);
    }
    info_.usage = info_.usage + meta::inode_usage(inode);
    owners_.add(inode);
    return put(tree_keys_.inode(ino), meta::encode(inode));
  }

  // Puts the file's x/ records, or leaves its new extents in the inode.
  Result<void> copy_extents(Ino stored, Ino ino, meta::Inode& inode) {
    const auto put_record = [&](meta::RecordStart start, std::string value) {
      return put(meta::extents_key(tree_keys_, ino, start), std::move(value));
    };
    volume::ExtentSplitter splitter(d_.limits.known_features(), put_record);
    std::ptrdiff_t far = 0;
    const auto add = [&](meta::Extent extent) -> Result<void> {
      if (extent.file_block >= kFarBlock && ++far > std::ptrdiff_t{kMaxFarExtents} + kFarSlack)
        return Err(Reason::kFileTooBig,
                   fmt::format("a file has more than {} extents beyond its first 256 PiB",
                               kMaxFarExtents));
      meta::add_usage(info_.usage, meta::extent_usage({&extent, 1}));
      return splitter.add(std::move(extent));
    };
    const auto copy = [&](meta::Extent extent) -> Result<void> {
      if (staged_ && !extent.borrowed()) return staged_->place(stored, extent, add);
      if (info_.record.origin == SnapshotId{}) return Reason::kCorrupt;
      extent.flags = meta::Extent::kBorrowed;
      return add(std::move(extent));
    };
    ETCFS_CHECK(volume::ExtentCursor(*manifest_, stored, inode).for_each(copy));
    return splitter.finish(inode);
  }

  Result<void> copy_inode(Ino stored, meta::Inode inode) {
    if (stored.is_directory() && stored != manifest_->root()) {
      ETCFS_TRY(inode.parent, renumber(inode.parent));
    }
    if (stored.is_directory()) {
      ETCFS_TRY(const Ino home, renumber(Ino(inode.birth_family, 0)));
      inode.birth_family = home.family();
    }
    ETCFS_TRY(const Ino ino, renumber(stored));
    ETCFS_CHECK(copy_extents(stored, ino, inode));
    return put_inode(ino, std::move(inode));
  }

  Result<bool> copy_entry(const volume::Manifest::Entry& entry) {
    meta::Dirent dirent = entry.dirent;
    ETCFS_TRY(dirent.ino, renumber(dirent.ino));
    ETCFS_TRY(const Ino directory, renumber(entry.directory));
    info_.usage.metadata += meta::entry_usage(entry.name);
    ETCFS_CHECK(put(tree_keys_.dirent(directory, entry.name), meta::encode(dirent)));
    return true;
  }

  meta::Inode empty_root() const {
    const WallTime now = wall_now();
    return {.mode = S_IFDIR | 0755,
            .nlink = 2,
            .atime = now,
            .mtime = now,
            .ctime = now,
            .btime = now,
            .birth_family = info_.id,
            .birth_bound = 1,
            .next_cookie = meta::kFirstCookie};
  }

  // The step that publishes the volume deletes the job, so that no late transaction applies.
  Result<void> write_records() {
    writer_.emplace(d_.kv, d_.stream.limits().txn_ops,
                    std::vector{d_.guard.compare(),
                                unchanged(keys_.job(JobKind::kLoad, info_.id), reserved_.revision)},
                    [this] { return d_.limits.pace(meta::Work::kCreation); });
    if (manifest_) {
      ETCFS_CHECK(
          manifest_->for_each_entry([this](const auto& entry) { return copy_entry(entry); }));
      ETCFS_CHECK(manifest_->for_each_stored_inode(
          [this](Ino ino, meta::Inode inode) { return copy_inode(ino, std::move(inode)); }));
    } else {
      ETCFS_CHECK(put_inode(Ino(info_.id, 0), empty_root()));
    }
    if (!has_root_) return Reason::kCorrupt;
    ETCFS_CHECK(limit_metadata());
    ETCFS_CHECK(check_limit(info_.usage));
    ETCFS_CHECK(owners_.finish(info_.id, d_.board, reserved_.revision, task_, *writer_));
    return writer_->finish();
  }

  Result<void> publish(Attempt& a, Transaction& txn) {
    if (staged_) ETCFS_CHECK(staged_->hand_over(a, txn));
    const auto [first, end] = reserved_.range;
    meta::Step& step = txn.step();
    step.put(keys_.volume(first), meta::encode(info_.record));
    step.put(keys_.family_block(first, first), encode(meta::VolumeFamilies{end.v - first.v}));
    step.put(keys_.folded_usage(first), meta::encode(info_.usage));
    step.put(keys_.recall(first), {});  // its deletion tells the nodes that the volume is gone
    step.erase(keys_.job(JobKind::kLoad, first));
    d_.family_numbers.add(first, {Family{first.v + families_}, end});
    return {};
  }

  const Deps& d_;
  const meta::VolumeKeys& keys_;
  const meta::Keys& tree_keys_;
  const meta::ControlRequest& request_;
  Task& task_;
  const Replacement* const replacement_;  // may be null
  meta::VolumeInfo info_;
  meta::Snapshot origin_;
  InheritedOwners owners_{d_.catalog};
  std::optional<JobBoard::Claim> claim_;
  std::optional<StagedFiles> staged_;
  std::unique_ptr<volume::Manifest> manifest_;  // null for an empty volume
  std::optional<volume::BulkWriter> writer_;
  FamilyAllocator::Reserved reserved_;
  std::uint64_t families_ = 1, records_ = 0;
  bool has_root_ = false;
};

Result<meta::VolumeInfo> VolumeLoader::load(const meta::ControlRequest& request, Task& task,
                                            const Replacement* replacement) const {
  ETCFS_CHECK(task.wait_for("etcd to compact its history"));
  ETCFS_CHECK(d_.limits.pace(meta::Work::kCreation));
  ETCFS_CHECK(task.report("starting"));
  return Load(d_, request, task, replacement).run();
}

Result<void> VolumeLoader::purge(const StoredJob& job) const {
  const meta::Keys& keys = d_.catalog.tree_keys();
  const volume::FamilyRange families{job.number, Family{job.number.v + job.record.families}};
  for (const char* kind : {"d", "i", "x"}) {
    meta::RangeOp op = volume::tree_range(keys, kind, families);
    op.limit = kPurgePageKeys;
    op.keys_only = true;
    for (auto pages = meta::PagedRange::of_families(keys, kind, op, families.end); !pages.done();) {
      ETCFS_TRY(const meta::RangeReply page, d_.catalog.read(pages.request()));
      pages.advance(page);
      if (page.kvs.empty()) continue;
      ETCFS_CHECK(d_.limits.pace(meta::Work::kDeletion));
      ETCFS_CHECK(d_.board.commit(
          job, {.success = {meta::DeleteOp{page.kvs.front().key, page.kvs.back().key + '\0'}}}));
    }
  }
  meta::Txn txn{.success = {meta::DeleteOp{d_.board.key(job)}}};
  volume::erase_owner_records(meta::QuotaKeys(keys), job.number, txn);
  ETCFS_CHECK(d_.snapshots.drop_clone(job.record.snapshot, job.number, txn));
  return d_.board.commit(job, std::move(txn));
}

}  // namespace etcfs::fs
