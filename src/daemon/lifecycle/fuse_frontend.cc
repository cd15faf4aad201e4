#include "daemon/lifecycle/fuse_frontend.h"

#include <fcntl.h>
#include <sys/mount.h>
#include <sys/sysmacros.h>
#include <unistd.h>

#include <cstdlib>
#include <sstream>

#include "base/log.h"
#include "block/identity.h"
#include "daemon/environment/confinement.h"
#include "daemon/environment/dead_mount.h"
#include "daemon/lifecycle/environment.h"
#include "daemon/mount.h"
#include "daemon/options/long_options.h"
#include "fuse/recovery/mount_guard.h"
#include "input/mounts.h"
#include "os/detached_mount.h"
#include "os/kernel_probe.h"

namespace etcfs::daemon {
namespace {

constexpr unsigned kReadAheadKib = 8192;
constexpr Nanos kInitTimeout = 10s;
constexpr Nanos kHostTimeout = 2s;  // for /run and the mount table
// The event loop itself waits this long where no fiber may run before the journal is sealed.
constexpr Nanos kUnsealedWait = 50ms;

// For tests; see SessionOptions.
unsigned die_one_in() {
  const char* text = kDieOneIn.value();
  return text ? static_cast<unsigned>(std::strtoul(text, nullptr, 10)) : 0;
}

os::KernelSupport kernel_support() {
  const Result<os::KernelSupport> probed = os::probe_kernel();
  if (!probed) ETCFS_LOG_INFO("cannot probe the kernel", log::field("why", probed.message()));
  if (probed && !probed->shows_stacks)
    ETCFS_LOG_WARN("cannot use the callers' kernel stacks; etcfsctl doctor names the effects");
  os::KernelSupport support = probed.value_or(os::KernelSupport{});
  if (kNoSyncfs.value()) {
    support.sends_syncfs = false;
    support.allows_writer = true;
  }
  return support;
}

dev_t parse_device(const std::string& text) {
  unsigned major_number = 0, minor_number = 0;
  char colon = 0;
  std::istringstream(text) >> major_number >> colon >> minor_number;
  return makedev(major_number, minor_number);
}

}  // namespace

bool FuseFrontend::is_connected() const {
  return !d_.state.unmounted() && os::is_connected(d_.supervised.fuse_fd);
}

bool FuseFrontend::is_fuseblk() const { return major(parse_device(device_)) != 0; }

Result<void> FuseFrontend::prepare() {
  holders_.open(d_.handover.memory(), d_.handover.previous());
  kernel_.host_locks()->keep_proxies_in(d_.supervised.proxy_store);
  const std::string& metrics = d_.config.metrics;
  if (!resumed())
    return metrics.empty() ? Result<void>() : d_.monitor.listen(metrics).context("--metrics");
  kernel_.attach(d_.supervised.fuse_fd);
  device_ = d_.handover.predecessor()->mount;
  record_.find(device_);
  // The filesystem starts before mount(), and must see who waits for these.
  if (!kernel_.host_locks()->proxies().empty())
    kernel_.host_locks()->set_mount({d_.config.mountpoint, device_});
  if (is_connected()) listeners_.spawn([this] { d_.monitor.listen_locally(device_); });
  // From now on, because a forced unmount during the join waits for the barrier.
  if (has_barrier(d_.supervised))
    serve_barrier(block::mount_signature(d_.handover.predecessor()->uuid));
  if (!metrics.empty())
    listeners_.spawn([this] {
      if (const Result<void> listening = d_.monitor.listen(d_.config.metrics); !listening)
        ETCFS_LOG_WARN("cannot serve metrics; continuing without them",
                       log::field("why", listening.message()));
    });
  d_.mount.follow(device_);
  d_.mount.refresh(d_.config.ttl / 8);
  return {};
}

void FuseFrontend::invalidate_inherited_pages() {
  const std::shared_ptr<const Predecessor> before = d_.handover.predecessor();
  if (auto summary = d_.handover.previous_summary())
    standby_ = std::make_unique<fuse::Standby>(d_.supervised.fuse_fd, d_.supervised.request_journal,
                                               std::move(*summary), before->fs);
  kernel_.invalidate_all(before->fs.pages);
}

void FuseFrontend::serve_barrier(const std::string& signature) {
  barrier_ = std::make_unique<fuse::SyncBarrier>(
      d_.runtime,
      fuse::SyncBarrier::Descriptors{d_.supervised.barrier[0], d_.supervised.barrier[1],
                                     d_.supervised.fuse_fd},
      signature);
}

Result<int> FuseFrontend::mount_anew(const std::string& signature) {
  const Config& config = d_.config;
  warn_about_confinement();
  detach_dead_mounts(config.mountpoint);
  LoopBacking backing{signature};
  const os::KernelSupport support = config.mount.fuseblk ? kernel_support() : os::KernelSupport{};
  if (!support.sends_syncfs && support.allows_writer) {
    backing.barrier = d_.supervised.barrier[0];
    serve_barrier(signature);
  }
  ETCFS_TRY(const int fd, mount_fuse(d_.supervised.fuse_fd, config.mountpoint, config.source,
                                     config.mount.kernel_flags(), config.mount.fuseblk,
                                     config.mount.kernel_data(), backing));
  device_ = mounted_device(config.mountpoint);
  asynchronous_release_ = !is_fuseblk() || support.releases_asynchronously;
  if (is_fuseblk() && !support.sends_syncfs && !barrier_)
    ETCFS_LOG_WARN(
        "this kernel sends no SYNCFS and forbids writing to a mounted device, so sync and syncfs "
        "do not wait for EtcFS: use etcfsctl sync");
  record_.make(device_);
  kernel_.attach(fd);  // before the first reply that the kernel may cache
  d_.mount.follow(device_);
  d_.mount.refresh(kHostTimeout);
  d_.monitor.listen_locally(device_);
  return fd;
}

void FuseFrontend::record_settings() {
  input::MountSettings settings = fixed_settings(d_.config);
  settings["localflocks"] = local_locks_ ? "true" : "false";
  if (d_.config.mount.relatime()) settings["access-times"] = "true";
  if (barrier_ && is_fuseblk()) settings["sync-barrier"] = "true";
  if (d_.mount.device_is_read_only()) settings["read-only-device"] = "true";
  settings["cluster-id"] = std::to_string(d_.handover.cluster_id());
  const MountRecords::Written written = record_.record_settings(device_, settings);
  if (resumed())
    written.wait_for(kUnsealedWait);
  else
    rt::await(written, rt::now() + kHostTimeout);
}

// The process exits next.
void FuseFrontend::report_loss(std::string_view line) { record_.add(line).wait_for(kHostTimeout); }

Result<void> FuseFrontend::mount(fs::Filesystem& fs, const std::string& uuid) {
  const Config& config = d_.config;
  Handover& handover = d_.handover;
  if (resumed()) {
    session_fd_ = ::fcntl(d_.supervised.fuse_fd, F_DUPFD_CLOEXEC, 3);
    if (session_fd_ < 0) return system_failure("mount point " + config.mountpoint);
  } else {
    const std::string signature = block::mount_signature(uuid);
    ETCFS_TRY(session_fd_, mount_anew(signature).context("mount point " + config.mountpoint));
  }
  if (!config.handover_dir.empty() && is_connected()) record_.adopt(device_);
  local_locks_ = handover.choose_local_locks(config.local_locks);
  if (local_locks_) ETCFS_LOG_INFO("localflocks: advisory locks do not exclude other nodes");
  record_settings();
  standby_.reset();
  handover.note_mount(device_);
  handover.note_summary(fs.summary());
  kernel_.set_mount({config.mountpoint, device_});
  if (!local_locks_) kernel_.host_locks()->set_mount({config.mountpoint, device_});
  holders_.set_mount(device_);
  session_ = std::make_unique<fuse::Session>(
      d_.runtime, fs,
      fuse::SessionOptions{.readdirplus = config.mount.readdirplus,
                           .soft = config.soft(),
                           .memory = handover.memory(),
                           .request_journal = d_.supervised.request_journal,
                           .losses = handover.losses(),
                           .tracker = &d_.monitor.tracker(),
                           .holders = &holders_,
                           .evictions = &kernel_.evictions(),
                           .barrier = is_fuseblk() ? barrier_.get() : nullptr,
                           .asynchronous_release = asynchronous_release_,
                           .page_bytes = static_cast<std::size_t>(::getpagesize()),
                           .local_locks = local_locks_,
                           .refuses_changes = d_.mount.device_is_read_only(),
                           .before_control = [this] { d_.mount.refresh(kHostTimeout); },
                           .die_one_in = die_one_in()});
  if (resumed()) session_->go_on(handover.init_request());
  summary_refresh_.emplace(1s, [this] {
    if (!d_.state.stopping()) d_.handover.note_summary(session_->summary());
  });
  return {};
}

Result<void> FuseFrontend::serve() {
  if (barrier_ && is_fuseblk())  // before the first change is acknowledged
    barrier_->start(parse_device(device_), [this] { session_->sync_for_barrier(); });
  warn_of_test_variables();
  session_->start(session_fd_, [this] { d_.state.note_unmounted(); });
  if (!session_->wait_ready(rt::now() + kInitTimeout))
    return Err(Reason::kTimeout, "the kernel did not finish the mount");
  const fuse::KernelFeatures& features = session_->kernel();
  kernel_.set_expire_entries(features.expire_entries);
  kernel_.set_protocol_minor(features.minor);
  kernel_.set_maps_direct(features.maps_direct);
  if (!features.expire_entries || !features.killpriv_v2)
    ETCFS_LOG_WARN(
        "this kernel lacks FUSE features, so shared directories and writes are slower; etcfsctl "
        "doctor lists them",
        log::field("fuse", features.minor));
  if (!resumed())
    rt::Worker()
        .submit([device = device_] { set_read_ahead(device, kReadAheadKib); })
        .wait_for(kUnsealedWait);
  if (d_.config.direct_rdwr && !features.maps_direct)
    ETCFS_LOG_WARN("option 'direct-rdwr' has no effect before Linux 6.6");
  return {};
}

void FuseFrontend::resume(fs::Filesystem& fs) {
  const bool all_found = fs.stop_holders([this](const std::vector<fs::LockedHandle>& locks) {
    return holders_.stop(locks, [this](fs::Handle handle) { return session_->is_closing(handle); });
  });
  session_->resume(fs, /*fail_changes=*/!all_found);
}

// A holder that is not found needs no alarm, because all its calls fail.
void FuseFrontend::kill_lock_holders(fs::Filesystem& fs) {
  holders_.stop(fs.locked_handles(), [](fs::Handle) { return true; });
}

void FuseFrontend::set_watchdog(Time expiry) { fuse::set_watchdog(d_.supervised.watchdog, expiry); }

void FuseFrontend::fail() {
  if (session_) session_->fail();
  kernel_.host_locks()->drop_proxies();
}

void FuseFrontend::refuse(Reason reason) {
  if (session_) session_->refuse(reason);
  kernel_.host_locks()->drop_proxies();  // not earlier: their waiters could change the directory
}

void FuseFrontend::release_unmount() {
  if (session_) session_->hold_unmount(false);
}

void FuseFrontend::unmount(bool force) {
  d_.mount.refresh(kHostTimeout);
  if (device_.empty() || d_.state.unmounted()) return;
  release_unmount();  // this process is the one that waits
  if (!daemon::unmount(d_.runtime, d_.mount.status().mountpoint, device_, force))
    ETCFS_LOG_WARN("the mount was busy: calls on its open files now fail");
  if (session_) session_->hold_unmount(true);
}

void FuseFrontend::stop() {
  if (session_) session_->stop();
  barrier_.reset();
  kernel_.detach();
  if (!session_) return;
  const auto& n = session_->counters();
  ETCFS_LOG_INFO("ended", log::field("node", d_.config.node), log::field("requests", n.requests),
                 log::field("reads", n.reads), log::field("fibers", n.fibers));
  session_.reset();
}

// If our mount is gone, another one may have its place and its device number.
void FuseFrontend::abort() {
  if (!is_connected()) return;
  if (!barrier_ && has_barrier(d_.supervised)) serve_barrier(block::mount_signature({}));
  abort_mount(d_.mount.status().mountpoint, device_);
}

}  // namespace etcfs::daemon
