// etcfs: one node of an EtcFS filesystem, mounted. Also the helpers of mount(8) and umount(8), by
// the name it is called.
#include <signal.h>
#include <unistd.h>

#include <cstdio>
#include <optional>
#include <string_view>

#include "base/log.h"
#include "base/resources.h"
#include "base/text.h"
#include "daemon/background.h"
#include "daemon/config.h"
#include "daemon/environment/dead_mount.h"
#include "daemon/handover.h"
#include "daemon/host.h"
#include "daemon/mount.h"
#include "daemon/options/remount.h"
#include "daemon/serve.h"
#include "daemon/supervisor.h"
#include "daemon/transfer/keeper.h"
#include "daemon/transfer/transferable_mount.h"
#include "daemon/umount.h"
#include "daemon/upgrade.h"
#include "daemon/version.h"

using namespace etcfs::daemon;

static void print_warnings(const std::vector<std::string>& warnings) {
  for (const std::string& warning : warnings)
    std::fprintf(stderr, "etcfs: warning: %s\n", etcfs::escape_controls(warning).c_str());
}

[[noreturn]] static void remount_and_exit(const Config& config, int failed) {
  std::vector<std::string> warnings;
  const auto remounted = remount(config, warnings).context("cannot remount " + config.mountpoint);
  print_warnings(warnings);
  if (!remounted) Startup().fail(remounted.message(), failed);
  ::_exit(0);
}

static void check_mountpoint(Config& config, int failed) {
  auto point = config.mount.remount ? resolve_mountpoint(config.mountpoint)
                                    : resolve_new_mountpoint(config.mountpoint);
  if (!point) Startup().fail(point.message(), failed);
  config.mountpoint = *point;
  if (config.mount.remount) remount_and_exit(config, failed);
  if (already_mounted(config))
    Startup().fail(config.source + " is already mounted on " + config.mountpoint, failed);
}

// Of a first start: paths may be relative, and these refusals need no daemon.
static Startup prepare(Config& config) {
  const int failed = config.helper ? kMountFailed : kFailedToStart;
  if (::geteuid() != 0) Startup().fail("mounting needs root", failed);
  config.make_paths_absolute();
  if (config.handover_dir.empty() || config.mount.remount) {
    check_mountpoint(config, failed);
  } else if (const auto resolved = resolve_transferable_paths(config); !resolved) {
    Startup().fail(resolved.message(), failed);
  }
  if (!config.foreground) {
    if (config.log_file.empty()) config.log_file = "/var/log/etcfs-" + config.node + ".log";
    return Startup::in_background(config.log_file, config.named_descriptors());
  }
  if (!config.log_file.empty() && !redirect_to_log(config.log_file))
    Startup().fail("cannot write the log file " + config.log_file, failed);
  return {};
}

static int refuse_reload(std::string_view why) {
  ETCFS_LOG_WARN("reload refused", etcfs::log::field("why", why));
  return 1;
}

// A reload goes on with the smallest caches instead of failing, because it has a mount to lose.
static void fit_to_cgroup(Config& config, Startup& startup, bool reloaded) {
  const CacheSizes wanted = config.caches();
  config.memory_limit = cgroup_memory_limit();
  if (const auto enough = check_memory_limit(config.memory_limit); !enough && !reloaded)
    startup.fail(enough.message(), config.helper ? kMountFailed : kFailedToStart);
  if (const CacheSizes fitted = config.caches(); fitted != wanted)
    ETCFS_LOG_WARN("the caches are made smaller to fit the cgroup's memory limit",
                   etcfs::log::field("limit_bytes", config.memory_limit),
                   etcfs::log::field("dirty_bytes", fitted.dirty_bytes),
                   etcfs::log::field("cached_inodes", fitted.cached_inodes));
}

