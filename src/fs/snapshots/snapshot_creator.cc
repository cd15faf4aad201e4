#include "fs/snapshots/snapshot_creator.h"

#include <map>
#include <mutex>
#include <set>

#include "base/log.h"
#include "base/text.h"
#include "fs/jobs/job_waits.h"
#include "volume/replicas.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kPollInterval = 20ms;
constexpr Nanos kFreezeTimeout = 120s;
constexpr std::uint64_t kMaxCheckedEpochs = 4096;         // of one node
constexpr std::size_t kMaxGroup = 31, kOpsPerMember = 4;  // in the transaction of mark_ready()

Err aborted() {
  return Err(Reason::kBusy,
             "the snapshot was aborted, because the device filled up, etcd compacted its "
             "history, or it took too long; the nodes' logs say which");
}

// kInvalid is DerivedManifest's error for a damaged stream.
bool reports_damage(Reason reason) {
  return reason == Reason::kCorrupt || reason == Reason::kChecksum || reason == Reason::kInvalid;
}

}  // namespace

Result<SnapshotCreator::Created> SnapshotCreator::create(const meta::ControlRequest& request,
                                                         Task& task, std::uint64_t scheduled_hour) {
  meta::Job job = d_.board.new_job();
  job.volume = request.volume;
  ETCFS_TRY(std::vector<Made> made, create_each(request, job, task, scheduled_hour));
  return std::move(made[0].created);
}

Result<std::vector<meta::SnapshotInfo>> SnapshotCreator::create_group(
    const meta::ControlRequest& request, Task& task) {
  const std::size_t most =
      std::min(kMaxGroup, (d_.services.stream.limits().txn_ops - 1) / kOpsPerMember);
  if (request.group.empty() || request.group.size() > most)
    return invalid(fmt::format("one snapshot can cover 1 to {} volumes", most));
  meta::Job job = d_.board.new_job();
  job.volume = VolumeId{};
  for (const VolumeId volume : request.group) {
    ETCFS_TRY(const VolumeId lineage, catalog_.lineage(volume));
    ETCFS_TRY(const VolumeId id, catalog_.current_number(lineage));
    if (std::ranges::count(job.group, id) > 0) return invalid(subject_of(id) + " is named twice");
    job.group.push_back(id);
  }
  ETCFS_TRY(const std::vector<Made> made, create_each(request, job, task, 0));
  std::vector<meta::SnapshotInfo> snapshots;
  for (const Made& each : made) snapshots.push_back(each.created.info);
  return snapshots;
}

Result<std::vector<SnapshotCreator::Made>> SnapshotCreator::create_each(
    const meta::ControlRequest& request, meta::Job job, Task& task, std::uint64_t scheduled_hour) {
  const std::vector<VolumeId> volumes = job.volumes();
  // With the intent, this wait would hold up all other snapshots and the writes in place.
  for (const VolumeId volume : volumes) ETCFS_CHECK(await_dead_writers(volume, nullptr, task));
  ETCFS_CHECK(task.wait_for("another snapshot that this node is creating"));
  const std::lock_guard one_at_a_time(creating_);
  ETCFS_CHECK(task.report("starting"));
  Claims claims;
  ETCFS_TRY(StoredJob intent, put_intent(request.name, std::move(job), claims, task));
  ETCFS_CHECK(await_freeze(intent, task));
  for (const VolumeId volume : volumes) ETCFS_CHECK(await_dead_writers(volume, &intent, task));
  ETCFS_CHECK(d_.services.device.flush());  // their late writes must not be lost after the snapshot
  ETCFS_TRY(intent, fix_revision(intent));

  std::vector<Made> made;
  meta::ControlRequest member = request;
  for (SnapshotId next = intent.record.snapshot; const VolumeId volume : volumes) {
    if (!made.empty()) {
      claims.emplace_back(d_.board, JobKind::kCreate, next);
      ETCFS_CHECK(begin_member(intent, next));
    }
    member.volume = volume;
    ETCFS_TRY(made.emplace_back(), make(next, intent, member, task, scheduled_hour));
    next.v -= made.back().created.info.record.numbers();
  }
  ETCFS_CHECK(task.report("finishing"));
  ETCFS_CHECK(mark_ready(intent, made));
  for (std::size_t n = 0; n < made.size(); ++n) {
    const meta::SnapshotInfo& info = made[n].created.info;
    ETCFS_LOG_INFO("snapshot created", log::field("name", in_quotes(request.name)),
                   log::field("snapshot", info.id.v), log::field("volume", volumes[n].v),
                   log::field("inodes", info.record.usage.inodes));
  }
  return made;
}

Result<void> SnapshotCreator::begin_member(const StoredJob& intent, SnapshotId id) const {
  const meta::VolumeKeys& keys = catalog_.keys();
  const std::string key = keys.job(JobKind::kRelease, id);
  meta::Job release = d_.board.new_job();
  release.pending = true;
  for (;;) {
    ETCFS_TRY(
        const auto stored,
        d_.writer.attempt(
            {.compares = {unchanged(keys.intent(), intent.modified), unchanged(key, {})},
             .success = {meta::PutOp{key, meta::encode(release)},
                         meta::PutOp{keys.snapshot_counter(), meta::encode_number(id.v - 1)}}}));
    if (stored) return {};
    ETCFS_TRY(const auto earlier, catalog_.get(key));
    ETCFS_CHECK(reread(intent));
    if (earlier) return {};
  }
}

