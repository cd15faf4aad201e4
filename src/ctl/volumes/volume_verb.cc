// etcfsctl volume and its sub-verbs (docs/volumes.md).
#include <fmt/format.h>

#include <algorithm>
#include <iostream>
#include <tuple>

#include "base/text.h"
#include "ctl/dump/verbs.h"
#include "ctl/replication/staging_directory.h"
#include "ctl/replication/verbs.h"
#include "ctl/volumes/change_verbs.h"
#include "ctl/volumes/clone_origin.h"
#include "ctl/volumes/inventory.h"
#include "ctl/volumes/operands.h"
#include "ctl/volumes/report_verbs.h"
#include "meta/schema/overwrite.h"

namespace etcfs::ctl {
namespace {

using Operation = meta::ControlOperation;

struct Arguments {
  Limits limits;
  std::string parent;
  bool read_only = false, read_write = false;
  bool yes = false, force = false, wait = false, dry_run = false;
  bool if_unused = false, keep_settings = false;
};

// One run of a sub-verb. Each method returns the exit status.
class VolumeCommand {
 public:
  VolumeCommand(const Arguments& arguments, const Common& common, std::ostream& out,
                std::ostream& err)
      : arguments_(arguments), common_(common), operands_(common.operands), out_(out), err_(err) {}

  int create() {
    if (operands_.size() == 1) {
      if (const auto existing = resolve_directory(path()); existing && existing->ino == kRootIno) {
        fail(err_, "NAME is required (see etcfsctl volume create --help)");
        return kUsage;
      }
      const auto [directory, last] = split_name(path());
      operands_ = {directory, last};
    }
    const auto parent = resolve_directory(path());
    if (!parent) return fail(err_, parent.message());
    return change(parent->mountpoint, "created",
                  {.operation = Operation::kCreateVolume, .parent = parent->ino, .name = name()});
  }

  int clone() {
    std::string directory = arguments_.parent;
    if (name().find('/') != std::string::npos) {
      if (!directory.empty()) {
        fail(err_, "pass either the clone's path or --parent (see etcfsctl volume clone --help)");
        return kUsage;
      }
      std::tie(directory, operands_[1]) = split_name(name());
    }
    CloneOrigin origin(err_);
    meta::ControlRequest request{.operation = Operation::kCloneVolume, .name = name()};
    if (!origin.open(path(), directory, arguments_.keep_settings, request)) return kFailed;
    if (arguments_.limits.overwrite == meta::Overwrite::kRedirect) request.cluster_blocks = 0;
    const int status = change(origin.mountpoint(), "created", request);
    origin.close();
    return status;
  }

  int resize() {
    if (!has_limits()) {
      fail(err_, "--size, --inodes or --metadata is required (see etcfsctl volume resize --help)");
      return kUsage;
    }
    const auto found = find();
    if (!found) return kFailed;
    return change(found->mountpoint, "resized",
                  {.operation = Operation::kResizeVolume, .volume = found->volume.id});
  }

  int set() {
    const bool has_modes = arguments_.limits.overwrite || arguments_.limits.cluster_blocks != 0 ||
                           arguments_.read_only || arguments_.read_write;
    if (arguments_.limits.min_keep || arguments_.limits.receive_blocks) {
      if (!has_modes && !has_limits()) return set_copy();
      fail(err_,
           "pass --min-keep and --receive-limit without other settings (see etcfsctl volume set "
           "--help)");
      return kUsage;
    }
    if (!has_modes && !has_limits()) {
      fail(err_,
           "a limit, --cluster-size, --read-only, --read-write or --overwrite is required (see "
           "etcfsctl volume set --help)");
      return kUsage;
    }
    if (arguments_.read_only && arguments_.read_write) {
      fail(err_, "pass either --read-only or --read-write (see etcfsctl volume set --help)");
      return kUsage;
    }
    const auto found = find();
    if (!found) return kFailed;
    meta::ControlRequest request{.operation = Operation::kResizeVolume, .volume = found->volume.id};
    if (!has_modes) return change(found->mountpoint, "changed", request);
    volume::Client client(found->mountpoint);
    if (has_limits() && send(client, with_limits(request), err_).error != 0) return kFailed;
    request.operation = Operation::kSetVolume;
    return change(found->mountpoint, "changed", request);
  }

