#include "daemon/serve.h"

#include <signal.h>
#include <sys/mount.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include <cstdio>
#include <thread>

#include "base/log_queue.h"
#include "daemon/lifecycle/daemon.h"
#include "daemon/lifecycle/fuse_frontend.h"
#include "daemon/lifecycle/host_backend.h"
#include "daemon/mount.h"
#include "input/mounts.h"

namespace etcfs::daemon {
namespace {

constexpr std::size_t kPreparedBytes = 32 * kMiB;  // what a sequential reader asks for at once
constexpr std::size_t kTrimmedBytesPerSecond = 64 * kMiB;

MountWatch::Status configured_status(const Config& config) {
  return {.mountpoint = config.mountpoint, .read_only = (config.mount.flags & MS_RDONLY) != 0};
}

// Connects the Daemon to the real device, etcd, kernel and signals.
class ServingProcess final : Process {
 public:
  ServingProcess(rt::Runtime& runtime, const Config& config, Startup& startup,
                 const Supervised& supervised)
      : runtime_(runtime),
        config_(config),
        startup_(startup),
        handover_(buffer_bytes_for(config.dirty_bytes)),
        mount_(configured_status(config)),
        monitor_(runtime, config, mount_, [this] { return daemon_.monitored(); }),
        backend_(config, handover_, mount_,
                 supervised.goes_on ? Occasion::kResume : Occasion::kMount),
        frontend_({runtime, config, supervised, state_, handover_, monitor_, mount_}),
        daemon_({config, supervised, state_, handover_, backend_, frontend_, *this}) {}

  int run() {
    sigset_t signals;
    sigemptyset(&signals);
    for (int s : {SIGTERM, SIGINT, SIGHUP}) sigaddset(&signals, s);
    const int fd = ::signalfd(-1, &signals, SFD_NONBLOCK | SFD_CLOEXEC);
    ETCFS_ASSERT(fd >= 0);
    runtime_.add_poll(fd, [this, fd] {
      for (signalfd_siginfo info{}; ::read(fd, &info, sizeof info) == sizeof info;)
        on_signal(static_cast<int>(info.ssi_signo));
    });
    int status = 0;
    rt::Group group(runtime_, "daemon");
    group.spawn([&] {
      status = daemon_.run();
      runtime_.stop();
    });
    runtime_.run();
    runtime_.remove_poll(fd);
    ::close(fd);
    return status;
  }

 private:
  void on_signal(int signal) {
    if (signal != SIGHUP) return daemon_.on_stop_signal(signal);
    if (!startup_.background() || config_.log_file.empty()) return;
    std::thread(reopen_log, config_.log_file).detach();  // layout: it waits for the log
  }

  void report_ready() override {
    std::thread([] { block::Buffer::prepare(kPreparedBytes); }).detach();  // layout: takes 50 ms
    startup_.leave_process_group();
    startup_.ready();
  }
  void fail_start(const std::string& why, int status) override {
    log::drain_queue();
    startup_.fail(why, status);
  }
  void exit(int status) override {
    log::drain_queue();
    std::fflush(nullptr);
    ::_exit(status);
  }

  rt::Runtime& runtime_;
  const Config& config_;
  Startup& startup_;
  DaemonState state_;
  Handover handover_;
  MountWatch mount_;
  Monitor monitor_;
  HostBackend backend_;
  FuseFrontend frontend_;
  Daemon daemon_;
  rt::Periodic buffer_trim_{1s, [] { block::Buffer::trim(kTrimmedBytesPerSecond); }};
};

Result<void> check_settings(const Config& config, const std::string& mounted_uuid) {
  Handover handover(0);  // stays closed; it only receives the cluster's id
  MountWatch mount(configured_status(config));
  mount.follow(mounted_device(config.mountpoint));
  mount.refresh(config.start_timeout);
  HostBackend backend(config, handover, mount, Occasion::kReloadCheck);
  ETCFS_CHECK(backend.open());
  ETCFS_TRY(const meta::Super super, Preflight(config, backend).check_filesystem({}));
  if (!uuid_in_hex(super.uuid).starts_with(mounted_uuid))
    return invalid("the settings name another filesystem than the mounted one");
  const auto mounted = input::read_mount_settings(config.mountpoint);
  if (mounted && mounted->contains("cluster-id") && mounted->at("cluster-id") != "0" &&
      mounted->at("cluster-id") != std::to_string(handover.cluster_id()))
    return invalid("the settings name another etcd cluster than that of the mount");
  return backend.choose_fence_agent();
}

}  // namespace

int serve(const Config& config, Startup& startup, const Supervised& supervised) {
  start_log_queue(log::Writer::kPermanent);
  if (supervised.goes_on && startup.background())  // the supervisor may have missed a rotation
    log::between_lines([path = config.log_file] { redirect_to_log(path); });
  rt::Runtime runtime({.keep_cpus_awake = !config.power_saving, .measure_holds = true});
  const int status = ServingProcess(runtime, config, startup, supervised).run();
  log::drain_queue();
  return status;
}

// A reload reads the configuration file again and then kills the serving process. The new program
// therefore first proves that its settings lead to the filesystem that is mounted.
Result<void> check_reload(Config config, const std::string& uuid) {
  config.start_timeout = 5s;  // the supervisor waits for this check
  config.make_paths_absolute();
  Result<void> checked;
  rt::Runtime runtime;
  rt::Group group(runtime, "reload check");
  group.spawn([&] {
    checked = check_settings(config, uuid);
    runtime.stop();
  });
  runtime.run();
  return checked;
}

}  // namespace etcfs::daemon
