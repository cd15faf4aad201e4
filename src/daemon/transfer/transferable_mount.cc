#include "daemon/transfer/transferable_mount.h"

#include <poll.h>
#include <sys/prctl.h>
#include <sys/sysmacros.h>
#include <sys/wait.h>

#include <chrono>
#include <filesystem>

#include "base/log.h"
#include "daemon/environment/dead_mount.h"
#include "daemon/serve.h"
#include "daemon/transfer/container_process.h"
#include "daemon/transfer/holder_directory.h"
#include "daemon/upgrade.h"
#include "input/mounts.h"
#include "os/descriptor_messages.h"
#include "os/namespace_pin.h"
#include "os/own_files.h"

namespace etcfs::daemon {
namespace {

using namespace std::chrono_literals;
using WallTimer = std::chrono::steady_clock;  // layout: the supervisor has no runtime

constexpr Nanos kSuccessorInterval = 2ms, kStandbyInterval = 50ms;
constexpr Nanos kYieldTimeout = 1s;  // for the successor to take the lock
constexpr Nanos kHandoverRetry = 5s;
constexpr Nanos kFailedStartBackoff = 60s;

// A container runtime makes a new device node for each container. The lock that proves the end of a
// process's I/O belongs to the node, so all containers must open the same one.
std::string host_device_node(const std::string& path) {
  struct stat given {
  }, shared{};
  std::error_code ignored;
  if (::stat(path.c_str(), &given) != 0 || !S_ISBLK(given.st_mode)) return path;
  const auto link = fmt::format("/sys/dev/block/{}:{}", major(given.st_rdev), minor(given.st_rdev));
  const std::string node = "/dev" / std::filesystem::read_symlink(link, ignored).filename();
  const bool same_disk = ::stat(node.c_str(), &shared) == 0 && S_ISBLK(shared.st_mode) &&
                         shared.st_rdev == given.st_rdev;
  return same_disk && (shared.st_dev != given.st_dev || shared.st_ino != given.st_ino) ? node
                                                                                       : path;
}

// Runs in the mount guard after its supervisor was killed. If the result is false, the guard has
// the lock until it exits.
bool is_held_elsewhere(const std::string& directory) {
  constexpr int kLockTries = 100, kLockPauseMs = 10;
  static HolderDirectory holders;
  if (!holders.open(directory)) return false;
  for (int i = 0; i < kLockTries; i++, ::poll(nullptr, 0, kLockPauseMs)) {
    if (!holders.try_lock()) continue;
    if (const auto found = holders.fetch(); found.certain) return found.mount.has_value();
    holders.unlock();
  }
  return true;
}

// Proves in a child process that our settings reach the mounted filesystem, so that a wrong
// configuration does not displace an owner that works. It repeats a failed check.
class SettingsCheck {
 public:
  explicit SettingsCheck(WallTimer::time_point start) : next_try_(start) {}
  ~SettingsCheck() {
    if (child_ > 0) ::kill(child_, SIGKILL);  // the supervisor reaps it
  }
  SettingsCheck(const SettingsCheck&) = delete;

  bool has_passed(const Config& config, const HeldMount& mount) {
    if (int status = -1; child_ > 0 && ::waitpid(child_, &status, WNOHANG) != 0) {
      child_ = -1;
      passed_ = status == 0;
      next_try_ = WallTimer::now() + kHandoverRetry;
    }
    if (!passed_ && child_ < 0 && WallTimer::now() >= next_try_) child_ = ::fork();
    if (child_ == 0) run(config, uuid_of(mount.borrow()));
    return passed_;
  }

 private:
  [[noreturn]] static void run(const Config& config, const std::string& uuid) {
    ::prctl(PR_SET_PDEATHSIG, SIGKILL);
    os::keep_only_files({});
    const Result<void> fit = check_reload(config, uuid);
    if (!fit) ETCFS_LOG_WARN("cannot take the mount over yet", log::field("why", fit.message()));
    std::fflush(nullptr);
    ::_exit(fit ? 0 : 1);
  }

