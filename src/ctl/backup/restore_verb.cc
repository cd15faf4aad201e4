// etcfsctl restore. Everything that can be refused is checked before the first write.
#include <fcntl.h>
#include <fmt/format.h>

#include <filesystem>

#include "base/text.h"
#include "block/reservations/operations.h"
#include "block/uring_device.h"
#include "ctl/backup/records.h"
#include "ctl/backup/restore.h"
#include "ctl/mkfs_device.h"
#include "ctl/process/users.h"
#include "ctl/target.h"
#include "ctl/verb.h"
#include "ctl/volumes/common.h"
#include "input/mounts.h"

namespace etcfs::ctl {
namespace {

constexpr std::string_view kDamagedBackup =
    "the filesystem was already damaged when this backup was taken. Prefer an older backup; to "
    "restore this one, which ends all others, pass --accept-damage";

struct RestoreOptions {
  std::string device;
  Nanos ttl{};
  bool check = false, yes = false, adopt_device = false, accept_damage = false;
};

// Each node on this host locks a byte from 2^62 on, whatever its mount namespace is.
bool used_by_local_node(const block::UringDevice& device) {
  struct flock lock {};
  lock.l_type = F_WRLCK;
  lock.l_whence = SEEK_SET;
  lock.l_start = off_t{1} << 62;
  return ::fcntl(device.descriptor(), F_OFD_GETLK, &lock) == 0 && lock.l_type != F_UNLCK;
}

// find_mount() sees the mounts of other types. Empty if there is none.
std::string etcfs_mount_of(const std::string& device) {
  const auto mounts = input::mount_table();
  if (!mounts) return {};
  for (const input::Mount& mount : *mounts) {
    if (!mount.is_etcfs()) continue;
    auto settings = input::recorded_settings(mount.device).value_or(input::MountSettings());
    std::error_code ignored;
    if (std::filesystem::weakly_canonical(settings["device"], ignored) ==
        std::filesystem::weakly_canonical(device, ignored))
      return mount.mountpoint;
  }
  return {};
}

class RestoreCommand {
 public:
  RestoreCommand(const Common& common, const RestoreOptions& options,
                 const backup::Backup& contents, std::ostream& out, std::ostream& err)
      : common_(common),
        options_(options),
        backup_(contents),
        header_(contents.header),
        out_(out),
        err_(err),
        progress_(err) {}

  int check() {
    if (const int status = open_device()) return status;
    if (const int status = verify_file()) return status;
    if (header_.damaged) err_ << "etcfsctl: warning: " << kDamagedBackup << '\n';
    report(header_.super);
    return 0;
  }

  int restore(const Context& context) {
    if (header_.damaged && !options_.accept_damage) return refuse(std::string(kDamagedBackup));
    if (const int status = refuse_mounted()) return status;
    if (const int status = open_device()) return status;
    const Time watched = rt::now() + common_.ttl;
    if (const int status = look_at_reservations()) return status;
    backup::Restore restore(context.kv, context.keys, *device_, backup_,
                            context.deadline() - rt::now());
    if (const auto vacant = restore.inspect_etcd(view_); !vacant)
      return explain(context, vacant.failure());
    if (const int status = verify_file()) return status;
    progress_.show("watching device", 0, 0);
    std::optional<Waiting> waiting("one TTL to pass without a write to the device");
    do {
      rt::sleep_for(100ms);
      if (const auto idle = restore.require_idle(view_); !idle) return refuse(idle.message());
    } while (rt::now() < watched);
    waiting.reset();
    progress_.clear();
    if (!options_.yes && !context.confirm(question(), common_.fs_name))
      return fail(err_, "nothing was done");
    if (const auto idle = restore.require_idle(view_); !idle) return refuse(idle.message());

    const Result<meta::Super> super = restore.run(view_, on_progress_);
    progress_.clear();
    if (super) {
      report(*super);
      return 0;
    }
    explain(context, super.failure());
    return fail(err_, "no node can mount until a restore has run to its end; it can be repeated");
  }

 private:
  const std::string& file() const { return common_.operands.front(); }

