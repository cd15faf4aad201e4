// VolumeBed's rollback, rename and flatten, and how its other operations follow them.
#include <fmt/format.h>

#include <algorithm>

#include "fs/filesystem.h"
#include "sim/scenarios/cluster.h"
#include "sim/volumes/bed.h"
#include "sim/volumes/file_ops.h"

namespace etcfs::sim {

// A rename only leads to a later name, so this order cannot miss the volume.
Result<Ino> VolumeBed::find_root(fs::Filesystem& fs, const TestVolume& volume) {
  const std::vector<std::string>& names = volume.new_names;
  std::size_t next = names.size();
  while (next > 0 && names[next - 1] != volume.name) next--;
  for (std::string name = volume.name;; name = names[next++]) {
    Result<Ino> root = resolve(fs, kRootIno, name);
    if (root || root.error() != Reason::kNotFound || next == names.size()) return root;
  }
}

VolumeState& VolumeBed::state_of(TestVolume& volume, VolumeId id, Tick begun) {
  if (volume.states.size() == 1) return volume.states[0];
  const auto known = std::ranges::find(volume.states, id, &VolumeState::id);
  VolumeState& state = known == volume.states.end() ? volume.states.back() : *known;
  if (state.id == VolumeId{}) state.id = id;
  if (state.id != id || state.ended < begun)
    cluster_.fail(fmt::format("{} leads to volume {:x}, which is not current", volume.name, id.v));
  return state;
}

int VolumeBed::blame_rollback(int error, const TestVolume& volume, Tick begun) {
  return error == ESTALE && volume.last_rollback > begun ? kRolledBack : error;
}

// Nothing if the volume has been removed.
std::optional<meta::VolumeInfo> VolumeBed::stored(const TestVolume& volume) const {
  for (const meta::KeyValue& it : monitor_.list(cluster_.keys().all("volume"))) {
    const VolumeId id = meta::VolumeKeys(cluster_.keys()).parse(it.key)->volume;
    const meta::Volume record = *meta::decode_volume(it.value);
    if (!record.replaced && record.lineage_of(id) == volume.id) return meta::VolumeInfo{id, record};
  }
  if (!volume.doomed) cluster_.fail(volume.name + " has no record");
  return std::nullopt;
}

// The step of an interrupted request may still arrive while the record is locked.
std::optional<meta::VolumeInfo> VolumeBed::await_outcome(const TestVolume& volume, int error) {
  if (const auto now = stored(volume); now && error == kInterrupted) {
    const std::string lock = meta::VolumeKeys(cluster_.keys()).job(meta::JobKind::kChange, now->id);
    await("the lock of " + volume.name, [&] { return monitor_.list(lock).empty(); });
  }
  return stored(volume);
}

void VolumeBed::check_outcome(const std::string& what, int error, bool happened) {
  if (error != kInterrupted && happened != (error == 0))
    cluster_.fail(
        fmt::format("{} returns {}, but has {} effect", what, error, happened ? "taken" : "no"));
}

// The snapshot must have every change of the old state that has returned, however late.
void VolumeBed::adopt_kept(TestSnapshot& kept, bool happened) {
  kept.doomed = kept.doomed || !happened;
  if (!happened) return;
  for (const meta::KeyValue& it : monitor_.list(cluster_.keys().all("snapshot")))
    if (meta::decode_snapshot(it.value)->name == kept.name)
      kept.id = meta::VolumeKeys(cluster_.keys()).parse(it.key)->snapshot;
  if (kept.id == SnapshotId{} && !kept.doomed) cluster_.fail(kept.name + " has not been kept");
  kept.begun = kNever - 1;
  kept.done = ++clock_;
}

int VolumeBed::roll_back(Host& host, TestSnapshot& target, bool keep, bool if_unused) {
  TestVolume& volume = *target.volume;
  ETCFS_ASSERT(target.contents && !volume.doomed && !volume.changing);
  volume.changing = true;
  volume.last_rollback = kNever;
  VolumeState& old = *std::ranges::find(volume.states, kNever, &VolumeState::ended);
  VolumeState& next = volume.states.emplace_back(VolumeState{.begun = ++clock_});
  for (std::size_t file = 0; file < kFileNames.size(); file++)
    next.files[file] = FileHistory((*target.contents)[file]);
  TestSnapshot* const kept = keep ? &new_snapshot(volume) : nullptr;
  if (keep) kept->state = &old;
  meta::ControlRequest request{.operation = meta::ControlOperation::kRollbackVolume,
                               .name = keep ? kept->name : "",
                               .volume = volume.id,
                               .snapshot = target.id,
                               .discard = !keep,
                               .if_unused = if_unused};
  meta::ControlReply reply;
  const std::string what = fmt::format("roll {} back to {}", volume.name, target.name);
  const int error = control(host, what, request, reply);
  const std::optional<meta::VolumeInfo> now = await_outcome(volume, error);
  const bool happened = now && &state_of(volume, now->id, clock_) == &next;
  if (now) {
    check_outcome(what, error, happened);
    (happened ? old : next).ended = ++clock_;
  }
  if (keep) adopt_kept(*kept, happened);
  volume.last_rollback = ++clock_;
  volume.changing = false;
  return error;
}

int VolumeBed::create_group(Host& host, const std::vector<TestSnapshot*>& group) {
  meta::ControlRequest request{.operation = meta::ControlOperation::kCreateSnapshotGroup,
                               .name = group.at(0)->name};
  for (TestSnapshot* snapshot : group) {
    snapshot->name = request.name;
    snapshot->begun = ++clock_;
    request.group.push_back(snapshot->volume->id);
  }
  meta::ControlReply reply;
  const int error = control(host, "create the group " + request.name, request, reply);
  for (std::size_t n = 0; n < group.size(); n++) {
    group[n]->doomed = error != 0;
    if (error != 0) continue;
    group[n]->id = reply.snapshots.at(n).id;
    group[n]->done = ++clock_;
  }
  return error;
}

int VolumeBed::rename(Host& host, TestVolume& volume, bool into_directory) {
  ETCFS_ASSERT(!volume.changing);
  volume.changing = true;
  meta::ControlRequest request{.operation = meta::ControlOperation::kRenameVolume,
                               .parent = kRootIno,
                               .name = fmt::format("r{}", operations_),
                               .volume = volume.id};
  std::string unused = volume.new_names.emplace_back((into_directory ? "d/" : "") + request.name);
  const Body make_parent = [&](fs::Filesystem& fs) -> Result<void> {
    if (const auto made = fs.mkdir({}, kRootIno, "d", 0755);
        !made && made.error() != Reason::kExists)
      return made.error();
    ETCFS_TRY(request.parent, resolve(fs, kRootIno, "d"));
    return {};
  };
  meta::ControlReply reply;
  const std::string what = fmt::format("rename {} to {}", volume.name, unused);
  const int error = control(host, what, request, reply, into_directory ? make_parent : Body());
  if (const auto now = await_outcome(volume, error)) {
    const bool happened = now->record.name == request.name;
    check_outcome(what, error, happened);
    if (happened) std::swap(volume.name, unused);
  }
  volume.changing = false;
  const Body look = [&](fs::Filesystem& fs) -> Result<void> {
    ETCFS_CHECK(resolve(fs, kRootIno, unused));
    return {};
  };
  const int found = run(hosts_[operations_ % hosts()], "look for " + unused, look);
  if (found != ENOENT && found != kInterrupted)
    cluster_.fail(fmt::format("after {}, the lookup of {} returns {}", what, unused, found));
  return error;
}

int VolumeBed::flatten(Host& host, TestVolume& volume) {
  meta::ControlRequest request{.operation = meta::ControlOperation::kFlattenVolume,
                               .volume = volume.id};
  meta::ControlReply reply;
  const Tick begun = ++clock_;
  const int error = control(host, "flatten " + volume.name, request, reply);
  if (error != 0) return error == EBUSY && volume.last_rollback > begun ? kRolledBack : error;
  const VolumeId id = state_of(volume, reply.volumes.at(0).id, begun).id;
  if (const auto now = stored(volume); now && now->id == id && now->record.origin != SnapshotId{})
    cluster_.fail(volume.name + " has an origin after a flatten");
  cluster_.check_image();  // finds a borrowed extent without an origin
  return 0;
}

void VolumeBed::check_clones_alone() {
  if (monitor_.list(cluster_.keys().all("clone")).empty()) return;
  await("only borrowed blocks to be pinned", [this] {
    rt::sleep_for(100ms);
    return monitor_.list(cluster_.keys().all("job")).empty() &&
           monitor_.pinned_blocks().inside(block::BlockSet::kAll) ==
               monitor_.borrowed_blocks().inside(block::BlockSet::kAll);
  });
  for (TestVolume& volume : volumes_)
    if (!volume.doomed) cluster_.require(verify(host(0), volume), "reading " + volume.name);
}

}  // namespace etcfs::sim
