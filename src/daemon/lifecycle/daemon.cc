#include "daemon/lifecycle/daemon.h"

#include "base/log.h"
#include "daemon/serve.h"
#include "daemon/version.h"

namespace etcfs::daemon {
namespace {

constexpr Nanos kStopPatience = 60s;
constexpr Nanos kNextProcessWithin = 1s;  // after an exit with kTryAgain

}  // namespace

Daemon::Daemon(Deps deps)
    : d_(deps),
      member_({d_.config, d_.state, d_.handover, d_.backend, d_.frontend}),
      inherited_pages_(d_.config.ttl, d_.handover, member_, d_.frontend),
      background_(rt::Runtime::current(), "lifecycle") {}

int Daemon::run() {
  const Config& config = d_.config;
  background_.spawn([this] { enforce_stop_deadline(); });
  if (const Result<void> started = start(); !started) {
    if (d_.supervised.goes_on)
      exit_after_failed_resume(started.failure());
    else
      exit_after_failed_start(started.failure());
  }
  ETCFS_LOG_INFO("mounted", log::field("mountpoint", config.mountpoint),
                 log::field("fs", config.fs_name), log::field("node", config.node),
                 log::field("device", config.device), log::field("version", kVersion));
  d_.process.report_ready();
  d_.state.enter(Phase::kServing);

  if (const Result<void> served = serve(); !served && !d_.state.ending())
    ETCFS_LOG_ERROR("this node cannot rejoin the cluster; unmounting",
                    log::field("node", config.node), log::field("why", served.message()));
  const bool failed = d_.state.phase() == Phase::kFailed;
  const Result<void> written = stop();
  return exit_status(failed || !written);
}

Result<void> Daemon::start() {
  ETCFS_CHECK(d_.handover.open(d_.supervised));
  d_.handover.losses()->on_loss([this] { note_loss(); });
  if (d_.handover.inherits_failure()) d_.state.note_failure();
  if (d_.supervised.goes_on && !d_.handover.predecessor())
    return Err(kMountIsLost, "the recovery state of the previous serving process cannot be read");
  background_.spawn([this] { publish_lease(); });
  ETCFS_CHECK(d_.frontend.prepare());
  if (d_.supervised.goes_on) background_.spawn([this] { inherited_pages_.invalidate_when_due(); });
  ETCFS_CHECK(member_.join());
  return start_session();
}

Time Daemon::pages_valid_until() const {
  if (d_.handover.predecessor()) return inherited_pages_.valid_until();
  return stale_pages_ ? Time{} : member_.proven_until() - cluster::suspension_margin(d_.config.ttl);
}

// For a successor and for the mount guard. While this fiber runs, the watchdog does not expire,
// because this process then invalidates the kernel's caches itself. That can stop at a mapped page
// whose writeback waits for the device, so the guard helps if it takes long.
void Daemon::publish_lease() {
  const Nanos interval = d_.config.ttl / 16;
  for (;;) {
    if (member_.node()) d_.handover.note_proof(member_.proven_until());
    const Time begin = rt::now(), expiry = std::max(pages_valid_until(), begin + 2 * interval);
    if (!member_.node() || !member_.node()->is_suspending()) d_.frontend.set_watchdog(expiry);
    rt::sleep_for(interval);
    if (rt::now() >= expiry && d_.state.phase() == Phase::kServing)
      ETCFS_LOG_WARN("the serving process was stopped or blocked",
                     log::field("ms", (rt::now() - begin) / 1ms));
  }
}

Result<void> Daemon::start_session() {
  Node& node = *member_.node();
  const bool resumed = d_.supervised.goes_on;
  ETCFS_CHECK(d_.frontend.mount(node.fs(), node.super().uuid));
  inherited_pages_.hand_over();
  stale_pages_ = resumed && node.generation() == 0 && !d_.handover.predecessor()->fs.pages.empty();
  if (resumed) {
    d_.frontend.pages_are_stale(stale_pages_);
    d_.handover.seal(node, stale_pages_);  // only the new journal records the next request
  }
  const bool new_epoch = resumed && node.generation() == 0;
  const bool paused = d_.state.must_fail() || new_epoch || !node.fs().lost_locks().empty();
  if (paused) {
    d_.frontend.pause();
    d_.frontend.forget_filesystem();
  }
  if (d_.state.must_fail()) d_.frontend.fail();
  ETCFS_CHECK(d_.frontend.serve());
  if (!resumed) d_.handover.seal(node);
  if (paused) resume_session();
  if (stale_pages_) {
    node.fs().drop_noted_pages();
    stale_pages_ = false;
    d_.handover.seal(node);
    d_.frontend.pages_are_stale(false);
  }
  return {};
}

void Daemon::exit_after_failed_start(const Err& failure) {
  (void)stop();
  ETCFS_LOG_WARN("the node failed to start", log::field("why", failure.message()));
  d_.process.fail_start(failure.message(), d_.config.helper ? kMountFailed : kFailedToStart);
}

// The mount and the journal stay as they are for the next process, unless there is to be none. That
// process may fail just as early, so this one stays for the inherited pages if they are due soon.
void Daemon::exit_after_failed_resume(const Err& failure) {
  const bool lost = failure.reason() == kMountIsLost;
  if (!lost && !d_.supervised.last_try) {
    ETCFS_LOG_WARN("cannot resume the mount yet; retrying", log::field("why", failure.message()));
    inherited_pages_.await_if_due_by(rt::now() + kNextProcessWithin);
    return d_.process.exit(kTryAgain);
  }
  ETCFS_LOG_ERROR("cannot resume the mount: exiting; uncommitted changes are lost",
                  log::field("why", failure.message()));
  d_.frontend.report_loss(failure.message() + ": uncommitted changes are lost");
  inherited_pages_.await_if_due_by(Time::max());  // an aborted mount keeps its page cache
  d_.frontend.abort();
  d_.process.exit(lost ? kWasFenced : kLeftInHaste);
}

// Returns when the daemon is to stop. Fails if a fenced node has not rejoined.
Result<void> Daemon::serve() {
  DaemonState& state = d_.state;
  for (;;) {
    state.wait([&] { return state.ending() || member_.fenced() || state.must_fail(); });
    if (state.ending()) return {};
    if (!member_.fenced()) break;
    ETCFS_CHECK(member_.check_history());
    state.enter(Phase::kRejoining);
    d_.frontend.pause();
    member_.node()->fs().abandon();
    if (!d_.config.rejoin) {
      kill_lock_holders();  // before they can act on an error
      fail_mount();
    }
    if (state.must_fail()) break;
    ETCFS_CHECK(rejoin());
  }
  if (!state.ending()) stay_failed();
  return {};
}

Result<void> Daemon::rejoin() {
  d_.frontend.forget_filesystem();
  ETCFS_CHECK(member_.rejoin());
  resume_session();
  d_.state.enter(Phase::kServing);
  if (!d_.state.must_fail())
    ETCFS_LOG_INFO("joined again; the mount is serving requests",
                   log::field("node", d_.config.node));
  return {};
}

void Daemon::resume_session() {
  if (member_.node()->losses().locks > 0) note_loss();
  if (!d_.state.must_fail()) d_.frontend.resume(member_.node()->fs());
}

void Daemon::note_loss() {
  if (d_.config.on_loss == Config::OnLoss::kFail) fail_mount();
}

void Daemon::fail_mount() {
  if (!d_.state.note_failure()) return;
  d_.handover.note_failed();
  d_.frontend.fail();
}

void Daemon::kill_lock_holders() {
  if (d_.config.lost_locks == fuse::LostLocks::kKill && !std::exchange(holders_killed_, true))
    d_.frontend.kill_lock_holders(member_.node()->fs());
}

// The node leaves the cluster, which frees its locks. The mount stays, so that programs do not
// write into the directory below it.
void Daemon::stay_failed() {
  d_.state.enter(Phase::kFailed);
  ETCFS_LOG_ERROR(
      d_.config.rejoin
          ? "this mount has lost changes or locks, and fails all calls until it is mounted again "
            "(on-loss=fail)"
          : "this node was fenced, and fails all calls until it is mounted again (norejoin)",
      log::field("mountpoint", d_.config.mountpoint));
  kill_lock_holders();
  d_.frontend.skip_page_waits(member_.fenced());
  (void)member_.stop();
  d_.frontend.pause();
  d_.frontend.forget_filesystem();
  member_.discard_fenced_epoch();
  member_.destroy_node();
  d_.state.wait([this] { return d_.state.ending(); });
}

// Fails if data could not be written back. The node may be fenced at each blocking step.
Result<void> Daemon::stop() {
  d_.state.enter(Phase::kStopping);
  if (member_.fenced()) d_.frontend.refuse(Reason::kFenced);
  d_.frontend.unmount(/*force=*/member_.fenced());
  // Requests still arrive if the mount was busy.
  d_.frontend.refuse(member_.fenced() ? Reason::kFenced : Reason::kShutdown);
  if (d_.state.unmounted() && member_.node() && !member_.fenced() && member_.node()->fs().sync())
    d_.state.enter(Phase::kLeaving);
  Result<void> written = member_.stop();
  member_.discard_fenced_epoch();
  d_.frontend.stop();
  return written;
}

// A stop must not last for as long as etcd is unreachable, whichever phase it has interrupted.
void Daemon::enforce_stop_deadline() {
  d_.state.wait([this] { return d_.state.ending(); });
  const Time begin = rt::now();
  do {
    rt::sleep_for(1s);
    // With all data safe, umount need not wait for an unreachable etcd to record the departure.
    if (d_.state.phase() == Phase::kLeaving && rt::now() > member_.proven_until())
      d_.frontend.release_unmount();
  } while (rt::now() - std::max(begin, member_.proven_until()) < kStopPatience);
  ETCFS_LOG_ERROR(
      "etcd does not answer: exiting without leaving the cluster; uncommitted changes are lost",
      log::field("node", d_.config.node));
  member_.report_uncommitted();
  d_.frontend.report_loss("etcd does not answer: uncommitted changes are lost");
  d_.frontend.abort();
  d_.process.exit(kLeftInHaste);
}

int Daemon::exit_status(bool data_lost) {
  const bool fenced = member_.fenced();
  member_.destroy_node();
  if (fenced) {
    d_.frontend.report_loss("the node had been fenced; its log says what is lost");
    return kWasFenced;
  }
  if (d_.handover.losses()->has_unreported())
    d_.frontend.report_loss("unsynced data was lost while it was mounted; see the node's log");
  if (!data_lost) return kClean;
  d_.frontend.report_loss("write-back failed: unsynced data is lost");
  return kDataLost;
}

void Daemon::on_stop_signal(int signal) {
  using enum DaemonState::SignalAction;
  switch (d_.state.note_signal(rt::now())) {
    case kIgnore:
      break;
    case kStop:
      ETCFS_LOG_INFO("shutting down on a signal", log::field("signal", signal));
      // A new mount has acknowledged nothing yet, and ends with the process.
      if (d_.state.phase() != Phase::kStarting || d_.supervised.goes_on) break;
      d_.frontend.abort();
      d_.process.fail_start("ended by a signal while starting", kFailedToStart);
      break;
    case kContinueStopping:  // systemd, for one, sends SIGTERM after umount
      ETCFS_LOG_INFO("already shutting down; another signal forces an immediate exit",
                     log::field("signal", signal));
      break;
    case kForceExit:
      ETCFS_LOG_ERROR(
          "forced shutdown by a second signal, without leaving the cluster: uncommitted changes "
          "are lost");
      d_.frontend.report_loss("forced shutdown: uncommitted changes are lost");
      d_.process.exit(kLeftInHaste);
  }
}

Monitor::Subject Daemon::monitored() const {
  using enum Monitor::Phase;
  Monitor::Phase phase =
      member_.fenced() || d_.state.phase() == Phase::kRejoining ? kFenced : kServing;
  if (d_.state.phase() == Phase::kStarting) phase = kStarting;
  if (d_.state.must_fail()) phase = kFailed;
  if (d_.state.ending()) phase = kStopping;
  return {phase, member_.node(), d_.frontend.running_handlers()};
}

}  // namespace etcfs::daemon
