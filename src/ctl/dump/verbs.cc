#include "ctl/dump/verbs.h"

#include <fcntl.h>
#include <fmt/format.h>
#include <linux/limits.h>
#include <sys/stat.h>

#include "base/text.h"
#include "ctl/dump/dumper.h"
#include "ctl/dump/files.h"
#include "ctl/dump/restorer.h"
#include "ctl/dump/snapshot_reader.h"
#include "ctl/dump/stream_check.h"
#include "ctl/volumes/inventory.h"
#include "ctl/volumes/operands.h"
#include "ctl/volumes/snapshot_place.h"
#include "volume/schedule_rules.h"

namespace etcfs::ctl::dump {
namespace {

using Operation = meta::ControlOperation;

Result<meta::ControlReply> call(volume::Client& client, const meta::ControlRequest& request,
                                Progress& progress) {
  meta::ControlReply reply = call_with_progress(client, request, progress);
  if (reply.error != 0) return invalid(error_text(request, reply));
  return reply;
}

struct DumpOptions {
  std::string since, file, device;
};

class DumpCommand {
 public:
  DumpCommand(const DumpOptions& options, const Context& context)
      : options_(options), context_(context), path_(context.common.operands[0]) {}

  int run() {
    const Result<DumpTotals> totals = dump();
    if (!totals) writer_.abandon();
    progress_.clear();
    if (!totals) return reader_.report(totals.failure());
    report(*totals);
    return 0;
  }

 private:
  Result<DumpTotals> dump() {
    ETCFS_TRY(const MountedDirectory directory, resolve_directory(path_));
    live_ = !meta::in_snapshots(directory.ino);
    if (live_) {
      ETCFS_TRY(const MountedVolume found, resolve_volume(path_));
      snapshot_.record.volume = found.volume.record.lineage_of(found.volume.id);
    } else {
      ETCFS_TRY(const SnapshotPlace found, resolve_place(path_));
      snapshot_ = found.snapshot;
      volume_path_ = found.volume_path;
    }
    ETCFS_CHECK(find_base(directory.mountpoint));
    ETCFS_CHECK(reader_.open_device(options_.device));
    ETCFS_CHECK(output_.open(options_.file));
    volume::Client client(directory.mountpoint);  // keeps the temporary snapshot
    if (live_) {
      const meta::ControlRequest request{
          .operation = Operation::kCreateSnapshot,
          .name = fmt::format("dump-{:016x}", rt::Runtime::current().random()),
          .volume = snapshot_.record.volume,
          .temporary = true};
      ETCFS_TRY(const meta::ControlReply reply, call(client, request, progress_));
      snapshot_ = reply.snapshots.at(0);
    }
    Result<DumpTotals> totals = write_members();
    // The blocks of a removed snapshot may have been reused, so a mismatch is then no damage.
    if (totals || totals.error() == Reason::kChecksum) ETCFS_CHECK(reader_.check_not_removed());
    if (!totals) return totals;
    ETCFS_CHECK(writer_.finish());
    ETCFS_CHECK(output_.commit());
    return totals;
  }

  Result<void> find_base(const std::string& mountpoint) {
    const std::string& since = options_.since;
    if (since.empty()) return {};
    const auto found = resolve_related(path_, since);
    if (!found) return invalid("--since: " + found.message());
    if (found->snapshot.record.volume != snapshot_.record.volume || found->mountpoint != mountpoint)
      return invalid("--since: " + since + " belongs to another volume or mount");
    if (!live_ && volume::is_older(snapshot_, found->snapshot))
      return invalid("--since: " + since + " is newer than " + path_);
    base_ = found->snapshot;
    base_volume_path_ = found->volume_path;
    return {};
  }

  Result<DumpTotals> write_members() {
    const bool snapshot_is_backup = snapshot_.record.volume == VolumeId{};
    ETCFS_TRY(const OpenSnapshot* snapshot, reader_.open(snapshot_, volume_path_));
    snapshot_.record.volume = snapshot->record.volume;
    DumpSource source{.device = reader_.device(),
                      .snapshot = *snapshot->manifest,
                      .header = {.snapshot = snapshot->name, .limit = snapshot->record.limit}};
    if (!volume_path_.empty()) source.volume = snapshot->root.family();
    if (base_) {
      ETCFS_TRY(const OpenSnapshot* base, reader_.open(*base_, base_volume_path_));
      if (snapshot_is_backup && base->root != snapshot->root)
        return invalid("--since: that backup has another volume, or it was rolled back since");
      if (base->root != snapshot->root)
        context_.err << "etcfsctl: warning: the volume was rolled back since that snapshot, so "
                        "this dump has all files\n";
      source.base = base->manifest.get();
      source.header.base = base->name;
    }
    constexpr Nanos kCheckInterval = 30s;
    Time next_check = rt::now() + kCheckInterval;
    source.on_progress = [&](std::uint64_t done, std::uint64_t total) -> Result<void> {
      progress_.show("dumping (MiB)", done / kMiB, total / kMiB);
      if (rt::now() < next_check) return {};
      // This only ends a futile dump early, so an outage of etcd does not matter yet.
      const Result<void> present = reader_.check_not_removed();
      next_check = rt::now() + kCheckInterval;
      return !present && present.failure().has_message() ? present : Result<void>();
    };
    return write_dump(source, writer_);
  }