  int refuse(const std::string& cause) {
    progress_.clear();
    return fail(err_, fmt::format("cannot restore {} as '{}' on {}: {}", file(), common_.fs_name,
                                  options_.device, cause));
  }

  int explain(const Context& context, const Err& failure) {
    return failure.has_message() ? refuse(failure.message()) : context.fail_etcd(failure.reason());
  }

  int refuse_mounted() {
    Result<std::string> mounted = find_mount(options_.device);
    if (!mounted) return fail(err_, mounted.message());
    if (mounted->empty()) mounted = etcfs_mount_of(options_.device);
    if (mounted->empty()) return 0;
    return refuse(fmt::format("the device is mounted at {}: unmount it first", *mounted));
  }

  int open_device() {
    if (const auto size = device_bytes(options_.device); !size) return fail(err_, size.message());
    const bool writes = !options_.check;
    auto opened = block::UringDevice::open(
        options_.device, {.allow_file = true, .read_only = !writes, .exclusive = writes});
    if (!opened && opened.error() != Reason::kBusy)
      return refuse(fmt::format("the device cannot be opened: {}", reason_text(opened.error())));
    if (!opened || (writes && (used_by_local_node(**opened) ||
                               !(*opened)->try_lock_node("etcfsctl restore").value_or(false))))
      return refuse(fmt::format(
          "the device is in use by a mount, another restore or another program{}. After umount "
          "-f, a node keeps it for over a minute: wait until its processes have ended",
          users_of(options_.device)));
    device_ = std::move(*opened);
    auto view = backup::inspect_device(*device_, header_, options_.adopt_device);
    if (!view) return refuse(view.message());
    view_ = std::move(*view);
    if (options_.adopt_device) return 0;
    // A partition table or another filesystem can leave the part of block 0 that identifies it.
    const Result<Signature> signature = find_signature(options_.device, /*over_etcfs=*/true);
    if (!signature) return refuse(signature.message());
    if (signature->etcfs || signature->what.empty()) return 0;
    return refuse(fmt::format(
        "the device has been used for something else ({}), which may have overwritten the files; "
        "pass --adopt-device to restore on it anyway",
        signature->what));
  }

  int look_at_reservations() {
    const block::ReservationReport report = block::inspect_reservations(options_.device);
    if (report.shuts_out_this_host())
      return refuse(fmt::format(
          "other hosts hold a persistent reservation (keys {}): once they are off or have "
          "unmounted, run etcfsctl reservations --clear --foreign --yes {}",
          block::keys_text(report.state->keys), common_.offline_options(options_.device)));
    if (report.reserved() && !common_.json)
      err_ << "persistent reservations: " << report.summary() << '\n';
    return 0;
  }

  int verify_file() {
    const Result<void> intact = backup::verify(backup_, on_progress_);
    progress_.clear();
    return intact ? 0 : fail(err_, file() + " " + backup::damage_text(intact.error()));
  }

  std::string created() const { return utc({.sec = header_.snapshot.created}); }

  std::string question() const {
    return fmt::format(
        "This returns all files to their state of {}. Later changes, all other\n"
        "snapshots and all other backups are lost. A node that still runs can corrupt the files:\n"
        "every host must have unmounted the filesystem, be off, or be detached from the device.\n"
        "Type the name of the filesystem to continue: ",
        created());
  }

  void report(const meta::Super& super) const {
    const auto inodes = static_cast<std::uint64_t>(header_.snapshot.usage.inodes);
    const auto bytes = static_cast<std::uint64_t>(header_.snapshot.usage.blocks) * kBlockBytes;
    if (common_.json) {
      Json json;
      json.begin_object().field("fs", common_.fs_name).field("uuid", uuid_text(super.uuid));
      json.field("file", file()).field("device", options_.device);
      json.field("snapshot", header_.snapshot.name).field("created", created());
      json.field("inodes", inodes).field("used_bytes", bytes).field("restored", !options_.check);
      json.field("damaged", header_.damaged);
      out_ << json.end().text();
      return;
    }
    const std::string state = fmt::format("filesystem '{}' as of {}, {} inodes and {}",
                                          common_.fs_name, created(), inodes, human_bytes(bytes));
    if (options_.check) {
      out_ << escape_controls(
                  fmt::format("{} can be restored on {}: {}", file(), options_.device, state))
           << '\n';
      return;
    }
    out_ << fmt::format("restored {}; its new uuid is {}\n", state, uuid_text(super.uuid));
  }