  int remove() {
    const auto found = find();
    if (!found) return kFailed;
    const meta::VolumeInfo& volume = found->volume;
    volume::Client client(found->mountpoint);
    auto snapshots = list_snapshots(client, err_, {.volume = volume.id, .live_only = true});
    if (!snapshots) return kFailed;
    if (const auto free = check_holds(volume, *snapshots); !free) return fail(err_, free.message());
    if (!snapshots->empty() && !arguments_.force)
      return fail(err_, fmt::format("volume {} has {}: remove them first, or pass --force",
                                    in_quotes(name()), snapshot_count(snapshots->size())));
    if (arguments_.dry_run) {
      note_untested_use(arguments_.if_unused, err_);
      return report_removal(path_of(found->mountpoint, volume), volume, *snapshots);
    }
    if (!arguments_.yes && !confirm_removal(snapshots->size()))
      return fail(err_, "nothing was done");

    const auto reply = send(client,
                            {.operation = Operation::kRemoveVolume,
                             .volume = volume.id,
                             .keep_snapshots = arguments_.force,
                             .remove_snapshots = arguments_.force,
                             .if_unused = arguments_.if_unused},
                            err_);
    if (reply.error != 0) return kFailed;
    if (!reply.volumes.empty())
      snapshots = reply.snapshots;
    else if (!remove_each(client, *snapshots))
      return kFailed;
    const std::string where =
        path_of(found->mountpoint, reply.volumes.empty() ? volume : reply.volumes[0]);
    forget_path(path() + '/' + name());
    replication::discard_staged(found->mountpoint, volume.record.lineage_of(volume.id));
    if (arguments_.wait && !await_space(client, volume, *snapshots)) return kFailed;
    return report_removal(where, volume, *snapshots);
  }

 private:
  const std::string& path() const { return operands_[0]; }
  const std::string& name() const { return operands_[1]; }
  std::optional<MountedVolume> find() { return find_volume_operand(operands_, err_); }

  // The daemon checks this too, but only after the question.
  Result<void> check_holds(const meta::VolumeInfo& volume,
                           const std::vector<meta::SnapshotInfo>& snapshots) const {
    ETCFS_CHECK(meta::check_not_held(volume.record));
    for (const meta::SnapshotInfo& it : snapshots) ETCFS_CHECK(meta::check_not_held(it.record));
    return {};
  }

  // A daemon of release 0.2 keeps the snapshots, and does not return the volume.
  bool remove_each(volume::Client& client, const std::vector<meta::SnapshotInfo>& snapshots) {
    return std::ranges::all_of(snapshots, [&](const meta::SnapshotInfo& snapshot) {
      const meta::ControlRequest request{.operation = Operation::kRemoveSnapshot,
                                         .snapshot = snapshot.id};
      const auto reply = client.call(request);
      if (reply.error == 0 || reply.error == ENOENT) return true;
      fail(err_, error_text(request, reply));
      return false;
    });
  }

  int set_copy() {
    const auto found = find();
    if (!found) return kFailed;
    meta::ControlRequest request{.operation = Operation::kSetCopy,
                                 .volume = found->volume.id,
                                 .max_blocks = arguments_.limits.receive_blocks};
    if (const auto count = arguments_.limits.min_keep)
      request.min_keep = static_cast<std::uint32_t>(std::min<std::uint64_t>(*count, UINT32_MAX));
    volume::Client client(found->mountpoint);
    const auto reply = send(client, request, err_);
    if (reply.error != 0) return kFailed;
    const meta::VolumeInfo& volume = reply.volumes.at(0);
    const std::string where = path_of(found->mountpoint, volume);
    warn_about_units(err_, arguments_.limits);
    if (Json json; common_.json)
      out_ << describe(json.begin_object(), where, volume).end().text();
    else
      out_ << fmt::format("the replica {} {}\n", escape_controls(where),
                          copy_settings_text(volume.record.copy));
    return 0;
  }

  bool has_limits() const {
    const Limits& limits = arguments_.limits;
    return limits.max_blocks || limits.max_inodes || limits.max_metadata;
  }

  meta::ControlRequest with_limits(meta::ControlRequest request) const {
    request.max_blocks = arguments_.limits.max_blocks;
    request.max_inodes = arguments_.limits.max_inodes;
    request.max_metadata = arguments_.limits.max_metadata;
    return request;
  }