  void report(const DumpTotals& totals) {
    std::ostream& out = output_.is_standard_output() ? context_.err : context_.out;
    if (context_.common.json) {
      Json json;
      json.begin_object().field("volume_id", snapshot_.record.volume.v);
      live_ ? json.null_field("snapshot") : json.field("snapshot", snapshot_.record.name);
      base_ ? json.field("since", base_->record.name) : json.null_field("since");
      json.field("members", totals.members).field("data_bytes", totals.data_bytes);
      json.field("stream_bytes", output_.bytes());
      out << json.field("skipped_sockets", totals.skipped_sockets).end().text();
      return;
    }
    if (totals.skipped_sockets > 0)
      context_.err << "etcfsctl: warning: sockets left out: " << totals.skipped_sockets << '\n';
    if (!output_.is_standard_output())
      out << fmt::format("dumped {} to {} (members: {}, size: {})\n", escape_controls(path_),
                         escape_controls(options_.file), totals.members,
                         human_bytes(output_.bytes()));
  }

  const DumpOptions& options_;
  const Context& context_;
  const std::string& path_;
  Progress progress_{context_.err};
  SnapshotReader reader_{context_};
  Output output_;
  StreamWriter writer_{[this](std::string_view bytes) { return output_.write(bytes); }};
  bool live_ = false;
  meta::SnapshotInfo snapshot_;
  std::optional<meta::SnapshotInfo> base_;
  std::string volume_path_, base_volume_path_;  // within backups
};

struct RestoreOptions {
  std::vector<std::string> files;
  std::string base, device;
  Limits limits;
  bool check = false;
};

class RestoreCommand {
 public:
  RestoreCommand(const RestoreOptions& options, const Common& common, std::ostream& out,
                 std::ostream& err)
      : options_(options),
        common_(common),
        out_(out),
        err_(err),
        path_(common.operands[0] + (common.operands[0].ends_with('/') ? "" : "/") +
              common.operands[1]) {
    request_.name = common.operands[1];
    request_.overwrite = options.limits.overwrite;
    request_.cluster_blocks = options.limits.cluster_blocks;
  }

  // `etcd` is needed only for --base.
  int run(const Context* etcd) {
    if (etcd) reader_.emplace(*etcd);
    const Result<meta::VolumeInfo> volume = restore();
    progress_.clear();
    if (!volume && reader_) return reader_->report(volume.failure());
    if (!volume) return fail(err_, volume.message());
    report(*volume);
    return 0;
  }

 private:
  Result<meta::VolumeInfo> restore() {
    const std::string& directory = common_.operands[0];
    ETCFS_TRY(const MountedDirectory parent, resolve_directory(directory));
    request_.parent = parent.ino;
    mountpoint_ = parent.mountpoint;
    volume::Client client(parent.mountpoint);
    ETCFS_CHECK(check_destination(client));
    std::vector<File> inputs;
    for (const std::string& file :
         options_.files.empty() ? std::vector{std::string()} : options_.files) {
      ETCFS_TRY(File input, File::open_input(file));
      inputs.push_back(std::move(input));
    }
    ETCFS_TRY(data_, File::open_unlinked(directory, O_DIRECT));
    ETCFS_TRY(File manifest, File::open_unlinked(directory, 0));
    if (reader_) ETCFS_CHECK(load_base(parent.mountpoint));
    ETCFS_CHECK(read_inputs(inputs));

    progress_.show("writing metadata", 0, 0);
    ETCFS_CHECK(write_manifest(manifest));
    ETCFS_CHECK(data_->sync());
    request_.data_file = data_->ino();
    request_.manifest_file = manifest.ino();
    // A volume may have been over its limit when it was dumped.
    const auto inherited = [](std::int64_t limit, std::int64_t usage) {
      return static_cast<std::uint64_t>(limit == 0 ? 0 : std::max(limit, usage));
    };
    const meta::Amount limit = restorer_.header().limit, usage = restorer_.usage();
    request_.max_blocks =
        options_.limits.max_blocks.value_or(inherited(limit.blocks, usage.blocks));
    request_.max_inodes =
        options_.limits.max_inodes.value_or(inherited(limit.inodes, usage.inodes));
    request_.max_metadata = options_.limits.max_metadata;
    ETCFS_TRY(const meta::ControlReply reply, call(client, request_, progress_));
    progress_.clear();
    print_warning(err_, reply);
    return reply.volumes.at(0);
  }

