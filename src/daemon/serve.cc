#include "daemon/serve.h"

#include <poll.h>
#include <signal.h>
#include <sys/signalfd.h>
#include <unistd.h>

#include <algorithm>
#include <memory>
#include <string>
#include <utility>

#include "base/log.h"
#include "daemon/loss_report.h"
#include "daemon/mount.h"
#include "daemon/serve_impl.h"
#include "daemon/version.h"
#include "rt/rt.h"

namespace etcfs::daemon {
namespace {

constexpr auto kOneSignal = 500ms;
constexpr auto kStopPatience = 60s;
constexpr auto kNextTry = 1s;  // by then the next successor has begun, at the latest

}  // namespace

// As fs::LeaseMonitor has it: from there on the kernel must have nothing more. With the epoch
// also its proof goes on; another epoch's says nothing of what the kernel has.
Time Daemon::pages_until() const {
  if (!handover_.predecessor())
    return Time::max();  // not even that could be read: the next one will
  const bool goes_on = node_ && node_->generation() > 0;
  const Time proven = goes_on ? node_->proven_until() : Time{};
  return std::max(handover_.predecessor()->proven_until, proven) - config_.ttl / 4;
}

// Else others may have written over what is read here, while no process comes to serve.
void Daemon::drop_pages_without_proof() {
  const std::shared_ptr<const Predecessor> before = handover_.predecessor();
  while (!session_ && runtime_.now() < pages_until()) rt::sleep_until(pages_until());
  if (session_) return;  // who goes on sees to it
  ETCFS_LOG_WARN(
      "the lease was not renewed in time after a restart: invalidating the kernel's caches");
  if (auto summary = handover_.previous_summary())
    standby_ = std::make_unique<fuse::Standby>(supervised_.fuse_fd, supervised_.request_journal,
                                               std::move(*summary), before->fs);
  kernel_.invalidate_all(before->fs.pages);
  pages_dropped_ = true;
  changed_.notify_all();
}

void Daemon::tell_successor() {
  for (;; rt::sleep_for(config_.ttl / 16))
    if (node_) handover_.note_proof(node_->proven_until());
}

bool Daemon::mount_is_ours() const {
  pollfd connection{supervised_.fuse_fd, 0, 0};
  return !gone_ && ::poll(&connection, 1, 0) == 0;  // POLLERR: it was unmounted
}

// Where it is gone, another one may stand in its place, under its number.
void Daemon::abort_our_mount() {
  if (mount_is_ours()) abort_mount(config_.mountpoint, mounted_);
}

// An end that needs etcd must not last for as long as etcd is away, whatever the node was doing.
void Daemon::end_in_time() {
  const Time begin = runtime_.now();
  for (;;) {
    rt::sleep_for(1s);
    const Time proven = node_ ? node_->proven_until() : begin;
    // With all data safe, umount need not wait for an unreachable etcd to record the departure.
    if (synced_ && session_ && runtime_.now() > proven) session_->hold_unmount(false);
    if (runtime_.now() - std::max(begin, proven) < kStopPatience) continue;
    ETCFS_LOG_ERROR(
        "etcd does not answer: exiting without leaving the cluster; uncommitted changes are lost",
        log::field("node", config_.node));
    discard_ended_epoch();
    if (started_ && node_ && !rejoining_)
      log_lost_files(node_->fs(), node_->fs().uncommitted_inodes());
    mount_record_.add("etcd does not answer: uncommitted changes are lost");
    abort_our_mount();
    std::fflush(nullptr);
    ::_exit(kLeftInHaste);
  }
}

// In reverse. With the mount gone nobody asks any more; where it was busy or the node was fenced,
// what still comes is refused.
void Daemon::stop() {
  stopping_ = true;
  begin_to_end();
  if (fenced_ && session_) session_->refuse(Reason::kFenced);
  if (!mounted_.empty() && !gone_) {
    if (session_) session_->hold_unmount(false);  // this process is the one that waits
    if (!unmount(runtime_, config_.mountpoint, mounted_, /*force=*/fenced_))
      ETCFS_LOG_WARN("the mount was busy: calls on its open files now fail");
    if (session_) session_->hold_unmount(true);
  }
  if (session_ && !fenced_) session_->refuse(Reason::kShutdown);
  if (started_ && node_ && gone_ && !fenced_) synced_ = static_cast<bool>(node_->fs().sync());
  if (node_ && !node_->stop()) data_lost_ = true;
  if (started_ && node_ && fenced_) retire_node();
  discard_ended_epoch();
  if (session_) session_->stop();
  kernel_.detach();
}

// A successor that does not start. The mount waits, and what has been left stays for the next try,
// unless there is to be none. The next one may fail as soon as this one: so whoever is there when
// the kernel's pages must go sees to that.
void Daemon::cannot_go_on(const std::string& why) {
  const auto await_dropped_pages = [this] {
    changed_.wait_until(std::max(pages_until(), runtime_.now()) + config_.ttl / 4,
                        [this] { return pages_dropped_; });
  };
  if (!no_way_on_.empty() || supervised_.last_try) {
    ETCFS_LOG_ERROR("cannot resume the mount: exiting; uncommitted changes are lost",
                    log::field("why", why));
    mount_record_.add(why + ": uncommitted changes are lost");
    if (handover_.predecessor()) await_dropped_pages();  // an aborted mount keeps its page cache
    abort_our_mount();
    std::fflush(nullptr);
    ::_exit(no_way_on_.empty() ? kLeftInHaste : kWasFenced);
  }
  ETCFS_LOG_WARN("cannot resume the mount yet; retrying", log::field("why", why));
  if (runtime_.now() + kNextTry >= pages_until()) await_dropped_pages();
  std::fflush(nullptr);
  ::_exit(kTryAgain);
}

int Daemon::run() {
  const Result<void> started = start();
  const std::string why = started ? "" : started.message();
  if (!why.empty() && resumed_) cannot_go_on(why);
  if (!why.empty()) {
    stop();
    ETCFS_LOG_WARN("the node failed to start", log::field("why", why));
    startup_.fail(why, config_.helper ? kMountFailed : kFailedToStart);
  }
  ETCFS_LOG_INFO("mounted", log::field("mountpoint", config_.mountpoint),
                 log::field("fs", config_.fs_name), log::field("node", config_.node),
                 log::field("device", config_.device), log::field("version", kVersion));
  startup_.ready();
  started_ = true;
  do {
    changed_.wait([this] { return signalled_ || gone_ || fenced_ || failed_; });
  } while (!signalled_ && !gone_ && fenced_ && rejoin());
  if (failed_ && !signalled_ && !gone_ && no_way_on_.empty()) stay_failed();
  if (fenced_ && !signalled_ && !gone_) {
    ETCFS_LOG_ERROR("this node cannot rejoin the cluster; unmounting",
                    log::field("node", config_.node), log::field("why", no_way_on_));
  }
  stop();
  const auto& n = session_->counters();
  ETCFS_LOG_INFO("ended", log::field("node", config_.node), log::field("requests", n.requests),
                 log::field("reads", n.reads), log::field("fibers", n.fibers));
  session_.reset();
  node_.reset();
  kv_.reset();
  device_.reset();
  if (fenced_) mount_record_.add("the node had been fenced; its log says what is lost");
  if (fenced_) return kWasFenced;
  if (handover_.losses()->has_unreported())
    mount_record_.add("unsynced data was lost while it was mounted; see the node's log");
  if (!data_lost_) return kClean;
  mount_record_.add("write-back failed: unsynced data is lost");
  return kDataLost;
}

void Daemon::on_signal(int signal) {
  if (signal == SIGHUP) {
    if (startup_.background() && !config_.log_file.empty()) redirect_to_log(config_.log_file);
    return;
  }
  // From the supervisor and directly, by who signals them all: that is one.
  const Time before = std::exchange(last_signal_, runtime_.now());
  if (before != Time{} && last_signal_ - before < kOneSignal) return;
  if ((stopping_ || signalled_) && ++signals_while_stopping_ + (signalled_ ? 1 : 0) >= 2) {
    ETCFS_LOG_ERROR(
        "forced shutdown by a second signal, without leaving the cluster: uncommitted changes are "
        "lost");
    mount_record_.add("forced shutdown: uncommitted changes are lost");
    ::_exit(kLeftInHaste);
  }
  if (stopping_) {  // after umount: systemd, for one, sends SIGTERM then
    ETCFS_LOG_INFO("already shutting down; another signal forces an immediate exit",
                   log::field("signal", signal));
    return;
  }
  ETCFS_LOG_INFO("shutting down on a signal", log::field("signal", signal));
  // Nothing has been acknowledged yet, and whatever of the mount stands ends with the process.
  if (!started_ && !resumed_) startup_.fail("ended by a signal while starting", kFailedToStart);
  signalled_ = true;
  begin_to_end();
  changed_.notify_all();
}

int serve(Config config, Startup& startup, const Supervised& supervised) {
  rt::Runtime runtime({.keep_cpus_awake = !config.power_saving});
  int status = 0;
  {
    rt::Group group(runtime, "daemon");
    Daemon daemon(runtime, std::move(config), startup, supervised);
    sigset_t signals;
    sigemptyset(&signals);
    for (int s : {SIGTERM, SIGINT, SIGHUP}) sigaddset(&signals, s);
    const int fd = ::signalfd(-1, &signals, SFD_NONBLOCK | SFD_CLOEXEC);
    ETCFS_ASSERT(fd >= 0);
    runtime.add_poll(fd, [&daemon, fd] {
      signalfd_siginfo info{};
      while (::read(fd, &info, sizeof info) == sizeof info)
        daemon.on_signal(static_cast<int>(info.ssi_signo));
    });
    group.spawn([&] {
      status = daemon.run();
      runtime.stop();
    });
    runtime.run();
    runtime.remove_poll(fd);
    ::close(fd);
  }
  return status;
}

}  // namespace etcfs::daemon
