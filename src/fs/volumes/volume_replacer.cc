#include "fs/volumes/volume_replacer.h"

#include "base/log.h"
#include "base/text.h"
#include "fs/lifecycle/task_set.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kKeptProgressInterval = 50ms;

}  // namespace

// Takes the snapshot of the old volume while the new one is loaded. It is temporary until the step
// that replaces the volume.
class VolumeReplacer::PreviousState {
 public:
  explicit PreviousState(const Deps& deps) : d_(deps), fiber_(deps.lifecycle) {}
  ~PreviousState() { state_->task.cancel(); }
  PreviousState(const PreviousState&) = delete;

  void begin(const VolumeEditor::Lock& old, const std::string& name) {
    const meta::ControlRequest request{.operation = meta::ControlOperation::kCreateSnapshot,
                                       .name = name,
                                       .volume = old.id,
                                       .temporary = true};
    fiber_.start([&d = d_, state = state_, request, locked_at = old.announced] {
      // A change that a node accepted later would be in neither state.
      const Result<void> closed = d.editor.await_nodes(locked_at, state->task);
      state->result.emplace(closed ? d.creator.create(request, state->task) : closed.failure());
    });
  }

  Result<meta::SnapshotInfo> await(Task& task) {
    while (!fiber_.wait_for(kKeptProgressInterval)) {
      const Task::Progress& progress = state_->task.progress();
      ETCFS_CHECK(task.report(progress.phase, progress.done, progress.total));
    }
    const Result<SnapshotCreator::Created>& created = *state_->result;
    if (created) return created->info;
    if (created.error() == Reason::kFenced || created.error() == Reason::kShutdown)
      return created.error();
    return Err(created.error(), "cannot keep the previous state: " + created.message());
  }

 private:
  struct State {
    Task task;
    std::optional<Result<SnapshotCreator::Created>> result;
  };

  const Deps& d_;
  TaskSet fiber_;
  const std::shared_ptr<State> state_ = std::make_shared<State>();
};

Result<void> VolumeReplacer::roll_back(const meta::ControlRequest& request, Task& task,
                                       meta::ControlReply& reply) const {
  const auto adjust = [&](VolumeId id, meta::Volume& record) -> Result<void> {
    if (record.replica.copy_of != 0)
      return invalid("the volume is the replica of another; promote it first");
    const auto snapshot = d_.catalog.snapshot(request.snapshot);
    if (snapshot ? snapshot->record.removed : snapshot.error() == Reason::kNotFound)
      return Err(Reason::kNotFound, "the snapshot does not exist");
    if (!snapshot) return snapshot.error();
    if (snapshot->record.volume == record.lineage_of(id)) return {};
    return invalid("the snapshot is of another volume");
  };
  meta::ControlRequest tree = request;
  tree.operation = meta::ControlOperation::kCloneVolume;
  return replace(tree, adjust, task, reply);
}

Result<void> VolumeReplacer::check(const meta::ControlRequest& request, VolumeId id,
                                   const meta::Volume& record) const {
  if (record.replica.copy_of != 0 && request.discard) return {};  // its files are in snapshots
  if (request.discard) return meta::check_not_held(record);
  ETCFS_TRY(const auto taken,
            d_.catalog.get(keys_.snapshot_name(record.lineage_of(id), request.name)));
  if (!taken) return {};
  return Err(Reason::kExists, "a snapshot named " + in_quotes(request.name) + " exists");
}

Result<void> VolumeReplacer::replace(const meta::ControlRequest& request, const Adjust& adjust,
                                     Task& task, meta::ControlReply& reply) const {
  // A request that is refused here has not disturbed the volume's users.
  const auto admit = [&](VolumeId id, meta::Volume record, meta::Txn&) -> Result<void> {
    ETCFS_CHECK(check(request, id, record));
    return adjust(id, record);
  };
  using Nodes = VolumeEditor::Nodes;
  ETCFS_TRY(const VolumeEditor::Lock old,
            d_.editor.lock(request.volume, task, admit,
                           request.discard ? Nodes::kUnchanged : Nodes::kRefuseChanges,
                           request.if_unused));
  const JobBoard::Claim claim(d_.board, JobKind::kReclaim, old.id);
  if (const Result<void> replaced = replace_locked(request, adjust, old, task, reply); !replaced) {
    (void)d_.editor.unlock(old, task);
    return replaced;
  }
  ETCFS_LOG_INFO("volume replaced", log::field("name", in_quotes(old.record.name)),
                 log::field("volume", reply.volumes.back().id.v), log::field("previous", old.id.v),
                 log::field("snapshot", request.snapshot.v));
  ETCFS_TRY(const auto job, d_.board.read(JobKind::kReclaim, old.id));
  return job ? d_.editor.await_nodes(job->modified, task) : Result<void>();
}

Result<void> VolumeReplacer::replace_locked(const meta::ControlRequest& request,
                                            const Adjust& adjust, const VolumeEditor::Lock& old,
                                            Task& task, meta::ControlReply& reply) const {
  VolumeLoader::Replacement replacement{old.record};
  replacement.record.lineage = old.record.lineage_of(old.id);
  replacement.record.read_only = request.read_only.value_or(old.record.read_only);
  ETCFS_CHECK(adjust(old.id, replacement.record));
  PreviousState previous(d_);
  if (!request.discard) previous.begin(old, request.name);
  std::optional<meta::SnapshotInfo> kept;
  replacement.place = [&](VolumeId id, const VolumeEntries::Extend& publish) -> Result<void> {
    if (!request.discard) {
      ETCFS_TRY(kept, previous.await(task));
      kept->temporary = false;
    }
    ETCFS_CHECK(task.report("finishing"));
    const auto extend = [&](Attempt& a, Transaction& txn) -> Result<void> {
      ETCFS_CHECK(publish(a, txn));
      retire(old, id, txn.step());
      if (kept) txn.step().erase(keys_.job(JobKind::kTemporary, kept->id));
      return {};
    };
    return d_.entries.replace(old.id, id, old.record, extend);
  };
  ETCFS_TRY(meta::VolumeInfo info, d_.loader.load(request, task, &replacement));
  reply.volumes.push_back(std::move(info));
  if (kept) reply.snapshots.push_back(std::move(*kept));
  return {};
}

void VolumeReplacer::retire(const VolumeEditor::Lock& old, VolumeId successor,
                            meta::Step& step) const {
  meta::Volume record = old.record;
  meta::Job job = d_.board.new_job();
  record.replaced = job.replaced = true;
  step.put(keys_.volume(old.id), meta::encode(record));
  step.put(keys_.job(JobKind::kReclaim, old.id), meta::encode(job));
  step.put(keys_.lineage(record.lineage_of(old.id)), meta::encode_number(successor.v));
  d_.editor.release(old, step);
}

}  // namespace etcfs::fs