  // The daemon checks the same, but only after all the data has been written.
  Result<void> check_destination(volume::Client& client) {
    const std::string& name = request_.name;
    if (name == "." || name == ".." || name.size() > NAME_MAX || name.find('/') != name.npos)
      return invalid(in_quotes(name) + " is not a valid name for a volume");
    struct stat status {};
    if (::lstat(path_.c_str(), &status) == 0) return invalid(path_ + " exists already");
    // No volume has this number, so the request only tests for the feature and the privilege.
    ETCFS_CHECK(call(client,
                     {.operation = Operation::kListVolumes,
                      .volume = kRootFamily,
                      .overwrite = request_.overwrite,
                      .cluster_blocks = request_.cluster_blocks},
                     progress_));
    struct stat above {};
    for (std::string at = common_.operands[0];
         ::stat(at.c_str(), &above) == 0 && Ino(above.st_ino) != kRootIno && at.size() < PATH_MAX;
         at += "/..")
      if (resolve_volume(at)) return invalid("a volume cannot be inside another volume");
    return {};
  }

  Result<void> load_base(const std::string& mountpoint) {
    ETCFS_TRY(const MountedSnapshot found, resolve_snapshot(options_.base));
    if (found.snapshot.record.volume == VolumeId{})
      return invalid("--base must be a snapshot of a volume, not a backup");
    if (found.mountpoint != mountpoint)
      return invalid("--base must be on the same mount as the new volume");
    ETCFS_CHECK(reader_->open_device(options_.device));
    ETCFS_TRY(const OpenSnapshot* base, reader_->open(found.snapshot));
    request_.snapshot = base->id;  // the daemon refuses it if it has been removed by then
    return restorer_.load_base(*base->manifest, base->name);
  }

  Result<void> read_inputs(std::vector<File>& inputs) {
    std::uint64_t done = 0, total = 0;
    for (const File& input : inputs) total += input.size();
    for (File& input : inputs) {
      // An earlier stream may be larger than the result.
      if (&input == &inputs.back())
        restorer_.enforce({static_cast<std::int64_t>(options_.limits.max_blocks.value_or(0)),
                           static_cast<std::int64_t>(options_.limits.max_inodes.value_or(0))});
      const auto read = [&](std::span<char> buffer) -> Result<std::size_t> {
        ETCFS_TRY(const std::size_t got, input.read(buffer));
        done += got;
        progress_.show("reading (MiB)", done / kMiB, total / kMiB);
        return got;
      };
      const Result<void> result = read_streams(read, restorer_, warnings_);
      ETCFS_CHECK(inputs.size() > 1 ? result.context(input.name()) : result);
    }
    return {};
  }

  Result<void> write_manifest(File& file) {
    std::string buffer;
    ETCFS_CHECK(restorer_.write_manifest([&](std::string_view bytes) -> Result<void> {
      buffer += bytes;
      return buffer.size() < kMiB ? Result<void>() : file.write(std::exchange(buffer, {}));
    }));
    ETCFS_CHECK(file.write(buffer));
    return file.sync();
  }

  void report(const meta::VolumeInfo& volume) {
    const meta::Amount usage = restorer_.usage();
    const std::vector<std::string> warnings = warnings_.lines();
    for (const std::string& line : warnings) err_ << "etcfsctl: warning: " << line << '\n';
    if (common_.json) {
      Json json;
      add_fields(json.begin_object(), volume);
      const std::string path = path_of(mountpoint_, volume);
      path.empty() ? json.null_field("path") : json.field("path", path);
      json.field("streams", restorer_.streams()).field("members", restorer_.members());
      json.begin_array("warnings");
      for (const std::string& line : warnings) json.item(line);
      out_ << json.end().end().text();
    } else {
      out_ << fmt::format("restored volume {} (inodes: {}, size: {})\n", escape_controls(path_),
                          usage.inodes, size_text(usage.blocks));
    }
  }