  const Common& common_;
  const RestoreOptions& options_;
  const backup::Backup& backup_;
  const backup::Header& header_;
  std::ostream &out_, &err_;
  Progress progress_;
  const backup::OnProgress on_progress_ = [this](auto phase, auto done, auto total) {
    progress_.show(phase, done, total);
  };
  std::unique_ptr<block::UringDevice> device_;
  backup::DeviceView view_;
};

// Leaves the file as the only operand. The mount point may come before it, as for `backup`.
Result<Common> apply_mountpoint(Common common) {
  auto& operands = common.operands;
  if (operands.size() == 1) return common;
  if (!common.settings.empty()) return invalid("give either a mount point or --config, not both");
  if (std::error_code ignored; std::filesystem::is_directory(operands.front(), ignored))
    std::swap(operands.front(), operands.back());
  const std::string mountpoint = operands.back();
  operands.pop_back();
  ETCFS_TRY(const auto target, find_target(common, mountpoint, {}));
  return target.common;
}

int restore(const Common& given, RestoreOptions options, std::ostream& out, std::ostream& err) {
  const auto selected = apply_mountpoint(given);
  if (!selected) return fail(err, selected.message()), kUsage;
  Common common = *selected;
  if (options.device.empty()) options.device = common.setting("device");
  if (options.ttl != Nanos{}) common.ttl = options.ttl;
  if (options.device.empty() || (common.endpoints.empty() && !options.check)) {
    fail(err, fmt::format("{} is required (see etcfsctl restore --help)",
                          options.device.empty() ? "--device" : "--etcd"));
    return kUsage;
  }
  const std::string path = common.operands.front();
  const auto file = backup::open_input(path);
  if (!file) return fail(err, path + " " + file.message());
  const auto contents = backup::read_backup(file->source, file->size);
  if (!contents) return fail(err, path + " " + contents.message());
  if (common.fs_name.empty()) common.fs_name = contents->header.fs_name;
  if (options.check)
    return in_runtime([&] { return RestoreCommand(common, options, *contents, out, err).check(); });
  return run_session(common, out, err, [&](const Context& context) {
    return RestoreCommand(context.common, options, *contents, out, err).restore(context);
  });
}

}  // namespace

Verb restore_verb() {
  auto options = std::make_shared<RestoreOptions>();
  return {.name = "restore",
          .help = "Recover a filesystem from a metadata backup after its etcd was lost",
          .options = {text_option("--device", "PATH", options->device,
                                  "The shared device (default: that of the mount or --config)"),
                      duration_option("--ttl", options->ttl,
                                      "The nodes' TTL: watch the device this long for writes "
                                      "(default: 3s, or that of --config if longer)",
                                      500ms),
                      flag_option("--check", options->check,
                                  "Only verify the file against the device; needs no etcd, and "
                                  "works while the filesystem is mounted"),
                      flag_option(
                          "--adopt-device", options->adopt_device,
                          "Accept a device whose first block has only zeros or another signature"),
                      flag_option("--accept-damage", options->accept_damage,
                                  "Restore a backup of a filesystem that was already damaged"),
                      flag_option("--yes", options->yes,
                                  "Do not ask whether all nodes are stopped or fenced")},
          .positionals = {{"FILE", "Written by etcfsctl backup; it supplies the default of --fs"},
                          {.name = "MOUNTPOINT",
                           .help = "With --check: take the device from this mount",
                           .optional = true}},
          .run_local = [options](const Common& common, std::ostream& out, std::ostream& err) {
            return restore(common, *options, out, err);
          }};
}

}  // namespace etcfs::ctl