  // Sends a request that takes limits and returns the volume.
  int change(const std::string& mountpoint, const char* action, meta::ControlRequest request) {
    request = with_limits(std::move(request));
    if (arguments_.limits.overwrite) request.overwrite = arguments_.limits.overwrite;
    if (arguments_.limits.cluster_blocks != 0)
      request.cluster_blocks = arguments_.limits.cluster_blocks;
    if (arguments_.read_only || arguments_.read_write) request.read_only = arguments_.read_only;
    volume::Client client(mountpoint);
    const auto reply = send(client, request, err_);
    if (reply.error != 0) return kFailed;
    const meta::VolumeInfo& volume = reply.volumes.at(0);
    const std::string where = path_of(mountpoint, volume);
    warn_about_limits(err_, arguments_.limits, volume);
    if (arguments_.read_only && !volume.record.read_only)
      return fail(
          err_,
          "the volume is writable: the daemon is of an older release, and has ignored --read-only");
    if (common_.json) {
      Json json;
      out_ << describe(json.begin_object(), where, volume).end().text();
    } else {
      const meta::Amount limit = volume.record.limit;
      std::string settings;
      if (request.max_metadata)
        settings = limit.metadata == 0
                       ? ", without a metadata limit"
                       : ", with a metadata limit of " +
                             human_bytes(static_cast<std::uint64_t>(limit.metadata));
      if (request.overwrite && volume.overwrite)
        settings += fmt::format(", with the overwrite mode {}", overwrite_name(*volume.overwrite));
      if (request.cluster_blocks != 0 || request.overwrite == meta::Overwrite::kInPlace)
        settings += cluster_bytes(volume) == 0
                        ? ", without clusters"
                        : ", with clusters of " + human_bytes(cluster_bytes(volume));
      if (request.read_only) settings += *request.read_only ? ", read-only" : ", writable";
      out_ << fmt::format("{} volume {} (size limit: {}, inode limit: {}){}\n", action,
                          escape_controls(where.empty() ? name() : where),
                          limit.blocks == 0 ? "none" : size_text(limit.blocks),
                          limit.inodes == 0 ? "none" : std::to_string(limit.inodes), settings);
    }
    return 0;
  }

  static std::string snapshot_count(std::size_t count) {
    return fmt::format("{} snapshot{}", count, count == 1 ? "" : "s");
  }

  bool confirm_removal(std::size_t snapshots) {
    (common_.json ? err_ : out_) << fmt::format(
                                        "This permanently deletes all files{} of volume {}.\n"
                                        "Type the name of the volume to continue: ",
                                        snapshots > 0 ? " and " + snapshot_count(snapshots) : "",
                                        in_quotes(name()))
                                 << std::flush;
    std::string answer;
    return std::getline(std::cin, answer) && answer == name();
  }

  // The removal of the last clone also releases an origin that was removed earlier.
  bool await_space(volume::Client& client, const meta::VolumeInfo& volume,
                   const std::vector<meta::SnapshotInfo>& snapshots) {
    const auto released = [&](SnapshotId id) { return await_released(client, err_, id) == 0; };
    const SnapshotId origin = volume.record.origin;
    return await_reclaimed(client, err_, volume.id) == 0 &&
           std::ranges::all_of(snapshots, released, &meta::SnapshotInfo::id) &&
           (origin.v == 0 || released(origin));
  }

  int report_removal(const std::string& where, const meta::VolumeInfo& volume,
                     const std::vector<meta::SnapshotInfo>& snapshots) {
    const bool dry_run = arguments_.dry_run;
    if (common_.json) {
      Json json;
      json.begin_object().field("id", volume.id.v).field("name", name());
      json.field("removed_snapshots", std::uint64_t{snapshots.size()}).begin_array("snapshots");
      for (const meta::SnapshotInfo& snapshot : snapshots) json.item(snapshot.record.name);
      out_ << json.end().field("dry_run", dry_run).end().text();
      return 0;
    }
    const char* const action = dry_run ? "would remove" : "removed";
    std::string ending = arguments_.wait ? "" : "; its space returns in the background";
    if (dry_run)
      ending = fmt::format(" (inodes: {}, size: {})", volume.usage.inodes,
                           size_text(volume.usage.blocks));
    out_ << fmt::format(
        "{} volume {}{}{}\n", action, escape_controls(where.empty() ? name() : where),
        snapshots.empty() ? "" : " and " + snapshot_count(snapshots.size()), ending);
    for (const meta::SnapshotInfo& snapshot : snapshots)
      out_ << action << " snapshot " << escape_controls(snapshot.record.name) << '\n';
    return 0;
  }

