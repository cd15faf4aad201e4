// etcfsctl fsck: options, the device, and the output. The work is done in check/repair.
#include <fmt/format.h>
#include <unistd.h>

#include <csignal>
#include <filesystem>
#include <fstream>

#include "block/reservations/operations.h"
#include "block/uring_device.h"
#include "check/repair/fsck.h"
#include "ctl/backup/restore.h"
#include "ctl/fsck/problems.h"
#include "ctl/fsck/progress_bar.h"
#include "ctl/inspect/paths.h"
#include "ctl/mkfs_device.h"
#include "ctl/mkfs_etcd.h"
#include "ctl/process/users.h"
#include "ctl/target.h"
#include "ctl/verb.h"
#include "input/values.h"

namespace etcfs::ctl {
namespace {

using repair::Mode;
// The exit status is a sum of these, as in fsck(8).
constexpr int kCorrected = 1, kUncorrected = 4, kError = 8, kBadUsage = 16, kCanceled = 32;

struct FsckArguments {
  bool repair = false, dry_run = false, progress = false;
  std::string device, undo;
  std::optional<std::string> volume;
  std::uint64_t most = 1000;
  repair::Options options;
};

// Every point is safe to stop at, so a signal ends the process at once.
class ExitOnSignal {
 public:
  explicit ExitOnSignal(bool writes) {
    for (const int number : {SIGINT, SIGTERM}) std::signal(number, writes ? advise : leave);
  }
  ~ExitOnSignal() {
    for (const int number : {SIGINT, SIGTERM}) std::signal(number, SIG_DFL);
  }

 private:
  static void leave(int) { ::_exit(kCanceled); }
  static void advise(int number) {
    constexpr std::string_view kLine =
        "\netcfsctl: interrupted; run the same command again to finish\n";
    std::ignore = ::write(STDERR_FILENO, kLine.data(), kLine.size());
    leave(number);
  }
};

std::string first_line(const char* path) {
  std::string line;
  std::getline(std::ifstream(path), line);
  return line;
}

// Prints a report while it grows, so that an interrupted repair has shown its plan.
class Printer {
 public:
  Printer(const Context& context, const FsckArguments& arguments, const repair::Report& report)
      : c_(context),
        options_(arguments.options),
        volume_(arguments.volume),
        most_(arguments.most),
        report_(report) {}

  void update() {
    if (c_.common.json && options_.mode != Mode::kRepair) return;
    // The JSON document comes only at the end, and a second run cannot find the same files again.
    std::ostream& out = c_.common.json ? c_.err : c_.out;
    if (!c_.common.json && !std::exchange(findings_shown_, true))
      print_problems(c_.out, report_.found, most_);
    for (; actions_shown_ < report_.actions.size(); ++actions_shown_) {
      const auto& [code, path, message] = report_.actions[actions_shown_];
      out << fmt::format("{} [{}] {}{}\n", options_.mode == Mode::kDryRun ? "plan" : "repair", code,
                         path.empty() ? "" : escape_controls(path) + ": ", message);
    }
    out.flush();
  }

  void finish(int status, const std::string& error = {}) {
    if (c_.common.json) return print_json(status, error);
    update();
    if (wrote_undo_file()) c_.out << "undo file: " << escape_controls(options_.undo_path) << '\n';
    if (status == kError) return;
    if (report_.modified && !report_.remaining.empty()) {
      c_.out << "not repaired:\n";
      print_problems(c_.out, report_.remaining, most_);
    }
    if (options_.mode == Mode::kDryRun && !report_.actions.empty())
      c_.out << "next step: with all nodes unmounted, repeat this command with --repair in place "
                "of --dry-run\n";
    else
      print_next_steps(c_.out, report_.remaining, options_.suggested_options);
    c_.out << c_.common.fs_name << (volume_ ? ", volume " + escape_controls(*volume_) : "") << ": "
           << summary() << '\n';
  }

 private:
  bool wrote_undo_file() const { return report_.modified && options_.mode == Mode::kRepair; }

