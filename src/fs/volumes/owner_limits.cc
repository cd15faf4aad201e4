#include "fs/volumes/owner_limits.h"

#include "fs/volumes/volume_loader.h"
#include "meta/schema/features.h"
#include "volume/extent_cursor.h"
#include "volume/owner_usage.h"
#include "volume/replicas.h"
#include "volume/stored_manifest.h"

namespace etcfs::fs {
namespace {

constexpr std::uint64_t kListedPerYield = 512;
constexpr Nanos kOwnerUsageTimeout = 5s;

Result<void> note_counted(Task& task, std::uint64_t inodes, Amount total) {
  if (inodes % kListedPerYield == 0) rt::yield_to_all();
  return task.report("counting files", inodes, static_cast<std::uint64_t>(total.inodes));
}

Result<volume::OwnerAmounts> count_snapshot_owners(const OwnerLimits::Deps& d,
                                                   const meta::SnapshotInfo& snapshot, Revision at,
                                                   Task& task) {
  ETCFS_TRY(const auto manifest,
            volume::open_for_scan(d.catalog, d.device, snapshot.id, snapshot.record, at));
  volume::OwnerTally tally;
  std::uint64_t inodes = 0;
  ETCFS_CHECK(
      manifest->for_each_stored_inode([&](Ino ino, const meta::Inode& inode) -> Result<void> {
        const auto add = [&](const meta::Extent& extent) {
          tally.add_extents(inode, {&extent, 1});
          return Result<void>();
        };
        tally.add(inode);
        if (inode.external_extents)
          ETCFS_CHECK(volume::ExtentCursor(*manifest, ino, inode).for_each(add));
        return note_counted(task, ++inodes, snapshot.record.usage);
      }));
  return tally.sums(/*with_metadata=*/true);
}

// The mark with which a count begins.
Result<meta::OwnerMark> new_mark(const OwnerLimits::Deps& d) {
  const Result<void> upgraded = d.limits.require_feature(meta::kFeatureOwnerMetadata);
  if (!upgraded && upgraded.error() != Reason::kNotSupported) return upgraded.failure();
  return meta::OwnerMark{.metadata = upgraded.has_value()};
}

meta::OwnerInfo owner_info(meta::Owner owner, Amount usage, Amount limit, bool with_metadata) {
  return {owner,
          {usage.blocks, usage.inodes},
          {limit.blocks, limit.inodes},
          with_metadata ? usage.metadata : 0,
          with_metadata ? meta::owner_metadata_limit(limit) : 0};
}

}  // namespace

Result<void> OwnerLimits::serve(const meta::ControlRequest& request, Task& task,
                                meta::ControlReply& reply) const {
  using enum meta::ControlOperation;
  ETCFS_TRY(reply.owners, request.operation == kSetOwnerLimit ? set(request, task)
                          : request.operation == kListOwners  ? list(request.volume, task)
                                                              : recount(request.volume, task));
  return {};
}

void OwnerLimits::put_job(VolumeId volume, meta::OwnerCounting what, meta::Txn& txn) const {
  meta::Job job = d_.board.new_job();
  job.owners = what;
  txn.success.emplace_back(
      meta::PutOp{d_.catalog.keys().job(JobKind::kOwners, volume), meta::encode(job)});
}

Result<bool> OwnerLimits::has_other_limit(const QuotaId& id) const {
  const std::string prefix = keys_.limits(id.volume), own = keys_.limit(id.volume, *id.owner);
  ETCFS_TRY(const meta::RangeReply two,
            d_.catalog.read({.key = prefix, .end = meta::prefix_end(prefix), .limit = 2}));
  return std::ranges::any_of(two.kvs, [&own](const auto& stored) { return stored.key != own; });
}

// Every change of a limit stores the volume's record, so the editor's compare covers these reads.
// With the recall or the job in the same transaction, the nodes follow even if this one dies.
Result<Amount> OwnerLimits::change(const QuotaId& id, const meta::ControlRequest& request,
                                   Task& task, meta::Txn& txn) const {
  ETCFS_CHECK(d_.counter.await(id.volume, task));
  const std::string mark_key = keys_.mark(id.volume), limit_key = keys_.limit(id.volume, *id.owner);
  ETCFS_TRY(const auto mark, d_.catalog.get(mark_key));
  ETCFS_TRY(const meta::OwnerMark state,
            mark ? meta::decode_owner_mark(mark->value) : new_mark(d_));
  const bool counted = state.counted;
  ETCFS_TRY(const auto stored, d_.catalog.get(limit_key));
  ETCFS_TRY(const Amount old, stored ? meta::decode_owner_limit(stored->value) : Amount{});
  const Amount limit = requested_limit(request, old);
  ETCFS_TRY(const bool others, has_other_limit(id));
  const bool needed = others || limit != Amount{};
  if (needed && !counted && d_.limits.full()) return Reason::kMetadataFull;

  if (limit == Amount{})
    txn.success.emplace_back(meta::DeleteOp{limit_key});
  else
    txn.success.emplace_back(meta::PutOp{limit_key, meta::encode(limit)});
  if (needed) {
    txn.success.emplace_back(meta::PutOp{mark_key, meta::encode(state)});
    txn.success.emplace_back(meta::PutOp{keys_.recall(id)});
  } else {
    txn.success.emplace_back(meta::DeleteOp{mark_key});
  }
  if (needed && !counted) put_job(id.volume, state.counting(), txn);
  if (!needed && mark) put_job(id.volume, meta::OwnerCounting::kStop, txn);
  return limit;
}

Result<std::vector<meta::OwnerInfo>> OwnerLimits::set(const meta::ControlRequest& request,
                                                      Task& task) const {
  if (request.uid.has_value() == request.gid.has_value())
    return invalid("name either a user or a group");
  meta::OwnerInfo info{request.uid ? meta::Owner{meta::Owner::Kind::kUser, *request.uid}
                                   : meta::Owner{meta::Owner::Kind::kGroup, *request.gid}};
  const auto edit = [&](VolumeId volume, meta::Volume&, meta::Txn& txn) -> Result<void> {
    ETCFS_TRY(info.limit, change({volume, info.owner}, request, task, txn));
    return {};
  };
  ETCFS_TRY(const auto edited, d_.editor.edit(request.volume, task, edit));
  const QuotaId id(edited.id, info.owner);
  ETCFS_CHECK(d_.counter.await(id.volume, task));
  if (info.limit == Amount{}) return std::vector{info};
  ETCFS_CHECK(task.wait_for("the nodes that have written to the volume"));
  // kStale: a later request has lifted all limits, or has replaced the volume.
  const Result<void> recalled = d_.escrow.recall(id);
  if (!recalled && recalled.error() != Reason::kStale) return recalled.error();
  if (request.without_usage) return std::vector{info};
  if (edited.record.replica.copy_of != 0) {
    ETCFS_TRY(const auto owners, list(request.volume, task));
    const auto found = std::ranges::find(owners, info.owner, &meta::OwnerInfo::owner);
    return std::vector{found == owners.end() ? info : *found};
  }
  for (;;) {
    const auto usage = d_.escrow.usage(id, rt::now() + kOwnerUsageTimeout);
    if (usage) info = owner_info(info.owner, usage->used, info.limit, usage->limit.metadata != 0);
    if (usage || usage.error() != Reason::kUnavailable) return std::vector{info};
    ETCFS_CHECK(d_.catalog.revision());  // waits for etcd
  }
}

Result<std::vector<meta::OwnerInfo>> OwnerLimits::recount(VolumeId volume, Task& task) const {
  const auto edit = [&](VolumeId id, meta::Volume&, meta::Txn& txn) -> Result<void> {
    ETCFS_CHECK(d_.counter.await(id, task));
    ETCFS_TRY(const auto mark, d_.catalog.get(keys_.mark(id)));
    if (!mark) return {};  // nothing is stored
    ETCFS_TRY(const meta::OwnerMark next, new_mark(d_));
    txn.success.emplace_back(meta::PutOp{keys_.mark(id), meta::encode(next)});
    put_job(id, next.counting(), txn);
    return {};
  };
  ETCFS_TRY(const auto edited, d_.editor.edit(volume, task, edit));
  ETCFS_CHECK(d_.counter.await(edited.id, task));
  return list(volume, task);
}

// A copy, and a volume that does not count its owners, is read in full. kCompacted: `at` is too
// old.
Result<std::vector<meta::OwnerInfo>> OwnerLimits::list_at(VolumeId volume, Revision at,
                                                          Task& task) const {
  ETCFS_TRY(const VolumeId id, d_.catalog.current_number(volume, at));
  ETCFS_TRY(const auto found, d_.catalog.volume(id, at));
  ETCFS_TRY(const auto shown, volume::shown_snapshot(d_.catalog, id, found.record, at));
  ETCFS_TRY(auto limits, volume::owner_limits(d_.catalog, id, at));
  ETCFS_TRY(const auto mark, d_.catalog.get(keys_.mark(id), at));
  const meta::OwnerMark state =
      mark ? meta::decode_owner_mark(mark->value).value_or({}) : meta::OwnerMark{};
  volume::OwnerAmounts usage;
  if (shown) {
    auto counted = count_snapshot_owners(d_, *shown, at, task);
    const auto still = d_.catalog.snapshot(shown->id);
    if (!still && still.error() != Reason::kNotFound) return still.error();
    if (!still || still->record.removed) return Reason::kCompacted;  // its blocks may be reused
    ETCFS_TRY(usage, std::move(counted));
  } else if (state.counted) {
    ETCFS_TRY(auto stored, volume::stored_owner_usage(d_.catalog, id, at));
    usage = std::move(stored.all);
  } else {
    ETCFS_TRY(const Amount total, d_.catalog.usage(id, at));
    ETCFS_TRY(const auto tally, volume::count_owners(d_.catalog, id, at, [&](std::uint64_t inodes) {
                return note_counted(task, inodes, total);
              }));
    usage = tally.sums(state.metadata);
  }
  for (const auto& [owner, limit] : limits) usage.try_emplace(owner);
  std::vector<meta::OwnerInfo> owners;
  for (const auto& [owner, used] : usage)
    if (used != Amount{} || limits.contains(owner))
      owners.push_back(owner_info(owner, used, limits[owner], state.metadata));
  return owners;
}

Result<std::vector<meta::OwnerInfo>> OwnerLimits::list(VolumeId volume, Task& task) const {
  ETCFS_CHECK(d_.stream.sync());
  for (;;) {
    ETCFS_TRY(const Revision at, d_.catalog.revision());
    auto owners = list_at(volume, at, task);
    if (owners || owners.error() != Reason::kCompacted) return owners;
  }
}

}  // namespace etcfs::fs