  WallTimer::time_point next_try_;
  pid_t child_ = -1;
  bool passed_ = false;
};

// Decides when this process owns the mount.
class Ownership {
 public:
  explicit Ownership(const Config& config) : config_(config), ready_(config.ready_file) {
    for (const Result<void>& step : {holders_.open(config.handover_dir), ready_.reset()})
      if (!step) fail(step.message());
  }

  // Waits for the lock. Returns the mount's descriptors, which are unset if there is no mount yet,
  // or nothing if this process should exit.
  std::optional<Supervised> acquire() {
    const bool yielded = mount_.has_value();
    const auto begin = WallTimer::now();
    if (yielded) served_before_ = last_to_serve(mount_->borrow());
    holders_.unlock();
    SettingsCheck check(yielded ? begin + kFailedStartBackoff : begin);
    for (Role role = Role::kStandby;;) {
      const bool locked = yielded ? WallTimer::now() >= begin + kYieldTimeout && holders_.try_lock()
                                  : try_first_lock(role);
      const bool certain = refresh_mount();
      if (!mount_ && (has_served_ || stop_at_)) return std::nullopt;
      if (locked && certain) break;
      holders_.unlock();
      if (mount_) {
        holders_.follow_owner(*mount_);
        const bool fit = !stop_at_ && !has_served_ && check.has_passed(config_, *mount_);
        role = fit && !config_.standby ? Role::kSuccessor : Role::kStandby;
        if (holders_.announce(role) && fit && config_.standby) ready_.create();
        holders_.send_copies(*mount_);
        if (stop_at_ && holders_.other_roles().contains(Role::kOwner)) return std::nullopt;
      }
      if (wait_for_stop_signal(role == Role::kSuccessor ? kSuccessorInterval : kStandbyInterval))
        defer_stop();
    }
    if (!mount_) return Supervised();
    if (mount_->proxy_store.get() < 0) mount_->proxy_store = block::Fd(os::open_descriptor_store());
    // If our own handover has failed, serve for a while before the next try.
    if (yielded && last_to_serve(mount_->borrow()) == served_before_)
      no_yield_before_ = WallTimer::now() + kHandoverRetry;
    require_compatible();  // a newer program may have served meanwhile
    served_before_ = last_to_serve(mount_->borrow());
    ETCFS_LOG_INFO("taking over the mount", log::field("mountpoint", config_.mountpoint));
    detached_ = mounted_device(config_.mountpoint).empty();
    if (detached_) ETCFS_LOG_WARN("the mount is detached: writing its data back and ending it");
    return mount_->borrow();
  }

  // Runs periodically while this process has the lock.
  Supervision::Order attend(const Supervised& supervised) {
    using enum Supervision::Order;
    const bool serves = last_to_serve(supervised) > served_before_;
    if (!mount_ && !serves) return kServe;
    if (!mount_) mount_ = HeldMount::copy_of(supervised, identity());
    if (holders_.announce(serves ? Role::kOwner : Role::kStarting) && serves) {
      has_served_ = true;
      ready_.create();
    }
    holders_.send_copies(*mount_);
    if (detached_) return kStop;
    // A first start may take a TTL, and is not interrupted. After a failure, another process tries.
    if (!serves && supervised.starts == 1) return kServe;
    const std::set<Role> others = holders_.other_roles();
    const auto now = WallTimer::now();
    if (others.contains(Role::kSuccessor) ||
        ((stop_at_ || !serves) && others.contains(Role::kStandby)))
      return now >= no_yield_before_ ? kYield : kServe;
    return stop_at_ && now >= *stop_at_ ? kStop : kServe;
  }

  // Returns false if there is no reason to wait for a successor.
  bool defer_stop() {
    if (stop_at_) return false;
    stop_at_ = WallTimer::now() + config_.handover_wait;
    if (mount_) ETCFS_LOG_INFO("stopping once another etcfs has the mount, or after handover-wait");
    return mount_.has_value();
  }