  const Arguments& arguments_;
  const Common& common_;
  std::vector<std::string> operands_;
  std::ostream& out_;
  std::ostream& err_;
};

// Completes `verb`, whose options write to `arguments`.
Verb with_method(Verb verb, std::shared_ptr<Arguments> arguments, int (VolumeCommand::*method)()) {
  verb.run_without_etcd = [arguments = std::move(arguments), method](
                              const Common& common, std::ostream& out, std::ostream& err) {
    return (VolumeCommand(*arguments, common, out, err).*method)();
  };
  return verb;
}

Verb create_verb() {
  const auto arguments = std::make_shared<Arguments>();
  std::vector<Option> options = limit_options(arguments->limits, "none");
  options.push_back(overwrite_option(arguments->limits));
  options.push_back(cluster_option(arguments->limits));
  return with_method(
      {.name = "create",
       .help = "Create an empty volume",
       .options = std::move(options),
       .positionals = {{"PATH", "The new volume; or, with NAME, a directory outside any volume"},
                       {"NAME", "Name of the new volume", /*optional=*/true}}},
      arguments, &VolumeCommand::create);
}

Verb resize_verb() {
  const auto arguments = std::make_shared<Arguments>();
  return with_method({.name = "resize",
                      .help = "Change or lift the limits of a volume",
                      .options = limit_options(arguments->limits, "unchanged", "unchanged"),
                      .positionals = existing_volume_operands()},
                     arguments, &VolumeCommand::resize);
}

Verb set_verb() {
  const auto arguments = std::make_shared<Arguments>();
  std::vector<Option> options = limit_options(arguments->limits, "unchanged", "unchanged");
  options.insert(
      options.end(),
      {flag_option("--read-only", arguments->read_only, "Refuse all changes of its files"),
       flag_option("--read-write", arguments->read_write, "Accept changes again"),
       overwrite_option(arguments->limits, "unchanged"),
       cluster_option(arguments->limits, "unchanged, or 256K with --overwrite in-place")});
  for (Option& option : copy_options(arguments->limits)) options.push_back(std::move(option));
  return with_method({.name = "set",
                      .help = "Change the limits and modes of a volume",
                      .options = std::move(options),
                      .positionals = existing_volume_operands()},
                     arguments, &VolumeCommand::set);
}

Verb remove_verb() {
  const auto arguments = std::make_shared<Arguments>();
  return with_method(
      {.name = "remove",
       .help = "Delete a volume with all its files",
       .options = {flag_option("--yes", arguments->yes, "Do not ask"),
                   flag_option("--force", arguments->force, "Also remove the volume's snapshots"),
                   if_unused_option(arguments->if_unused), dry_run_option(arguments->dry_run),
                   flag_option("-w,--wait", arguments->wait, "Wait until the space has returned")},
       .positionals = existing_volume_operands()},
      arguments, &VolumeCommand::remove);
}

Verb clone_verb() {
  const auto arguments = std::make_shared<Arguments>();
  std::vector<Option> options =
      limit_options(arguments->limits, "as in the snapshot", "as in the snapshot");
  options.push_back(overwrite_option(arguments->limits));
  options.push_back(cluster_option(arguments->limits));
  options.push_back(
      flag_option("--read-only", arguments->read_only, "Refuse all changes of its files"));
  options.push_back(flag_option("--keep-settings", arguments->keep_settings,
                                "Take the overwrite mode and cluster size of the origin's volume"));
  options.push_back(text_option("--parent", "DIRECTORY", arguments->parent,
                                "Create the clone here (default: beside the snapshot's volume)"));
  return with_method(
      {.name = "clone",
       .help = "Create a writable volume from a snapshot or a volume, without copying data",
       .options = std::move(options),
       .positionals = {{"PATH",
                        "The snapshot or the volume; or a volume, followed by its snapshot's name"},
                       {"NAME", "Name or path of the new volume"},
                       {"NEW", "That, if NAME is the snapshot's", /*optional=*/true}},
       .normalize = join_snapshot_operands(2)},
      arguments, &VolumeCommand::clone);
}

}  // namespace

Verb volume_verb() {
  Verb verb{.name = "volume", .help = "Manage volumes: directories with quotas and snapshots"};
  verb.sub_verbs.push_back(create_verb());
  verb.sub_verbs.push_back(resize_verb());
  verb.sub_verbs.push_back(set_verb());
  verb.sub_verbs.push_back(remove_verb());
  verb.sub_verbs.push_back(clone_verb());
  verb.sub_verbs.push_back(volume_rollback_verb());
  verb.sub_verbs.push_back(volume_rename_verb());
  verb.sub_verbs.push_back(volume_flatten_verb());
  verb.sub_verbs.push_back(volume_list_verb());
  verb.sub_verbs.push_back(volume_show_verb());
  verb.sub_verbs.push_back(volume_dump_verb());
  verb.sub_verbs.push_back(volume_restore_verb());
  for (const auto make : {volume_replicate_verb, volume_receive_verb, volume_replicas_verb,
                          volume_promote_verb, volume_repair_verb, volume_unreplicate_verb})
    verb.sub_verbs.push_back(make());
  return verb;
}

}  // namespace etcfs::ctl
