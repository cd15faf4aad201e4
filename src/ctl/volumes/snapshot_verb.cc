// etcfsctl snapshot and its sub-verbs (docs/volumes.md).
#include <fmt/format.h>

#include <algorithm>
#include <cerrno>
#include <functional>

#include "base/text.h"
#include "ctl/diff/diff_verb.h"
#include "ctl/volumes/inventory.h"
#include "ctl/volumes/operands.h"
#include "ctl/volumes/schedule_verb.h"

namespace etcfs::ctl {
namespace {

using Operation = meta::ControlOperation;

struct RemoveOptions {
  std::uint64_t id = 0;
  bool wait = false, dry_run = false;
};

// The snapshots that a path selects: those of a volume, or all if it is the mount point.
struct Selection {
  std::string mountpoint;
  bool whole_filesystem = false;
  std::vector<meta::SnapshotInfo> snapshots;
  VolumesById volumes;  // those of the snapshots

  std::string volume_path(const meta::SnapshotInfo& snapshot) const {
    const auto found = volumes.find(snapshot.record.volume);
    return found == volumes.end() ? std::string() : path_of(mountpoint, found->second);
  }
};

std::optional<Selection> select(const std::string& path, SnapshotFilter filter, std::ostream& err) {
  const auto directory = resolve_directory(path);
  if (!directory) {
    fail(err, directory.message());
    return std::nullopt;
  }
  Selection selection{directory->mountpoint, directory->ino == kRootIno};
  if (!selection.whole_filesystem) filter.volume = directory->ino.family();
  volume::Client client(selection.mountpoint);
  auto snapshots = list_snapshots(client, err, filter);
  if (!snapshots) return std::nullopt;
  selection.snapshots = std::move(*snapshots);
  std::set<VolumeId> ids{filter.volume};
  if (selection.whole_filesystem)
    for (const meta::SnapshotInfo& snapshot : selection.snapshots)
      ids.insert(snapshot.record.volume);
  auto volumes = live_volumes(client, err, std::move(ids));
  if (!volumes) return std::nullopt;
  selection.volumes = std::move(*volumes);
  if (selection.whole_filesystem || selection.volumes.contains(filter.volume)) return selection;
  fail(err, path + ": neither the root directory of a volume nor the mount point");
  return std::nullopt;
}

Json& describe(Json& json, const std::string& path, const meta::SnapshotInfo& snapshot) {
  add_fields(json, snapshot);
  return path.empty() ? json.null_field("path") : json.field("path", path);
}

// A directory may have been renamed meanwhile. The snapshot exists even if this request fails.
std::string current_path(volume::Client& client, const meta::SnapshotInfo& snapshot) {
  const auto now =
      client.call({.operation = Operation::kListVolumes, .volume = snapshot.record.volume});
  if (now.volumes.empty()) return {};
  return snapshot_path(path_of(client.mountpoint(), now.volumes[0]), snapshot);
}

void report_created(volume::Client& client, const std::vector<meta::SnapshotInfo>& snapshots,
                    bool as_json, std::ostream& out) {
  Json json;
  for (const meta::SnapshotInfo& snapshot : snapshots) {
    const std::string path = current_path(client, snapshot);
    if (!as_json)
      out << "created snapshot " << escape_controls(path.empty() ? snapshot.record.name : path)
          << '\n';
    else if (&snapshot == snapshots.data())
      describe(json.begin_object(), path, snapshot).begin_array("with");
    else
      describe(json.begin_object(), path, snapshot).end();
  }
  if (as_json) out << json.end().end().text();
}

int create(const std::vector<std::string>& others, const Common& common, std::ostream& out,
           std::ostream& err) {
  const auto found = resolve_volume(common.operands[0]);
  if (!found) return fail(err, found.message());
  meta::ControlRequest request{.operation = Operation::kCreateSnapshot, .volume = found->volume.id};
  if (!others.empty())
    request = {.operation = Operation::kCreateSnapshotGroup, .group = {found->volume.id}};
  for (const std::string& path : others) {
    const auto other = resolve_volume(path);
    if (!other) return fail(err, other.message());
    if (other->mountpoint != found->mountpoint)
      return fail(err, path + ": all volumes must be on the same mount");
    request.group.push_back(other->volume.id);
  }
  volume::Client client(found->mountpoint);
  const bool named = common.operands.size() > 1;
  meta::ControlReply reply;
  for (Progress progress(err);; rt::sleep_for(100ms)) {  // until the default name is a new one
    request.name = named ? common.operands[1] : name_from_clock();
    reply = call_with_progress(client, request, progress);
    if (named || reply.error != EEXIST) break;
  }
  if (reply.error != 0)
    return fail(err, "cannot create the snapshot: " + error_text(request, reply));
  report_created(client, reply.snapshots, common.json, out);
  return 0;
}

std::string state_text(const meta::SnapshotInfo& snapshot) {
  if (snapshot.record.removed) return snapshot.clones > 0 ? "kept for clones" : "being removed";
  if (!snapshot.record.holds.empty()) return "held";
  if (snapshot.record.scheduled_hour != 0) return "scheduled";
  return snapshot.temporary ? "temporary" : "ready";
}

std::string volume_text(const Selection& selection, const meta::SnapshotInfo& snapshot) {
  // A metadata restore recreates the origins of clones without a manifest and without a volume.
  if (snapshot.record.volume.v == 0)
    return snapshot.record.manifest_bytes == 0 ? "(unknown)" : "(whole filesystem)";
  const auto volume = selection.volumes.find(snapshot.record.volume);
  if (volume == selection.volumes.end()) return "(removed volume)";
  const std::string path = selection.volume_path(snapshot);
  return path.empty() ? volume->second.record.name : path;
}

std::string table(const Selection& selection) {
  Table table({"NAME", "ID", "CREATED", "DATA", "EXCLUSIVE", "CLONES", "STATE", "VOLUME"});
  for (const meta::SnapshotInfo& snapshot : selection.snapshots)
    table.row(
        {snapshot.record.name, std::to_string(snapshot.id.v), utc({.sec = snapshot.record.created}),
         size_text(snapshot.record.usage.blocks),
         human_bytes(snapshot.exclusive_blocks * kBlockBytes), std::to_string(snapshot.clones),
         state_text(snapshot),
         volume_text(selection, snapshot) +
             (snapshot.waiting_for.empty() ? "" : " (waiting for " + snapshot.waiting_for + ')')});
  return table.text();
}

int fail_absent(const Common& common, std::ostream& err) {
  return fail(err, common.operands[0] + " has no snapshot " + in_quotes(common.operands[1]));
}

int list(const Common& common, std::ostream& out, std::ostream& err) {
  const std::string name = common.operands.size() > 1 ? common.operands[1] : "";
  const auto selection = select(common.operands[0], {.name = name, .with_space = true}, err);
  if (!selection) return kFailed;
  if (!name.empty() && selection->snapshots.empty()) return fail_absent(common, err);
  if (!common.json) {
    out << table(*selection);
    return 0;
  }
  Json json;
  json.begin_object().begin_array("snapshots");
  for (const meta::SnapshotInfo& snapshot : selection->snapshots) {
    const std::string path = snapshot_path(selection->volume_path(snapshot), snapshot);
    describe(json.begin_object(), path, snapshot);
    json.field("exclusive_bytes", snapshot.exclusive_blocks * kBlockBytes).end();
  }
  out << json.end().end().text();
  return 0;
}

// All snapshots in `selection` are removed ones.
int fail_removed(const Selection& selection, std::ostream& err) {
  volume::Client client(selection.mountpoint);
  const auto volumes = list_volumes(client, err);
  if (!volumes) return kFailed;
  std::string clones;
  for (const meta::VolumeInfo& volume : *volumes) {
    const auto is_origin = [&](const auto& found) { return found.id == volume.record.origin; };
    if (volume.removing || std::ranges::none_of(selection.snapshots, is_origin)) continue;
    const std::string path = path_of(selection.mountpoint, volume);
    clones += (clones.empty() ? "" : ", ") + (path.empty() ? volume.record.name : path);
  }
  return fail(
      err, fmt::format(
               "snapshot {} is already removed; its space returns {}{}",
               in_quotes(selection.snapshots.front().record.name),
               clones.empty() ? "in the background" : "as these clones stop using it: ", clones));
}

// Leaves only the snapshot to remove in `selection`. Returns an exit status.
int narrow(Selection& selection, const Common& common, SnapshotId id, std::ostream& err) {
  auto& snapshots = selection.snapshots;
  if (snapshots.empty() && id.v != 0)
    return fail(err, fmt::format("{} has no snapshot with the ID {}", common.operands[0], id.v));
  if (snapshots.empty()) return fail_absent(common, err);
  const auto removed = [](const meta::SnapshotInfo& snapshot) { return snapshot.record.removed; };
  if (std::ranges::all_of(snapshots, removed)) return fail_removed(selection, err);
  std::erase_if(snapshots, removed);
  if (id.v != 0 || !selection.whole_filesystem) return 0;

  // A mistyped path must not select another volume's snapshot of the same name.
  const std::string name = in_quotes(common.operands[1]);
  std::erase_if(snapshots, [&](const meta::SnapshotInfo& snapshot) {
    return selection.volumes.contains(snapshot.record.volume);
  });
  if (snapshots.empty())
    return fail(err, "snapshot " + name + " belongs to a volume: pass the volume's path, or --id");
  if (snapshots.size() > 1) return fail(err, "several snapshots are named " + name + ": pass --id");
  return 0;
}

int report_dry_removal(const Selection& selection, const std::string& path, bool as_json,
                       std::ostream& out, std::ostream& err) {
  const meta::SnapshotInfo& snapshot = selection.snapshots.front();
  const std::string& name = snapshot.record.name;
  if (const auto free = meta::check_not_held(snapshot.record); !free)
    return fail(err, free.message());
  volume::Client client(selection.mountpoint);
  const auto sized = list_snapshots(client, err, {.snapshot = snapshot.id, .with_space = true});
  if (!sized) return kFailed;
  const std::uint64_t bytes = sized->empty() ? 0 : sized->front().exclusive_blocks * kBlockBytes;
  if (as_json) {
    Json json;
    json.begin_object().field("id", snapshot.id.v).field("name", name);
    json.field("clones", snapshot.clones).field("dry_run", true);
    out << json.field("exclusive_bytes", bytes).end().text();
  } else {
    out << fmt::format("would remove snapshot {}, which alone keeps {}\n",
                       escape_controls(path.empty() ? name : path), human_bytes(bytes));
  }
  return 0;
}

Result<void> accept_snapshot_path(std::vector<std::string>& operands) {
  split_snapshot_path(operands);
  return {};
}

int remove(const RemoveOptions& options, Common common, std::ostream& out, std::ostream& err) {
  const bool by_path = options.id == 0 && split_snapshot_path(common.operands);
  if ((common.operands.size() > 1) == (options.id != 0)) {
    fail(err, "pass either a snapshot's path, NAME or --id (see etcfsctl snapshot remove --help)");
    return kUsage;
  }
  SnapshotFilter filter{.snapshot = SnapshotId(options.id)};
  if (options.id > meta::kFirstSnapshot.v) filter.snapshot = kRootFamily;  // no snapshot either
  if (options.id == 0) filter = {.name = common.operands[1], .live_only = true};
  auto selection = select(common.operands[0], filter, err);
  if (selection && selection->snapshots.empty() && std::exchange(filter.live_only, false))
    selection = select(common.operands[0], filter, err);  // to say whether it is removed already
  if (!selection) return kFailed;
  if (by_path && selection->whole_filesystem)
    return fail(err, common.operands[0] + ": not the root directory of a volume");
  if (const int status = narrow(*selection, common, SnapshotId(options.id), err)) return status;
  const meta::SnapshotInfo& snapshot = selection->snapshots.front();
  const std::string path = snapshot_path(selection->volume_path(snapshot), snapshot);
  if (options.dry_run) return report_dry_removal(*selection, path, common.json, out, err);
  volume::Client client(selection->mountpoint);
  const auto reply =
      send(client, {.operation = Operation::kRemoveSnapshot, .snapshot = snapshot.id}, err);
  if (reply.error != 0) return kFailed;
  forget_path(path);
  if (options.wait && await_released(client, err, snapshot.id) != 0) return kFailed;
  if (common.json) {
    Json json;
    json.begin_object().field("id", snapshot.id.v).field("name", snapshot.record.name);
    out << json.field("clones", snapshot.clones).field("dry_run", false).end().text();
    return 0;
  }
  out << "removed snapshot " << escape_controls(path.empty() ? snapshot.record.name : path);
  if (snapshot.clones > 0)
    out << "; its clones keep the blocks that they use";
  else if (!options.wait)
    out << "; its space returns in the background";
  out << '\n';
  return 0;
}

Verb create_snapshot_verb() {
  const auto others = std::make_shared<std::vector<std::string>>();
  const auto add = [others](const std::string& path) {
    others->push_back(path);
    return Result<void>();
  };
  return {
      .name = "create",
      .help = "Create the snapshot VOLUME_PATH/.snapshots/NAME while all nodes keep writing",
      .options = {{"--with", "VOLUME_PATH",
                   "Give this volume a snapshot of the same name and moment; repeat it for more",
                   add, /*repeatable=*/true}},
      .positionals = {{"PATH", "The volume; or the path of the new snapshot"},
                      {"NAME", "Default: the time in UTC, such as 20261130T204716Z",
                       /*optional=*/true}},
      .normalize = accept_snapshot_path,
      .run_without_etcd = [others](const Common& common, std::ostream& out, std::ostream& err) {
        return create(*others, common, out, err);
      }};
}

Verb remove_snapshot_verb() {
  const auto options = std::make_shared<RemoveOptions>();
  return {
      .name = "remove",
      .help = "Delete a snapshot",
      .options = {count_option("--id", options->id, "The ID from the list, instead of NAME"),
                  dry_run_option(options->dry_run),
                  flag_option("-w,--wait", options->wait, "Wait until the space has returned")},
      .positionals = {{"PATH",
                       "The snapshot; with NAME or --id its volume, or the mount point for a "
                       "snapshot without a volume"},
                      {"NAME", "Name of the snapshot", /*optional=*/true}},
      .run_without_etcd = [options](const Common& common, std::ostream& out, std::ostream& err) {
        return remove(*options, common, out, err);
      }};
}

}  // namespace

Verb snapshot_verb() {
  Verb verb{.name = "snapshot", .help = "Manage the read-only snapshots of volumes"};
  verb.sub_verbs.push_back(create_snapshot_verb());
  verb.sub_verbs.push_back(
      {.name = "list",
       .help = "List snapshots with the space that they use",
       .positionals = {{"PATH", "A volume or a snapshot; or the mount point, for all snapshots"},
                       {"NAME", "Show only snapshots of this name", /*optional=*/true}},
       .normalize = accept_snapshot_path,
       .run_without_etcd = list});
  verb.sub_verbs.push_back(snapshot_diff_verb());
  verb.sub_verbs.push_back(remove_snapshot_verb());
  verb.sub_verbs.push_back(snapshot_schedule_verb());
  return verb;
}

}  // namespace etcfs::ctl