static int run_supervisor(Config& config, Startup& startup, const Program& program,
                          const std::optional<Continued>& before) {
  etcfs::log::set_level(config.log_level);
  set_process_limits();
  etcfs::economize_address_space();
  if (const auto fitted = fit_to_address_space(config.dirty_bytes); !fitted)
    startup.fail(fitted.message(), kFailedToStart);
  fit_to_cgroup(config, startup, before.has_value());

  // All threads inherit this mask; the runtime reads the signals from a descriptor. SIGUSR2 is the
  // supervisor's, and one that comes while it becomes another program must not end that.
  sigset_t signals;
  sigemptyset(&signals);
  for (int s : {SIGTERM, SIGINT, SIGHUP, SIGUSR2}) sigaddset(&signals, s);
  ::sigprocmask(SIG_BLOCK, &signals, nullptr);
  for (int s : {SIGPIPE, SIGXFSZ}) ::signal(s, SIG_IGN);

  Supervision how;
  how.serve = [&](const Supervised& supervised) { return serve(config, startup, supervised); };
  how.reopen_log = [&] {
    if (startup.background()) reopen_log(config.log_file);
  };
  how.can_upgrade = [&](const Supervised& supervised) {
    // execve() would wait for a thread that a frozen filesystem blocks.
    if (etcfs::log::drain_queue()) return program.can_replace_us(supervised);
    refuse_reload("the log is blocked");
    return false;
  };
  how.upgrade = [&](const Supervised& supervised) {
    program.become(supervised, config.mountpoint, config.node, startup.background());
  };
  if (before) how.left = before->supervised;
  if (config.handover_dir.empty()) return supervise(startup, how);
  return supervise_transferable(config, how, [&] { check_mountpoint(config, kFailedToStart); });
}

int main(int argc, char** argv) {
  if (argc > 0 && (std::string_view(argv[0]).ends_with("umount.fuse.etcfs") ||
                   std::string_view(argv[0]).ends_with("umount.fuseblk.etcfs")))
    return umount_helper(argc, argv);
  if (argc == 2 && std::string_view(argv[1]) == "--invalidate-dead-mounts") {  // for the unit
    if (::geteuid() != 0) Startup().fail("--invalidate-dead-mounts needs root", 1);
    if (!invalidate_dead_mounts()) Startup().fail("cannot read the mount table", 1);
    return 0;
  }
  const std::optional<int> layout = asked_for_layout();
  if (layout && *layout != 0) return refuse_reload("the memory layouts of the programs differ");
  const std::optional<Continued> before = continued();
  if (layout || before) start_log_queue(etcfs::log::Writer::kTransient);
  const Program program(argc, argv);
  Parsed parsed = parse_command_line(argc, argv);
  if (!layout) print_warnings(parsed.warnings);
  if (!parsed.config) {
    if (layout) return refuse_reload(etcfs::trimmed(parsed.text));
    std::fputs(parsed.text.c_str(), parsed.status == 0 ? stdout : stderr);
    return parsed.status;
  }
  if (layout) {
    const auto fit = check_reload(std::move(*parsed.config), mounted_uuid());
    return fit ? 0 : refuse_reload(fit.message());
  }
  Config config = std::move(*parsed.config);
  Startup startup;
  if (config.keep_only) {
    start_log_queue(etcfs::log::Writer::kTransient);
    const auto kept = keep_mount(config.handover_dir, config.ready_file);
    if (!kept) startup.fail(kept.message(), kFailedToStart);
    return kClean;
  }
  if (before) {
    config.handover_dir.clear();  // takes effect at the next mount
    config.mountpoint = before->mountpoint;
    config.node = before->node;  // by default the host's name, which may have changed
    config.make_paths_absolute();
    if (before->background && config.log_file.empty())
      config.log_file = "/var/log/etcfs-" + config.node + ".log";
    startup = Startup::continued(before->background);
    ETCFS_LOG_INFO("reload accepted", etcfs::log::field("version", kVersion));
  } else {
    startup = prepare(config);
    start_log_queue(etcfs::log::Writer::kTransient);
  }
  return run_supervisor(config, startup, program, before);
}
