#include "ctl/volumes/change_verbs.h"

#include <fmt/format.h>

#include <cerrno>
#include <iostream>

#include "base/text.h"
#include "ctl/volumes/inventory.h"

namespace etcfs::ctl {
namespace {

struct ChangeArguments {
  std::optional<std::string> keep_as;
  bool discard = false, yes = false, wait = false, force = false, dry_run = false,
       if_unused = false;
};

// One run of a sub-verb. Each public method returns the exit status.
class ChangeCommand {
 public:
  ChangeCommand(const ChangeArguments& arguments, const Common& common, std::ostream& out,
                std::ostream& err)
      : arguments_(arguments), common_(common), operands_(common.operands), out_(out), err_(err) {}

  int roll_back() {
    if (arguments_.discard && arguments_.keep_as)
      return usage("pass either --keep-as or --discard (see etcfsctl volume rollback --help)");
    const auto target = find_snapshot();
    if (!target) return kFailed;
    volume::Client client(target->mountpoint);
    const VolumeId lineage = target->snapshot.record.volume;
    const auto volumes = live_volumes(client, err_, {lineage});
    if (!volumes) return kFailed;
    if (!volumes->contains(lineage)) return fail(err_, "the snapshot's volume has been removed");
    const meta::VolumeInfo& old = volumes->at(lineage);
    if (arguments_.dry_run) return report_dry_rollback(*target, old);
    if (arguments_.discard && !arguments_.yes && !confirm_discard(old))
      return fail(err_, "nothing was done");
    const meta::ControlReply reply = send_rollback(client, lineage, target->snapshot.id);
    if (reply.error != 0) return kFailed;
    const meta::VolumeInfo& volume = reply.volumes.at(0);
    const std::string where = path_of(target->mountpoint, volume);
    forget_path(where);
    warn_about_limits(err_, {}, volume);
    if (arguments_.wait && !await_previous(client, old)) return kFailed;
    report_rollback(where, target->snapshot, reply);
    return 0;
  }

  int rename() {
    const auto found = resolve_volume(operands_[0]);
    if (!found) return fail(err_, found.message());
    if (!found->volume.record.label.empty() && !arguments_.force)
      return fail(err_,
                  "Kubernetes has created this volume, and can use or delete it only at its first "
                  "path; --force renames it anyway");
    meta::ControlRequest request{.operation = meta::ControlOperation::kRenameVolume,
                                 .parent = found->volume.record.parent,
                                 .name = operands_[1],
                                 .volume = found->volume.record.lineage_of(found->volume.id)};
    if (request.name.find('/') != std::string::npos) {
      const auto [directory, name] = split_name(operands_[1]);
      const auto parent = resolve_directory(directory);
      if (!parent) return fail(err_, parent.message());
      if (parent->mountpoint != found->mountpoint)
        return fail(err_, "the new path must be on the same mount as the volume");
      std::tie(request.parent, request.name) = std::pair(parent->ino, name);
    }
    volume::Client client(found->mountpoint);
    const auto reply = send(client, request, err_);
    if (reply.error != 0) return kFailed;
    const meta::VolumeInfo& volume = reply.volumes.at(0);
    const std::string before = path_of(found->mountpoint, found->volume);
    const std::string where = path_of(found->mountpoint, volume);
    // The kernel then moves its entry, with the working directories and mounts below it.
    forget_path(where);
    return report(
        where, volume,
        fmt::format("renamed volume {} to {}", shown(before, found->volume), shown(where, volume)));
  }

  int flatten() {
    const auto found = resolve_volume(operands_[0]);
    if (!found) return fail(err_, found.message());
    volume::Client client(found->mountpoint);
    const auto reply = send(
        client, {.operation = meta::ControlOperation::kFlattenVolume, .volume = found->volume.id},
        err_);
    if (reply.error != 0) return kFailed;
    const SnapshotId origin = found->volume.record.origin;
    if (arguments_.wait && origin.v != 0 && await_released(client, err_, origin) != 0)
      return kFailed;
    const meta::VolumeInfo& volume = reply.volumes.at(0);
    const std::string where = path_of(found->mountpoint, volume);
    return report(where, volume,
                  origin.v == 0 ? "volume " + shown(where, volume) + " depends on no snapshot"
                                : "flattened volume " + shown(where, volume));
  }