  std::string summary() const {
    if (options_.mode == Mode::kUndo) return "the repair is undone";
    const std::string size =
        fmt::format("{} inodes, {} entries: ", report_.inodes, report_.entries);
    if (report_.found.empty()) return size + "clean";
    const std::string found = fmt::format("{}{} findings, ", size, report_.found.size());
    if (!report_.modified) return found + "nothing changed";
    return found + (report_.remaining.empty() ? "all repaired"
                                              : fmt::format("{} left", report_.remaining.size()));
  }

  void print_json(int status, const std::string& error) const {
    Json json;
    json.begin_object()
        .field("fs", c_.common.fs_name)
        .field("exit_status", static_cast<std::uint64_t>(status))
        .field("revision", static_cast<std::uint64_t>(report_.revision.v))
        .field("keys", report_.keys)
        .field("inodes", report_.inodes)
        .field("entries", report_.entries)
        .field("clean", status <= kCorrected && options_.mode != Mode::kUndo)
        .field("modified", report_.modified);
    if (volume_) json.field("volume", *volume_);
    if (wrote_undo_file()) json.field("undo_file", options_.undo_path);
    if (status == kError) json.field("error", error);
    add_problems(json, "findings", report_.found, options_.suggested_options);
    json.begin_array("actions");
    for (const auto& [code, path, message] : report_.actions)
      json.begin_object().field("code", code).field("path", path).field("message", message).end();
    add_problems(json.end(), "remaining", report_.remaining, options_.suggested_options);
    c_.out << json.end().text();
  }

  const Context& c_;
  const repair::Options& options_;
  const std::optional<std::string>& volume_;
  const std::uint64_t most_;
  const repair::Report& report_;
  bool findings_shown_ = false;
  std::size_t actions_shown_ = 0;
};

class FsckCommand {
 public:
  FsckCommand(const Context& context, FsckArguments& arguments)
      : c_(context),
        arguments_(arguments),
        options_(arguments.options),
        writes_(options_.mode == Mode::kRepair || options_.mode == Mode::kUndo) {}

  int run() {
    const ExitOnSignal on_signal(writes_);
    Printer printer(c_, arguments_, report_);
    ProgressBar bar(c_.err);
    if (arguments_.progress || ::isatty(STDERR_FILENO) == 1)
      options_.on_progress = [&](auto phase, auto done, auto total) {
        bar.show(phase, done, total);
      };
    options_.on_plan = [&] {
      bar.clear();
      printer.update();
    };
    const Result<void> result = work();
    bar.clear();
    if (result) {
      const int status = (report_.modified && options_.mode == Mode::kRepair ? kCorrected : 0) +
                         (report_.remaining.empty() ? 0 : kUncorrected);
      printer.finish(status);
      return status;
    }
    printer.update();
    printer.finish(kError, explain(result.failure()));
    return kError;
  }

 private:
  // Prints the failure, and returns its text for the JSON report.
  std::string explain(const Err& failure) {
    std::string text = failure.message();
    if (failure.has_message()) {
      c_.fail(text);
    } else if (failure.reason() == Reason::kNotFound) {
      text = "no such filesystem";
      c_.fail_absent();
    } else {
      text = "etcd: " + text;
      c_.fail_etcd(failure.reason());
    }
    if (report_.modified) c_.fail("no node can mount until this command has been run to its end");
    return text;
  }

  Result<void> work() {
    ETCFS_TRY(const bool restoring, backup::unfinished_restore(c_.kv, c_.keys, c_.deadline()));
    if (restoring) return invalid(backup::kUnfinishedRestore);
    if (writes_) {
      ETCFS_TRY(const Liveness life, look_for_life(c_.kv, c_.keys, c_.common.ttl, c_.deadline()));
      if (!life.alive.empty())
        return invalid(
            fmt::format("node '{}' has the filesystem mounted: unmount it on all nodes first",
                        life.alive.front()));
    }
    if (!arguments_.device.empty()) ETCFS_CHECK(open_device(arguments_.device));
    if (device_ && options_.consent.rebuild_super) ETCFS_CHECK(refuse_known_device());
    if (arguments_.volume) return check_volume(*arguments_.volume);
    return repair::fsck(c_.kv, c_.keys, device_.get(), options_, report_);
  }

