#include "fs/volumes/origins/origin_releaser.h"

#include <algorithm>

#include "base/log.h"
#include "base/text.h"
#include "meta/schema/features.h"

namespace etcfs::fs {

Result<void> OriginReleaser::release(const StoredJob& job) const {
  if (const Result<void> enabled = d_.limits.require_feature(meta::kFeatureAdoption); !enabled)
    return enabled.error() == Reason::kNotSupported ? d_.snapshots.release(job) : enabled;
  const std::string clones = keys_.clones(job.number);
  // The record comes first, because the end of a clone changes it.
  const auto origin = d_.catalog.snapshot(job.number);
  ETCFS_TRY(const auto clone, d_.catalog.read({clones, meta::prefix_end(clones), 1}));
  if (clone.kvs.empty() || !origin || !origin->record.removed) return d_.snapshots.release(job);

  ETCFS_CHECK(d_.board.await_acks(job.modified));
  Pass pass{job, *origin, job.record.partial};
  const Result<bool> ended = run(pass);
  if (ended) return *ended ? finish(pass) : Result<void>();
  if (ended.error() == Reason::kCorrupt)
    ETCFS_LOG_WARN(
        "a removed snapshot keeps its blocks, because records are damaged; run etcfsctl check",
        log::field("snapshot", job.number.v));
  else if (ended.error() != Reason::kWouldBlock)
    return ended.error();
  pass.complete = false;
  return finish(pass);
}

Result<bool> OriginReleaser::run(Pass& pass) const {
  const SnapshotId id = pass.job.number;
  ETCFS_TRY(OriginSurvey survey, OriginSurvey::read(d_.catalog, id));
  pass.cost = survey.cost();
  ETCFS_TRY(const bool adoptable, survey.find_adoptable(d_.catalog));
  if (adoptable) {
    ETCFS_TRY(const auto outcome, adopt(pass.job, survey));
    if (outcome.next) {
      meta::Job next = pass.job.record;
      next.partial = pass.repeated;
      next.adopters.push_back(next.owner);
      std::tie(next.owner, next.owner_epoch) = *outcome.next;
      ETCFS_CHECK(store(pass.job, next));
      return false;
    }
    pass.complete = outcome.complete;
    if (outcome.changed) {
      ETCFS_TRY(survey, OriginSurvey::read(d_.catalog, id));
    }
  }

  return drop_unused(pass, survey);
}

Result<CloneAdopter::Outcome> OriginReleaser::adopt(StoredJob& job,
                                                    const OriginSurvey& survey) const {
  CloneAdopter adopter(d_.adopter, survey, job.record);
  ETCFS_TRY(const bool allowed, adopter.note_members());
  if (!allowed) return CloneAdopter::Outcome{.complete = false};
  ETCFS_CHECK(await_nodes(job));
  return adopter.run();
}

Result<bool> OriginReleaser::drop_unused(Pass& pass, const OriginSurvey& survey) const {
  const SnapshotId id = pass.job.number;
  // The borrowed blocks only become fewer, so the same number means the same blocks.
  const meta::Snapshot& origin = pass.origin.record;
  const std::uint64_t before = origin.last_pass ? origin.last_pass->kept_blocks : 0;
  const bool shrinks = before == 0 || before != survey.borrowed_blocks();
  const auto is_done = [](const auto& clone) { return !clone.borrows && !clone.removed; };
  if (!shrinks && std::ranges::none_of(survey.clones(), is_done)) return true;
  if (std::cmp_not_equal(survey.data_blocks(), origin.usage.blocks) &&
      !std::ranges::all_of(survey.clones(), &OriginSurvey::Clone::removed))
    ETCFS_CHECK(survey.check_no_other_clone(d_.catalog, id));
  ETCFS_CHECK(await_nodes(pass.job));
  std::size_t clones = survey.clones().size();
  for (const OriginSurvey::Clone& clone : survey.clones()) {
    if (!is_done(clone)) continue;
    if (detach(id, clone.id))
      --clones;
    else
      pass.complete = false;
  }
  if (clones == 0) return false;  // the ordinary release follows
  if (!shrinks) return true;
  // fsck would pin the blocks of a manifest again.
  ETCFS_CHECK(d_.snapshots.free_manifest(id, !origin.token_hash.empty()));
  pass.pins_changed = true;
  ETCFS_TRY(auto arenas, d_.pins.keep_only(pass.job, origin.volume, survey.super(),
                                           [&survey](auto part) { return survey.borrowed(part); }));
  if (!pass.repeated) {
    ETCFS_TRY(pass.arenas, d_.snapshots.arenas_to_settle(id, std::move(arenas)));
  }
  pass.kept_blocks = survey.borrowed_blocks();
  return true;
}

Result<void> OriginReleaser::store(const StoredJob& job, const meta::Job& record) const {
  return d_.board.commit(job, {.success = {meta::PutOp{d_.board.key(job), meta::encode(record)}}});
}

// Each node first ends its earlier reads, and its rejoin.
// The job's new revision also voids the transactions of earlier attempts.
Result<void> OriginReleaser::await_nodes(StoredJob& job) const {
  job.record.partial = true;
  ETCFS_CHECK(store(job, job.record));
  ETCFS_TRY(const auto stored, d_.board.read(job.kind, job.number));
  if (!stored || !d_.board.is_own(stored->record)) return Reason::kConflict;
  job = *stored;
  return d_.board.await_acks(job.modified);
}

Result<void> OriginReleaser::detach(SnapshotId origin, VolumeId clone) const {
  const auto drop_origin = [&](VolumeId now, meta::Volume& record, meta::Txn& txn) -> Result<void> {
    if (now != clone) return Reason::kNotFound;  // it has been rolled back
    if (record.origin != origin) return Reason::kConflict;
    record.origin = {};
    return d_.snapshots.drop_clone(origin, clone, txn);
  };
  Task impatient;  // a command that has locked the record may be waiting for this job's space
  impatient.cancel();
  ETCFS_TRY(const VolumeEditor::Edited edited, d_.editor.edit(clone, impatient, drop_origin));
  ETCFS_LOG_INFO("a volume no longer depends on its removed origin",
                 log::field("name", in_quotes(edited.record.name)), log::field("volume", clone.v));
  return {};
}

Result<void> OriginReleaser::finish(const Pass& pass) const {
  const SnapshotId id = pass.job.number;
  ETCFS_TRY(auto origin, d_.catalog.snapshot(id));
  const meta::OriginPass last = origin.record.last_pass.value_or(meta::OriginPass{});
  const std::uint64_t kept = pass.kept_blocks.value_or(last.kept_blocks);
  const bool stuck = !pass.complete && kept == last.kept_blocks;
  origin.record.last_pass = {
      kept, wall_now().sec, OriginScheduler::pause_after(pass.cost, stuck ? last.pause_seconds : 0),
      pass.complete};
  if (pass.pins_changed) origin.record.manifest_bytes = 0;
  meta::Txn txn{.compares = {unchanged(keys_.snapshot(id), origin.modified)},
                .success = {meta::PutOp{keys_.snapshot(id), meta::encode(origin.record)}}};
  meta::Job next = d_.board.new_job();
  if (origin.modified == pass.origin.modified)
    txn.success.emplace_back(meta::DeleteOp{d_.board.key(pass.job)});
  else  // another pass has been requested
    txn.success.emplace_back(meta::PutOp{d_.board.key(pass.job), meta::encode(next)});
  next.partial = true;
  next.arenas = pass.arenas;
  if (pass.pins_changed || pass.repeated)
    txn.success.emplace_back(meta::PutOp{keys_.job(JobKind::kSettle, id), meta::encode(next)});
  if (!pass.complete) d_.scheduler.want(id);
  return d_.board.commit(pass.job, std::move(txn));
}

}  // namespace etcfs::fs