 private:
  int usage(std::string_view message) {
    fail(err_, message);
    return kUsage;
  }

  static std::string shown(const std::string& path, const meta::VolumeInfo& volume) {
    return escape_controls(path.empty() ? volume.record.name : path);
  }

  std::optional<MountedSnapshot> find_snapshot() {
    if (operands_.size() == 1) {
      auto found = resolve_snapshot(operands_[0]);
      if (found) return std::move(*found);
      fail(err_, resolve_volume(operands_[0])
                     ? operands_[0] + ": a volume, not a snapshot; add the snapshot's name"
                     : found.message());
      return std::nullopt;
    }
    const auto volume = resolve_volume(operands_[0]);
    if (!volume) {
      fail(err_, volume.message());
      return std::nullopt;
    }
    volume::Client client(volume->mountpoint);
    const auto snapshots = list_snapshots(
        client, err_, {.volume = volume->volume.id, .name = operands_[1], .live_only = true});
    if (!snapshots) return std::nullopt;
    if (!snapshots->empty()) return MountedSnapshot{volume->mountpoint, snapshots->front()};
    fail(err_, operands_[0] + " has no snapshot " + in_quotes(operands_[1]));
    return std::nullopt;
  }

  bool confirm_discard(const meta::VolumeInfo& volume) {
    (common_.json ? err_ : out_) << "This permanently deletes all changes of volume "
                                 << in_quotes(volume.record.name) << " that no snapshot has.\n"
                                 << "Type the name of the volume to continue: " << std::flush;
    std::string answer;
    return std::getline(std::cin, answer) && answer == volume.record.name;
  }

  meta::ControlReply send_rollback(volume::Client& client, VolumeId lineage, SnapshotId snapshot) {
    meta::ControlRequest request{.operation = meta::ControlOperation::kRollbackVolume,
                                 .volume = lineage,
                                 .snapshot = snapshot};
    request.discard = arguments_.discard;
    request.if_unused = arguments_.if_unused;
    meta::ControlReply reply;
    for (Progress progress(err_);; rt::sleep_for(100ms)) {  // until the default name is a new one
      if (!request.discard)
        request.name = arguments_.keep_as.value_or("before-rollback-" + name_from_clock());
      reply = call_with_progress(client, request, progress);
      if (request.discard || arguments_.keep_as || reply.error != EEXIST) break;
    }
    if (reply.error != 0) {
      const bool full = reply.message.ends_with(reason_text(Reason::kNoSpace)) && !request.discard;
      fail(err_, error_text(request, reply) + (full ? "; free some space, or pass --discard" : ""));
    }
    return reply;
  }

  bool await_previous(volume::Client& client, const meta::VolumeInfo& old) {
    return await_reclaimed(client, err_, old.id) == 0 &&
           (old.record.origin.v == 0 || await_released(client, err_, old.record.origin) == 0);
  }

  int report_dry_rollback(const MountedSnapshot& target, const meta::VolumeInfo& volume) {
    const meta::Volume& record = volume.record;
    if (record.replica.copy_of != 0)
      return fail(err_, "the volume is the replica of another; promote it first");
    if (const auto free = meta::check_not_held(record); !free && arguments_.discard)
      return fail(err_, free.message());
    const std::string where = path_of(target.mountpoint, volume);
    note_untested_use(arguments_.if_unused, err_);
    if (Json json; common_.json)
      out_ << describe(json.begin_object(), where, volume).field("dry_run", true).end().text();
    else
      out_ << fmt::format("would roll volume {} back to snapshot {} of {}, and {}\n",
                          shown(where, volume), in_quotes(target.snapshot.record.name),
                          utc({.sec = target.snapshot.record.created}),
                          arguments_.discard ? "delete all changes that no snapshot has"
                                             : "keep the present state as a snapshot");
    return 0;
  }