  // The path leads from the root of the filesystem, or else to a local mount of it. A path that
  // has selected the filesystem is always local.
  Result<void> check_volume(const std::string& path) {
    ETCFS_TRY(const auto super, c_.kv.range({c_.keys.super()}, {}, c_.deadline()));
    if (super.kvs.empty()) return Reason::kNotFound;
    Result<Ino> root = Reason::kNotFound;
    if (path.empty() || path != c_.common.mountpoint) root = resolve_path(c_, kRootIno, path);
    if (!root && root.error() == Reason::kNotFound)
      if (const auto local = inode_on_mount(c_.common, path)) root = *local;
    if (!root && root.error() == Reason::kCorrupt)
      return invalid(fmt::format("a record on the path {} is damaged: run fsck without --volume",
                                 in_quotes(path)));
    if (!root && root.error() != Reason::kNotFound) return root.error();
    if (root && root->is_directory()) {
      options_.only_volume = root->family();
      const Result<void> checked = repair::fsck(c_.kv, c_.keys, device_.get(), options_, report_);
      if (checked || checked.error() != Reason::kNotFound) return checked;
    }
    return invalid(fmt::format("{} is not the root directory of a volume of '{}'", in_quotes(path),
                               c_.common.fs_name));
  }

  Result<void> open_device(const std::string& path) {
    ETCFS_CHECK(device_bytes(path));
    if (writes_ && block::inspect_reservations(path).shuts_out_this_host())
      return invalid(path +
                     " has a persistent reservation of other hosts: if they no longer use it, run "
                     "etcfsctl reservations --clear " +
                     options_.suggested_options);
    auto opened = block::UringDevice::open(
        path, {.allow_file = true, .read_only = !writes_, .exclusive = writes_});
    if (!opened && opened.error() != Reason::kBusy)
      return invalid(fmt::format("cannot open {}: {}", path, reason_text(opened.error())));
    // The kernel releases this lock only after the last write of an earlier repair has ended.
    if (!opened || (writes_ && !(*opened)->try_lock_node("etcfsctl fsck").value_or(false)))
      return invalid(path + " is in use by a mount, another repair or another program" +
                     users_of(path));
    device_ = std::move(*opened);
    std::error_code ignored;
    options_.owner = fmt::format(
        "host {} (machine {}) with device {}", first_line("/proc/sys/kernel/hostname"),
        first_line("/etc/machine-id"), std::filesystem::canonical(path, ignored).string());
    return {};
  }

  // A rebuilt super must not claim the device of another filesystem.
  Result<void> refuse_known_device() {
    const auto names = list_filesystems(c_.kv, c_.deadline());
    if (!names) return names.error() == Reason::kAccess ? Result<void>() : names.error();
    for (const std::string& name : *names) {
      ETCFS_TRY(const auto reply, c_.kv.range({meta::Keys(name).super()}, {}, c_.deadline()));
      if (name == c_.common.fs_name || reply.kvs.empty()) continue;
      const auto super = meta::decode_super(reply.kvs[0].value);
      if (super && block::verify_device(*device_, *super))
        return invalid(fmt::format("{} is the device of filesystem '{}'", arguments_.device, name));
    }
    return {};
  }

