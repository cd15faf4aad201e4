#include "ctl/volumes/common.h"

#include <sys/stat.h>
#include <unistd.h>

#include <cerrno>
#include <filesystem>
#include <system_error>

#include "base/text.h"
#include "ctl/session.h"
#include "input/mounts.h"
#include "input/values.h"
#include "meta/schema/overwrite.h"
#include "volume/control_ioctl.h"

namespace etcfs::ctl {
namespace {

using Operation = meta::ControlOperation;

std::uint64_t non_negative(std::int64_t value) {
  return static_cast<std::uint64_t>(std::max<std::int64_t>(value, 0));
}

void add_usage(Json& json, meta::Amount usage, meta::Amount limit) {
  const auto add_limit = [&json](std::string_view key, std::uint64_t value) {
    value == 0 ? json.null_field(key) : json.field(key, value);
  };
  json.field("used_bytes", non_negative(usage.blocks) * kBlockBytes);
  add_limit("limit_bytes", non_negative(limit.blocks) * kBlockBytes);
  json.field("used_inodes", non_negative(usage.inodes));
  add_limit("limit_inodes", non_negative(limit.inodes));
}

void add_wait(Json& json, const std::string& what) {
  what.empty() ? json.null_field("waiting_for") : json.field("waiting_for", what);
}

void add_holds(Json& json, const meta::Holds& holds) {
  json.begin_array("holds");
  for (const std::string& tag : holds) json.item(tag);
  json.end();
}

// Stores the value in units of `unit`, rounded up. A sign is refused, because other programs take
// +1G as an increment.
auto limit_setter(std::optional<std::uint64_t>& limit,
                  std::optional<std::uint64_t> (*parse)(std::string_view), std::uint64_t unit,
                  const char* expected) {
  return [&limit, parse, unit, expected](const std::string& text) -> Result<void> {
    const std::string word = lower_case(trimmed(text));
    const auto value = word == "none" || word == "unlimited" ? 0 : parse(word);
    if (!value || word.starts_with('+') || word.starts_with('-'))
      return invalid(in_quotes(text) + " is not " + expected + ", or 'none'");
    if (*value / unit >= static_cast<std::uint64_t>(meta::kMaxLimit))
      return invalid(in_quotes(text) + " is too large");
    if (*value == 0 && word.find_first_of("123456789") != word.npos)  // 0 would lift the limit
      return invalid(in_quotes(text) + " is less than one byte; give a unit, as in 0.5G");
    limit = (*value + unit - 1) / unit;
    return {};
  };
}

// What to do if the request may or may not be done.
const char* next_step(const meta::ControlRequest& request) {
  const Operation operation = request.operation;
  if (request.temporary || operation == Operation::kKeepSnapshot ||
      operation == Operation::kListVolumes || operation == Operation::kListSnapshots)
    return "run the command again";
  if (operation == Operation::kCreateSnapshot || operation == Operation::kCreateSnapshotGroup ||
      operation == Operation::kRemoveSnapshot)
    return "check with etcfsctl snapshot list";
  if (operation == Operation::kPlaceHold || operation == Operation::kReleaseHold)
    return "check with etcfsctl hold list";
  if (operation == Operation::kSetSchedule) return "run the command again";
  return "check with etcfsctl volume list";
}

Option size_option(const char* name, const std::string& help, Limits& limits,
                   std::optional<std::uint64_t>& blocks) {
  return {name, "SIZE", help, [name, &limits, &blocks](const std::string& text) {
            const std::uint64_t bytes = input::parse_count(text).value_or(0);
            limits.lacks_unit = bytes > 0 && bytes < kMiB && bytes % kBlockBytes != 0 ? name : "";
            return limit_setter(blocks, input::parse_size, kBlockBytes,
                                "an absolute size such as 10G")(text);
          }};
}

}  // namespace

int fail(std::ostream& err, std::string_view message) {
  err << "etcfsctl: " << escape_controls(message) << '\n';
  return kFailed;
}

Result<MountedDirectory> resolve_directory(const std::string& path) {
  if (path.empty()) return invalid("a path is empty");
  const Waiting waiting(reply_from_mount(path));
  struct stat status {};
  if (::stat(path.c_str(), &status) != 0) return system_failure(path);
  ETCFS_TRY(const auto holder, input::mount_of_path(path));
  if (!S_ISDIR(status.st_mode)) return invalid(path + ": not a directory");
  ETCFS_TRY(const auto mounts, input::mount_table());
  for (const input::Mount& mount : mounts) {
    struct stat root {};  // another mount may cover the mount point
    if (mount.device == holder.device && ::stat(mount.mountpoint.c_str(), &root) == 0 &&
        root.st_dev == status.st_dev && Ino(root.st_ino) == kRootIno)
      return MountedDirectory{mount.mountpoint, Ino(status.st_ino)};
  }
  return invalid(path + ": this command needs a mount of the filesystem's root directory");
}

Result<MountedVolume> resolve_volume(const std::string& path) {
  ETCFS_TRY(const auto directory, resolve_directory(path));
  const VolumeId id = directory.ino.family();
  const Waiting waiting(reply_from_mount(path));
  const auto reply = volume::Client(directory.mountpoint)
                         .call({.operation = Operation::kListVolumes, .volume = id});
  if (reply.error != 0 && reply.error != ENOENT) return invalid(reply.message);
  for (const meta::VolumeInfo& volume : reply.volumes)
    if (volume.id == id && !volume.removing) return MountedVolume{directory.mountpoint, volume};
  return invalid(path + ": not the root directory of a volume; see 'etcfsctl volume list'");
}

Result<MountedSnapshot> resolve_snapshot(const std::string& path) {
  ETCFS_TRY(const auto directory, resolve_directory(path));
  const SnapshotId id = directory.ino.family();
  const Waiting waiting(reply_from_mount(path));
  const auto reply = volume::Client(directory.mountpoint)
                         .call({.operation = Operation::kListSnapshots, .snapshot = id});
  if (reply.error != 0 && reply.error != ENOENT) return invalid(reply.message);
  for (const meta::SnapshotInfo& snapshot : reply.snapshots)
    if (snapshot.id == id && !snapshot.record.removed)
      return MountedSnapshot{directory.mountpoint, snapshot};
  if (path.find(meta::kBackupsName) != std::string::npos)
    return invalid(
        path + ": not a snapshot; volume dump and volume restore copy a volume out of a backup");
  return invalid(path + ": not a snapshot; its path is VOLUME_PATH/.snapshots/NAME");
}

std::pair<std::string, std::string> split_name(const std::string& path) {
  std::error_code ignored;
  std::filesystem::path full = std::filesystem::absolute(path, ignored);
  if (!full.has_filename()) full = full.parent_path();
  if (full.filename() == "." || full.filename() == "..")
    full = std::filesystem::canonical(full, ignored);
  return {full.parent_path(), full.filename()};
}

Progress::Progress(std::ostream& err) : bar_(err), visible_(::isatty(STDERR_FILENO) == 1) {}

void Progress::show(std::string_view phase, std::uint64_t done, std::uint64_t total) {
  const bool waits = phase.starts_with(volume::kWaitingFor);
  waiting_.describe(waits ? phase.substr(volume::kWaitingFor.size()) : "");
  if (!waits && (phase != working_phase_ || done != done_)) {
    working_phase_ = phase;
    done_ = done;
    waiting_.note_progress();
  }
  if (visible_ && !waits) bar_.show(phase, done, total);
}

// ENOSPC also stands for a full etcd, which has its own message.
bool is_device_full(const meta::ControlReply& reply) {
  return reply.message == reason_text(Reason::kNoSpace);
}

std::string error_text(const meta::ControlRequest& request, const meta::ControlReply& reply) {
  if (reply.error == ECONNRESET) return reply.message + "; " + next_step(request);
  if (request.operation == Operation::kCreateSnapshot && is_device_full(reply))
    return fmt::format(
        "the shared device has no room for the snapshot{}; older snapshots and backups may use "
        "space (see etcfsctl snapshot list)",
        request.temporary ? " that this command needs" : "");
  return reply.message;
}

meta::ControlReply call_with_progress(volume::Client& client, const meta::ControlRequest& request,
                                      Progress& progress) {
  Waiting silence(reply_from_mount(client.mountpoint()));
  return client.call(request, [&](auto phase, auto done, auto total) {
    silence.note_progress();
    silence.describe(
        phase.starts_with(volume::kWaitingFor) ? "" : reply_from_mount(client.mountpoint()));
    progress.show(phase, done, total);
  });
}

void print_warning(std::ostream& err, const meta::ControlReply& reply) {
  if (reply.error == 0 && !reply.message.empty())
    err << "etcfsctl: warning: " << escape_controls(reply.message) << '\n';
}

meta::ControlReply send(volume::Client& client, const meta::ControlRequest& request,
                        std::ostream& err) {
  Progress progress(err);
  meta::ControlReply reply = call_with_progress(client, request, progress);
  progress.clear();
  if (reply.error != 0) fail(err, error_text(request, reply));
  print_warning(err, reply);
  return reply;
}

std::vector<Option> limit_options(Limits& limits, const std::string& default_text,
                                  const std::string& metadata_default) {
  const std::string end = ", or 'none' (default: " + default_text + ")";
  const auto set_metadata = [&limits](const std::string& text) -> Result<void> {
    if (lower_case(trimmed(text)) != "auto")
      return limit_setter(limits.max_metadata, input::parse_size, 1,
                          "an absolute size such as 100M, 'auto'")(text);
    limits.max_metadata = meta::kAutomaticLimit;
    return {};
  };
  return {size_option("--size", "Limit of the file data, such as 10G or 1.5T" + end, limits,
                      limits.max_blocks),
          {"--inodes", "N", "Limit of the number of files and directories" + end,
           limit_setter(limits.max_inodes, parse_typed_count, 1, "an absolute count")},
          {"--metadata", "SIZE",
           "Limit of the names, attributes and extents in etcd, 'none', or 'auto' to follow the "
           "other limits (default: " +
               metadata_default + ")",
           set_metadata}};
}

std::vector<Option> copy_options(Limits& limits) {
  return {
      {"--min-keep", "N",
       "A replica keeps so many received snapshots whatever its sender says, or 'none' (default: "
       "unchanged)",
       limit_setter(limits.min_keep, parse_typed_count, 1, "an absolute count")},
      size_option("--receive-limit",
                  "A replica refuses a volume with more file data, or 'none' (default: unchanged)",
                  limits, limits.receive_blocks)};
}

Option overwrite_option(Limits& limits, const std::string& default_text) {
  return {"--overwrite", "MODE",
          "Where overwritten data goes: 'redirect' to new blocks, or 'in-place', which is faster "
          "and needs a fence agent or bounded device timeouts (default: " +
              default_text + ")",
          [&limits](const std::string& text) -> Result<void> {
            limits.overwrite = meta::parse_overwrite(lower_case(trimmed(text)));
            if (limits.overwrite) return {};
            return invalid(in_quotes(text) + " is neither 'redirect' nor 'in-place'");
          }};
}

Option if_unused_option(bool& value) {
  return flag_option("--if-unused", value,
                     "Refuse while any node has a file of the volume open; --dry-run skips this");
}

void note_untested_use(bool if_unused, std::ostream& err) {
  if (if_unused) err << "etcfsctl: a dry run does not test whether a file is open\n";
}

Option cluster_option(Limits& limits, const std::string& default_text) {
  return {
      "--cluster-size", "SIZE",
      "With 'in-place', the unit in which files above 16 MiB get new blocks: a power of two up "
      "to 1M, or 'none' (default: " +
          default_text + ")",
      [&limits](const std::string& text) -> Result<void> {
        const std::uint64_t bytes =
            lower_case(trimmed(text)) == "none" ? kBlockBytes : input::parse_size(text).value_or(0);
        if (bytes % kBlockBytes != 0 || !meta::is_cluster_size(bytes / kBlockBytes))
          return invalid(in_quotes(text) + " is neither a power of two from 8K to 1M nor 'none'");
        limits.cluster_blocks = static_cast<std::uint32_t>(bytes / kBlockBytes);
        return {};
      }};
}

std::uint64_t cluster_bytes(const meta::VolumeInfo& volume) {
  const std::uint64_t blocks = volume.record.cluster_blocks;
  return volume.overwrite == meta::Overwrite::kInPlace && blocks > 1 ? blocks * kBlockBytes : 0;
}

void warn_about_units(std::ostream& err, const Limits& limits) {
  if (!limits.lacks_unit.empty())
    err << "etcfsctl: warning: " << limits.lacks_unit
        << " has no unit, so it counts bytes; write 500M or 500G, for example\n";
}

void warn_about_limits(std::ostream& err, const Limits& limits, const meta::VolumeInfo& volume) {
  warn_about_units(err, limits);
  const meta::Amount usage = volume.usage, limit = volume.record.limit;
  if (!usage.within({.blocks = limit.blocks}))
    err << fmt::format(
        "etcfsctl: warning: the volume uses {}, which is above its limit of {}; new data is "
        "refused until enough is deleted\n",
        size_text(usage.blocks), size_text(limit.blocks));
  if (!usage.within({.inodes = limit.inodes}))
    err << fmt::format(
        "etcfsctl: warning: the volume has {} inodes, which is above its limit of {}; new files "
        "are refused until enough are deleted\n",
        usage.inodes, limit.inodes);
  if (limits.max_metadata && volume.record.metadata_limit == meta::MetadataLimit::kUncounted)
    err << "etcfsctl: warning: the daemon is of an older release, and has ignored --metadata\n";
  if (limits.overwrite && !volume.overwrite)
    err << "etcfsctl: warning: the daemon is of an older release, and has ignored --overwrite\n";
  if (limits.cluster_blocks != 0 && volume.record.cluster_blocks == 0)
    err << "etcfsctl: warning: the daemon is of an older release, and has ignored --cluster-size\n";
  if (!usage.within({.metadata = limit.metadata}))
    err << fmt::format(
        "etcfsctl: warning: the volume has {} of metadata, which is above its limit of {}; new "
        "names, attributes and data are refused until enough is deleted\n",
        human_bytes(non_negative(usage.metadata)), human_bytes(non_negative(limit.metadata)));
}

std::string copy_settings_text(const meta::CopySettings& copy) {
  const std::uint32_t kept = std::max(copy.keep, copy.min_keep);
  std::string text = kept == 0 ? "keeps as many snapshots as it has"
                               : fmt::format("keeps {} received snapshots", kept);
  if (copy.min_keep != 0) text += fmt::format(" (at least {})", copy.min_keep);
  if (copy.max_blocks != 0) text += " and accepts " + human_bytes(copy.max_blocks << kBlockShift);
  return text;
}

std::string size_text(std::int64_t blocks) {
  return human_bytes(non_negative(blocks) * kBlockBytes);
}

std::string metadata_text(const meta::VolumeInfo& volume) {
  if (volume.record.metadata_limit == meta::MetadataLimit::kUncounted) return "?";
  const std::int64_t limit = volume.record.limit.metadata;
  return human_bytes(non_negative(volume.usage.metadata)) +
         (limit == 0 ? "" : " of " + human_bytes(non_negative(limit)));
}

void add_fields(Json& json, const meta::VolumeInfo& volume) {
  const meta::Volume& record = volume.record;
  json.field("id", volume.id.v).field("name", record.name).field("parent_inode", record.parent.v);
  json.field("created", utc({.sec = record.created}));
  add_usage(json, volume.usage, record.limit);
  record.metadata_limit == meta::MetadataLimit::kUncounted
      ? json.null_field("used_metadata_bytes")
      : json.field("used_metadata_bytes", non_negative(volume.usage.metadata));
  record.limit.metadata == 0
      ? json.null_field("limit_metadata_bytes")
      : json.field("limit_metadata_bytes", non_negative(record.limit.metadata));
  json.field("automatic_metadata_limit", record.metadata_limit == meta::MetadataLimit::kAutomatic);
  volume.overwrite ? json.field("overwrite", overwrite_name(*volume.overwrite))
                   : json.null_field("overwrite");
  cluster_bytes(volume) == 0 ? json.null_field("cluster_bytes")
                             : json.field("cluster_bytes", cluster_bytes(volume));
  record.origin.v == 0 ? json.null_field("origin") : json.field("origin", record.origin.v);
  json.field("lineage", record.lineage_of(volume.id).v).field("read_only", record.read_only);
  json.field("copy", record.replica.copy_of != 0);
  const auto unless_zero = [&json](std::string_view name, std::uint64_t value) {
    value == 0 ? json.null_field(name) : json.field(name, value);
  };
  unless_zero("keep", record.copy.keep);
  unless_zero("min_keep", record.copy.min_keep);
  unless_zero("receive_limit_bytes", record.copy.max_blocks << kBlockShift);
  json.field("label", record.label).field("removing", volume.removing);
  add_wait(json, volume.waiting_for);
  add_holds(json, record.holds);
  if (volume.root) {
    json.field("more_names", volume.root->more).begin_array("files");
    for (const auto& [name, size] : volume.root->sizes)
      json.begin_object().field("name", name).field("size_bytes", size).end();
    json.end();
  }
  json.begin_object("schedule");
  for (const meta::SchedulePeriod& period : meta::kSchedulePeriods)
    json.field(period.name, std::uint64_t{record.schedule.*period.count});
  json.end();
}

void add_fields(Json& json, const meta::SnapshotInfo& snapshot) {
  const meta::Snapshot& record = snapshot.record;
  json.field("id", snapshot.id.v).field("name", record.name).field("volume_id", record.volume.v);
  json.field("created", utc({.sec = record.created}));
  add_usage(json, record.usage, record.limit);
  json.field("clones", snapshot.clones).field("label", record.label);
  json.field("temporary", snapshot.temporary).field("removed", record.removed);
  add_wait(json, snapshot.waiting_for);
  add_holds(json, record.holds);
  json.field("scheduled", record.scheduled_hour != 0);
}

}  // namespace etcfs::ctl