  void report_rollback(const std::string& where, const meta::SnapshotInfo& target,
                       const meta::ControlReply& reply) {
    const meta::VolumeInfo& volume = reply.volumes.at(0);
    if (common_.json) {
      Json json;
      describe(json.begin_object(), where, volume);
      reply.snapshots.empty() ? json.null_field("kept_as")
                              : json.field("kept_as", reply.snapshots[0].record.name);
      out_ << json.field("dry_run", false).end().text();
      return;
    }
    out_ << fmt::format("rolled volume {} back to snapshot {}; {}\n", shown(where, volume),
                        in_quotes(target.record.name),
                        reply.snapshots.empty() ? "the previous state is discarded"
                                                : "the previous state is the snapshot " +
                                                      in_quotes(reply.snapshots[0].record.name));
  }

  int report(const std::string& where, const meta::VolumeInfo& volume, const std::string& text) {
    if (Json json; common_.json)
      out_ << describe(json.begin_object(), where, volume).end().text();
    else
      out_ << text << '\n';
    return 0;
  }

  const ChangeArguments& arguments_;
  const Common& common_;
  const std::vector<std::string>& operands_;
  std::ostream& out_;
  std::ostream& err_;
};

// Completes `verb`, whose options write to `arguments`.
Verb with_change(Verb verb, std::shared_ptr<ChangeArguments> arguments,
                 int (ChangeCommand::*method)()) {
  verb.run_without_etcd = [arguments = std::move(arguments), method](
                              const Common& common, std::ostream& out, std::ostream& err) {
    return (ChangeCommand(*arguments, common, out, err).*method)();
  };
  return verb;
}

}  // namespace

Verb volume_rollback_verb() {
  const auto arguments = std::make_shared<ChangeArguments>();
  const auto keep_as = [arguments](const std::string& name) {
    arguments->keep_as = name;
    return Result<void>();
  };
  return with_change(
      {.name = "rollback",
       .help = "Return a volume to one of its snapshots, on all nodes at once",
       .options = {{"--keep-as", "NAME",
                    "Snapshot that keeps the previous state (default: before-rollback-TIME)",
                    keep_as},
                   flag_option("--discard", arguments->discard, "Do not keep the previous state"),
                   flag_option("--yes", arguments->yes, "Do not ask before --discard"),
                   if_unused_option(arguments->if_unused),
                   dry_run_option(arguments->dry_run),
                   flag_option("-w,--wait", arguments->wait,
                               "Wait until the previous state's records are deleted")},
       .positionals = {{"PATH", "The snapshot; or, with NAME, its volume"},
                       {"NAME", "Name of the snapshot", /*optional=*/true}}},
      arguments, &ChangeCommand::roll_back);
}

Verb volume_rename_verb() {
  const auto arguments = std::make_shared<ChangeArguments>();
  return with_change(
      {.name = "rename",
       .help = "Give a volume another name or parent while it is in use",
       .options = {flag_option("--force", arguments->force,
                               "Also rename the volume of a Kubernetes claim")},
       .positionals = {{"VOLUME_PATH", "The volume"}, {"NAME", "Its new name, or its new path"}}},
      arguments, &ChangeCommand::rename);
}

Verb volume_flatten_verb() {
  const auto arguments = std::make_shared<ChangeArguments>();
  return with_change(
      {.name = "flatten",
       .help = "Copy the data that a clone borrows, so that it no longer keeps its origin",
       .options = {flag_option("-w,--wait", arguments->wait,
                               "Wait until the space of a removed origin has returned")},
       .positionals = {{"VOLUME_PATH", "A clone, or a volume that has been rolled back"}}},
      arguments, &ChangeCommand::flatten);
}

}  // namespace etcfs::ctl