  const Context& c_;
  const FsckArguments& arguments_;
  repair::Options& options_;
  const bool writes_;
  std::unique_ptr<block::UringDevice> device_;
  repair::Report report_;
};

int fsck(const Context& context, FsckArguments a) {
  repair::Options& options = a.options;
  const repair::Consent& consent = options.consent;
  if (a.device.empty()) a.device = context.common.setting("device");
  options.suggested_options = context.common.offline_options(a.device);
  const bool consents = consent.rebuild_super || consent.adopt_device || consent.accept_restored;
  if (a.volume && (a.repair || a.dry_run || !a.undo.empty()))
    return context.fail(
        "--volume only checks. A repair covers the whole filesystem: unmount it on all nodes and "
        "run fsck without --volume",
        kBadUsage);
  if (!a.undo.empty() && (a.repair || a.dry_run))
    return context.fail("--undo excludes --repair and --dry-run; --undo-file names a new undo file",
                        kBadUsage);
  if (!a.repair && !a.dry_run && (consents || !options.undo_path.empty()))
    return context.fail("these options need --repair or --dry-run (see etcfsctl fsck --help)",
                        kBadUsage);
  if (consents && a.device.empty()) return context.fail("these options need --device", kBadUsage);
  if (a.repair) options.mode = Mode::kRepair;
  if (a.dry_run) options.mode = Mode::kDryRun;
  if (!a.undo.empty()) {
    options.mode = Mode::kUndo;
    options.undo_path = a.undo;
  }
  if (options.undo_path.empty()) {
    std::string time = utc(rt::Runtime::current().wall_now());
    std::erase_if(time, [](char c) { return c == ':' || c == '-'; });
    options.undo_path =
        fmt::format("etcfs-{}-{}-{}.undo", context.common.fs_name, time, ::getpid());
  }
  options.timeout = context.deadline() - rt::now();
  return FsckCommand(context, a).run();
}

Option fenced_option(std::set<NodeName>& nodes) {
  return {
      "--fenced", "NODE[,...]",
      "Confirm that the hosts of these dead nodes are off, rebooted or detached from the device",
      [&nodes](const std::string& list) -> Result<void> {
        for (const std::string& node : input::split_list(list)) {
          if (!meta::valid_node_name(node)) return invalid(in_quotes(node) + " is not a node name");
          nodes.insert(node);
        }
        return {};
      }};
}

}  // namespace

Verb fsck_verb() {
  auto a = std::make_shared<FsckArguments>();
  repair::Consent& consent = a->options.consent;
  Verb verb{.name = "fsck",
            .help = "Check the filesystem, and repair it while no node has it mounted"};
  verb.options = {
      text_option("--device", "PATH", a->device,
                  "The shared device (default: that of the mount or --config)"),
      {"--volume", "PATH",
       "Check only this volume, while nodes stay mounted. PATH leads from the root of the "
       "filesystem, or to a local mount, which can then supply the connection options",
       [&volume = a->volume](const std::string& path) {
         volume = path;
         return Result<void>();
       }},
      flag_option("-y,--repair", a->repair, "Repair what the check finds"),
      flag_option("-n,--dry-run", a->dry_run, "Show what a repair would do, and change nothing"),
      text_option("--undo-file", "FILE", a->options.undo_path,
                  "Record the repair here (default: ./etcfs-FS-TIME-PID.undo)"),
      text_option("--undo", "FILE", a->undo, "Revert the repair recorded in this undo file"),
      fenced_option(a->options.fenced),
      flag_option("--rebuild-super", consent.rebuild_super,
                  "Rebuild super from this device, which is certainly the right one"),
      flag_option("--adopt-device", consent.adopt_device,
                  "Write a new identity to a device whose first block was overwritten"),
      flag_option("--accept-restored", consent.accept_restored,
                  "Accept an etcd and a device from different moments, and list the files that may "
                  "hold other bytes"),
      flag_option("--take-over", a->options.take_over,
                  "Confirm that a repair started on another host has ended"),
      flag_option("-C,--progress", a->progress,
                  "Show progress even if standard error is no terminal"),
      count_option("--most", a->most, "Print at most so many findings (default: 1000)")};
  verb.exit_help =
      "Exit status, the sum of: 0 clean, 1 errors corrected, 4 errors left, 8 operational error, "
      "16 wrong usage, 32 interrupted.";
  verb.usage_status = kBadUsage;
  verb.failed_status = kError;
  verb.run = [a](const Context& context) { return fsck(context, *a); };
  return verb;
}

}  // namespace etcfs::ctl