Result<SnapshotCreator::Made> SnapshotCreator::make(SnapshotId id, const StoredJob& intent,
                                                    const meta::ControlRequest& request, Task& task,
                                                    std::uint64_t scheduled_hour) const {
  ETCFS_CHECK(task.report("reading records"));
  Created created{.info = {.id = id,
                           .record = {.name = request.name,
                                      .volume = request.volume,
                                      .created = wall_now().sec,
                                      .label = request.label},
                           .temporary = request.temporary}};
  meta::SnapshotInfo& info = created.info;
  info.record.scheduled_hour = scheduled_hour;
  if (request.carried && request.operation == meta::ControlOperation::kReceiveSnapshot) {
    info.record.carried = true;
    info.record.created = request.carried->created;
    info.record.scheduled_hour = request.carried->scheduled_hour;
  } else if (request.replica && request.operation != meta::ControlOperation::kCreateSnapshot) {
    info.record.replica = request.replica;
    info.record.holds = {meta::kReplicationHold};
  }
  const Result<block::BlockSet> blocks =
      build_manifest(d_.services, id, intent.modified, info.record, request, task);
  const Result<std::set<ArenaNo>> pinned =
      blocks ? d_.pins.add(id, intent.modified, info.record.volume, d_.super.arena_blocks, *blocks)
             : blocks.failure();
  if (!pinned && (pinned.error() == Reason::kCompacted || pinned.error() == Reason::kConflict))
    return aborted();
  // Only the intent keeps the manifests and the staged changes from being freed.
  if (!pinned && reports_damage(pinned.error())) ETCFS_CHECK(reread(intent));
  ETCFS_CHECK(pinned);
  if (info.id.v < meta::kLastSnapshot.v + info.record.numbers())
    return Err(Reason::kNoSpace, "the inode numbers for snapshots are used up");
  if (request.temporary)
    created.temporary = std::make_unique<JobBoard::Claim>(d_.board, JobKind::kTemporary, info.id);
  return Made{std::move(created), *pinned};
}

// Only the holder of the intent adds names, and it changes the counter. The compare of the counter
// therefore covers the check of the name.
Result<StoredJob> SnapshotCreator::put_intent(const std::string& name, meta::Job job,
                                              Claims& claims, Task& task) {
  const meta::VolumeKeys& keys = catalog_.keys();
  std::map<VolumeId, VolumeId> lineages;  // by volume
  for (const VolumeId volume : job.volumes()) {
    ETCFS_TRY(lineages[volume], catalog_.lineage(volume));
  }
  for (;;) {
    ETCFS_TRY(const auto counter, catalog_.get(keys.snapshot_counter()));
    ETCFS_TRY(const auto intent, d_.board.read(JobKind::kCreate, {}));
    if (intent && d_.board.is_own(intent->record) && intent->record.snapshot == job.snapshot)
      return *intent;
    for (const auto& [volume, lineage] : lineages) {
      ETCFS_TRY(const auto taken, catalog_.get(keys.snapshot_name(lineage, name)));
      if (!taken) continue;
      return Err(Reason::kExists,
                 job.group.empty()
                     ? "a snapshot named " + in_quotes(name) + " exists"
                     : subject_of(volume) + " already has a snapshot " + in_quotes(name));
    }
    if (intent) {
      ETCFS_CHECK(task.wait_for(snapshot_in_progress(intent->record)));
      rt::sleep_for(kPollInterval);
      continue;
    }
    ETCFS_CHECK(task.report("starting"));
    job.snapshot = meta::kFirstSnapshot;
    if (counter) {
      ETCFS_TRY(job.snapshot.v, meta::decode_number(counter->value));
    }
    claims.clear();
    claims.emplace_back(d_.board, JobKind::kCreate, job.snapshot);
    ETCFS_TRY(
        const auto stored,
        d_.writer.attempt({.compares = {unchanged(keys.intent(), {}),
                                        unchanged(keys.snapshot_counter(),
                                                  counter ? counter->mod_revision : Revision{})},
                           .success = {meta::PutOp{keys.intent(), meta::encode(job)},
                                       meta::PutOp{keys.snapshot_counter(),
                                                   meta::encode_number(job.snapshot.v - 1)}}}));
    if (stored) return StoredJob{JobKind::kCreate, {}, job, *stored, *stored};
  }
}

std::string SnapshotCreator::subject_of(VolumeId volume) const {
  const auto stored = catalog_.volume(volume);
  return "volume " + (stored ? in_quotes(stored->record.name) : std::to_string(volume.v));
}

Result<StoredJob> SnapshotCreator::reread(const StoredJob& intent) const {
  ETCFS_TRY(const auto now, d_.board.read(JobKind::kCreate, {}));
  if (!now || now->created != intent.created) return aborted();
  return *now;
}