  void end_mount() {
    if (mount_) mount_->end();
  }

 private:
  [[noreturn]] void fail(const std::string& why) {
    holders_.withdraw();
    Startup().fail(why, kFailedToStart);
  }

  // A standby lets a successor go first, and with --standby it makes no new mount.
  bool try_first_lock(Role role) {
    if ((config_.standby && !mount_) || !holders_.try_lock()) return false;
    return role == Role::kSuccessor || !holders_.other_roles().contains(Role::kSuccessor);
  }

  std::string identity() const {
    return fmt::format("fs={} node={} fuseblk={} mountpoint={}", config_.fs_name, config_.node,
                       config_.mount.fuseblk, config_.mountpoint);
  }

  void require_compatible() {
    const std::string subject = "cannot take over the mount of " + config_.handover_dir + ": ";
    if (mount_->identity != identity())
      fail(subject + "it has " + mount_->identity + ", but the settings say " + identity());
    if (!has_our_layout(mount_->borrow()))
      fail(subject +
           "this version cannot read its shared memory; unmount it while the previous "
           "version serves it");
  }

  // Returns false if there may be a mount that this process does not hold.
  bool refresh_mount() {
    if (mount_ && mount_->has_ended()) {
      holders_.withdraw();
      mount_.reset();
      return false;
    }
    if (mount_) return true;
    auto fetched = holders_.fetch();
    mount_ = std::move(fetched.mount);
    if (mount_) require_compatible();
    if (mount_ && mount_->lacks_barrier)
      ETCFS_LOG_ERROR(
          "release 0.2 has dropped the sync barrier: sync does not wait until a remount");
    return fetched.certain;
  }

  const Config& config_;
  HolderDirectory holders_;
  ReadyFile ready_;
  std::optional<HeldMount> mount_;
  std::uint64_t served_before_ = 0;
  bool has_served_ = false, detached_ = false;
  std::optional<WallTimer::time_point> stop_at_;
  WallTimer::time_point no_yield_before_;
};

// A killed thread that is blocked in the kernel can keep the connection of a lost mount open.
void abort_lost_mount(const Config& config) {
  const auto settings = input::recorded_settings(mounted_device(config.mountpoint));
  if (settings && settings->contains("handover-dir") &&
      settings->at("handover-dir") == config.handover_dir)
    abort_if_hung(config.mountpoint);
}

}  // namespace

Result<void> resolve_transferable_paths(Config& config) {
  const bool exists = ::mkdir(config.mountpoint.c_str(), 0755) == 0 || errno == EEXIST;
  const std::string point = exists ? canonical_path(config.mountpoint) : "";
  if (point.empty()) return system_failure("mount point " + config.mountpoint);
  config.mountpoint = point;
  config.device = host_device_node(config.device);
  return {};
}

int supervise_transferable(const Config& config, Supervision how,
                           const std::function<void()>& before_new_mount) {
  os::pin_mount_namespace();
  Ownership ownership(config);
  how.attend = [&](const Supervised& supervised) { return ownership.attend(supervised); };
  how.defer_stop = [&] { return ownership.defer_stop(); };
  how.on_end = [&] { ownership.end_mount(); };
  how.is_held_elsewhere = [&] { return is_held_elsewhere(config.handover_dir); };
  how.can_upgrade = [](const Supervised&) {
    ETCFS_LOG_WARN("reload refused",
                   log::field("why", "start another etcfs with the same handover-dir instead"));
    return false;
  };
  while (const auto mount = ownership.acquire()) {
    if (mount->fuse_fd < 0) {
      abort_lost_mount(config);
      before_new_mount();
    }
    how.left = *mount;
    Startup foreground;
    if (const int status = supervise(foreground, how); status != kYielded) return status;
    ETCFS_LOG_INFO("yielded the mount to another etcfs");
  }
  return kClean;
}

}  // namespace etcfs::daemon