  const RestoreOptions& options_;
  const Common& common_;
  std::ostream& out_;
  std::ostream& err_;
  const std::string path_;
  std::string mountpoint_;
  meta::ControlRequest request_{.operation = Operation::kRestoreVolume};
  Warnings warnings_;
  Progress progress_{err_};
  std::optional<SnapshotReader> reader_;
  std::optional<File> data_;
  Restorer restorer_{{.append = [this](std::string_view bytes) { return data_->write(bytes); },
                      .punch = [this](meta::DeviceRange blocks) { return data_->punch(blocks); },
                      .skip = [this](std::uint64_t bytes) { return data_->skip(bytes); }},
                     rt::Runtime::current().wall_now(),
                     warnings_};
};

const char* misuse(const RestoreOptions& options, const Common& common) {
  const std::size_t given = common.operands.size();
  if (!options.check)
    return given == 0   ? "PATH is required"
           : given == 1 ? "that path exists, so NAME is required"
                        : nullptr;
  if (given > 0) return "--check takes no PATH and NAME; name the input with --file";
  return options.base.empty() ? nullptr : "--check cannot be combined with --base";
}

}  // namespace
}  // namespace etcfs::ctl::dump

namespace etcfs::ctl {

Verb volume_dump_verb() {
  const auto options = std::make_shared<dump::DumpOptions>();
  return {.name = "dump",
          .help = "Write a volume or a snapshot as a pax archive",
          .options = {text_option("--since", "SNAPSHOT", options->since,
                                  "Write only the changes since this snapshot (a name or a path)"),
                      text_option("-f,--file", "FILE", options->file,
                                  "Write to this file (default: standard output)"),
                      dump::device_option(options->device)},
          .positionals = {{.name = "PATH",
                           .help = "A volume, VOLUME_PATH/.snapshots/SNAPSHOT, or "
                                   "MOUNTPOINT/.etcfs-backups/BACKUP or a volume in it",
                           .selects_mount = true},
                          {"NAME", "Dump this snapshot of the volume", /*optional=*/true}},
          .normalize = join_snapshot_operands(1),
          .run = [options](const Context& context) {
            return dump::DumpCommand(*options, context).run();
          }};
}

Verb volume_restore_verb() {
  const auto options = std::make_shared<dump::RestoreOptions>();
  Verb verb{
      .name = "restore",
      .help = "Create a volume from dumps or a tar archive",
      .options = limit_options(options->limits, "as in the last dump"),
      .positionals = {{.name = "PATH",
                       .help = "The new volume; or, with NAME, a directory outside any volume",
                       .optional = true,
                       .selects_mount = true},
                      {"NAME", "Name of the new volume", /*optional=*/true}}};
  verb.options.push_back(
      flag_option("--check", options->check, "Only verify the input; takes no PATH and NAME"));
  verb.options.push_back(overwrite_option(options->limits));
  verb.options.push_back(cluster_option(options->limits));
  verb.options.push_back(
      {.name = "-f,--file",
       .value_name = "FILE",
       .help = "Read this file; repeat it for each incremental dump (default: standard input)",
       .set =
           [options](const std::string& file) {
             options->files.push_back(file);
             return file.empty() ? invalid("must not be empty") : Result<void>();
           },
       .repeatable = true});
  verb.options.push_back(text_option("--base", "SNAPSHOT_PATH", options->base,
                                     "Apply incremental dumps to a clone of this snapshot"));
  verb.options.push_back(dump::device_option(options->device));
  verb.normalize = [](std::vector<std::string>& operands) {
    if (struct stat status{}; operands.size() == 1 && ::stat(operands[0].c_str(), &status) != 0) {
      const auto [directory, name] = split_name(operands[0]);
      operands = {directory, name};
    }
    return Result<void>();
  };
  verb.misuse = [options](const Common& common) { return dump::misuse(*options, common); };
  verb.run_local = [options](const Common& common, std::ostream& out, std::ostream& err) {
    if (options->check)
      return in_runtime([&] {
        return dump::check_files(options->files, options->limits, common.json, out, err);
      });
    const auto run = [&](const Context* etcd) {
      return dump::RestoreCommand(*options, common, out, err).run(etcd);
    };
    if (options->base.empty()) return in_runtime([&] { return run(nullptr); });
    return run_session(common, out, err, [&](const Context& context) { return run(&context); });
  };
  return verb;
}

}  // namespace etcfs::ctl