Result<void> SnapshotCreator::await_freeze(const StoredJob& intent, Task& task) const {
  const Time deadline = rt::now() + kFreezeTimeout;
  return d_.board.await_acks(intent.created, [&](const NodeName& node) -> Result<void> {
    ETCFS_CHECK(task.wait_for("node " + in_quotes(node) + " to write back its data"));
    ETCFS_CHECK(reread(intent));
    if (rt::now() < deadline) return {};
    return Err(Reason::kTimeout, "node '" + node + "' did not write back its data in time");
  });
}

// A dead node writes in place only within its arenas, and only to the files that it has marked.
Result<void> SnapshotCreator::await_dead_writers(VolumeId volume, const StoredJob* intent,
                                                 Task& task) const {
  ETCFS_TRY(auto epochs, catalog_.epochs());
  const auto recently_ended = [this](const auto& item) {
    if (item.second.v > kMaxCheckedEpochs) return true;
    for (Epoch epoch{1}; epoch < item.second; ++epoch.v)
      if (rt::now() < d_.membership.writes_over_at(item.first, epoch, d_.in_place_grace))
        return true;
    return false;
  };
  if (std::ranges::none_of(epochs, recently_ended)) return {};
  ETCFS_TRY(const auto owners, d_.services.space.arena_owners());
  for (const auto& writer : owners) {
    if (writer.second >= epochs[writer.first]) continue;
    const auto may_write = [&] {
      return rt::now() <
             d_.membership.writes_over_at(writer.first, writer.second, d_.in_place_grace);
    };
    if (!may_write()) continue;
    ETCFS_TRY(const bool marked, has_marks(writer.first, writer.second, volume));
    while (marked && may_write()) {
      ETCFS_CHECK(task.wait_for(fencing_of(writer.first)));
      ETCFS_CHECK(d_.reader.may_wait());
      if (intent) ETCFS_CHECK(reread(*intent));
      rt::sleep_for(kPollInterval);
    }
  }
  return {};
}

Result<bool> SnapshotCreator::has_marks(const NodeName& node, Epoch epoch, VolumeId volume) const {
  ETCFS_TRY(const auto families, catalog_.families(volume));
  const meta::Keys& keys = catalog_.tree_keys();
  bool found = false;
  const Result<void> scanned =
      catalog_.scan(keys.all("lock"), {}, [&](const meta::KeyValue& stored) {
        const auto key = keys.parse_lock(stored.key);
        if (key && key->node == node && key->epoch == epoch &&
            (volume == VolumeId{} || volume::contains(families, key->family))) {
          const auto record = meta::decode_lock(stored.value);
          found = found || !record || !record->in_place.empty();
        }
        return Result<void>();
      });
  if (!scanned && scanned.error() != Reason::kCompacted) return scanned.failure();
  return found || !scanned;
}

Result<StoredJob> SnapshotCreator::fix_revision(StoredJob intent) const {
  while (!intent.record.reading) {
    meta::Job reading = intent.record;
    reading.reading = true;
    const std::string key = d_.board.key(intent);
    ETCFS_CHECK(d_.writer.attempt({.compares = {unchanged(key, intent.modified)},
                                   .success = {meta::PutOp{key, meta::encode(reading)}}}));
    ETCFS_TRY(intent, reread(intent));
  }
  return intent;
}

Result<void> SnapshotCreator::mark_ready(const StoredJob& intent,
                                         const std::vector<Made>& snapshots) const {
  const meta::VolumeKeys& keys = catalog_.keys();
  const meta::SnapshotInfo& last = snapshots.back().created.info;
  meta::Txn txn{.compares = {unchanged(keys.intent(), intent.modified)},
                .success = {meta::DeleteOp{keys.intent()},
                            meta::PutOp{keys.snapshot_counter(),
                                        meta::encode_number(last.id.v - last.record.numbers())}}};
  for (const auto& [created, arenas] : snapshots) {
    const meta::SnapshotInfo& info = created.info;
    meta::Job settle = d_.board.new_job();
    settle.since = intent.created;
    settle.arenas = arenas;
    txn.success.insert(txn.success.end(),
                       {meta::PutOp{keys.snapshot(info.id), meta::encode(info.record)},
                        meta::PutOp{keys.snapshot_name(info.record.volume, info.record.name),
                                    meta::encode_number(info.id.v)},
                        meta::PutOp{keys.job(JobKind::kSettle, info.id), meta::encode(settle)}});
    if (info.id != intent.record.snapshot)
      txn.success.emplace_back(meta::DeleteOp{keys.job(JobKind::kRelease, info.id)});
    if (info.temporary)
      txn.success.emplace_back(
          meta::PutOp{keys.job(JobKind::kTemporary, info.id), meta::encode(d_.board.new_job())});
  }
  for (;;) {
    ETCFS_TRY(const auto stored, d_.writer.attempt(txn));
    if (stored) return {};
    ETCFS_TRY(const auto now, d_.board.read(JobKind::kCreate, {}));
    if (now && now->created == intent.created) continue;
    ETCFS_TRY(const auto record, catalog_.get(keys.snapshot(last.id)));
    return record ? Result<void>() : aborted();
  }
}

}  // namespace etcfs::fs
