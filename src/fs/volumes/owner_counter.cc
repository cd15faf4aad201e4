#include "fs/volumes/owner_counter.h"

#include "base/text.h"
#include "volume/bulk_writer.h"
#include "volume/owner_usage.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kFirstCountPoll = 2ms, kLastCountPoll = 100ms;
constexpr std::uint64_t kCountedPerYield = 512;

}  // namespace

Result<void> OwnerCounter::await(VolumeId volume, Task& task) const {
  for (Nanos pause = kFirstCountPoll;; pause = std::min(kLastCountPoll, pause + pause / 4)) {
    ETCFS_TRY(const auto job, d_.board.read(JobKind::kOwners, volume));
    if (!job) return {};
    if (const auto own = running_.find(volume); own != running_.end()) {
      const Task::Progress& progress = own->second.progress();
      ETCFS_CHECK(task.report(progress.phase, progress.done, progress.total));
    } else {
      ETCFS_CHECK(task.wait_for("node " + in_quotes(job->record.owner) + " to count the files"));
    }
    rt::sleep_for(pause);
  }
}

Result<void> OwnerCounter::work(const StoredJob& job) {
  Task& task = running_[job.number];
  const auto run = [&]() -> Result<void> {
    ETCFS_CHECK(task.report("starting"));
    ETCFS_CHECK(d_.board.await_acks(job.created, [&task](const NodeName& node) {
      return task.wait_for("node " + in_quotes(node));
    }));
    ETCFS_TRY(const auto mark, d_.catalog.get(keys_.mark(job.number)));
    if (mark) return start(job, task);
    // The last limit has been lifted, or the volume is gone.
    meta::Txn txn{.success = {meta::DeleteOp{d_.board.key(job)}}};
    volume::erase_owner_records(keys_, job.number, txn);
    return d_.board.commit(job, std::move(txn));
  };
  Result<void> done = run();
  running_.erase(job.number);
  return done;
}

// The last recalls take back the allowances that the nodes have got before the limits applied.
Result<void> OwnerCounter::start(const StoredJob& job, Task& task) const {
  const VolumeId id = job.number;
  ETCFS_TRY(const auto mark, d_.catalog.get(keys_.mark(id)));
  if (!mark) return Reason::kConflict;
  ETCFS_TRY(const meta::OwnerMark state, meta::decode_owner_mark(mark->value));
  ETCFS_CHECK(task.wait_for("the nodes that have written to the volume"));
  if (!state.counted) {
    ETCFS_CHECK(d_.escrow.recall(id));  // see QuotaEscrow::cover_owners()
    ETCFS_CHECK(count(job, mark->mod_revision, state.metadata, task));
  }
  ETCFS_TRY(const Revision at, d_.catalog.revision());
  ETCFS_TRY(const auto limits, volume::owner_limits(d_.catalog, id, at));
  for (const auto& [owner, limit] : limits) ETCFS_CHECK(d_.escrow.recall({id, owner}));
  return d_.board.commit(job, {.success = {meta::DeleteOp{d_.board.key(job)}}});
}

// Every node now stores its changes, and none folds keys. The error of each owner's sum is thus the
// same at every revision, and a repeated attempt stores the same values.
Result<void> OwnerCounter::count(const StoredJob& job, Revision marked, bool metadata,
                                 Task& task) const {
  const VolumeId id = job.number;
  ETCFS_TRY(const Revision at, d_.catalog.revision());
  ETCFS_TRY(const meta::Amount total, d_.catalog.usage(id, at));
  ETCFS_TRY(const auto tally, volume::count_owners(d_.catalog, id, at, [&](std::uint64_t inodes) {
              if (inodes % kCountedPerYield == 0) rt::yield_to_all();
              return task.report("counting files", inodes,
                                 static_cast<std::uint64_t>(total.inodes));
            }));
  volume::OwnerAmounts counted = tally.sums(metadata);
  ETCFS_TRY(auto stored, volume::stored_owner_usage(d_.catalog, id, at));
  const meta::Compare unchanged_mark = unchanged(keys_.mark(id), marked);
  volume::BulkWriter writer(
      d_.kv, d_.stream.limits().txn_ops,
      {d_.guard.compare(), unchanged(d_.board.key(job), job.modified), unchanged_mark},
      [this] { return d_.reader.may_wait(); });
  for (const meta::Owner owner : volume::differing_owners(counted, stored.all))
    ETCFS_CHECK(
        writer.put(keys_.folded_usage({id, owner}),
                   meta::encode(counted[owner] - stored.all[owner] + stored.folded[owner])));
  ETCFS_CHECK(writer.finish());
  return d_.board.commit(
      job,
      {.compares = {unchanged_mark},
       .success = {meta::PutOp{keys_.mark(id), meta::encode(meta::OwnerMark{true, metadata})}}});
}

}  // namespace etcfs::fs
