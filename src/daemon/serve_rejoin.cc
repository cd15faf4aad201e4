// How a mount that has lost its epoch joins again, or stays failed.
#include "base/log.h"
#include "block/identity.h"
#include "daemon/loss_report.h"
#include "daemon/serve_impl.h"
#include "fs/rejoin/ended_epoch.h"

namespace etcfs::daemon {
namespace {

constexpr Nanos kPoll = 250ms;

bool is_readable(block::Device& device) {
  block::Buffer first = block::Buffer::allocate(kBlockBytes);
  return device.poll_size() && device.read(0, first.span());
}

}  // namespace

// After a reservation conflict the epoch still stands, and the kernel caches names and attributes
// under its locks until `deadline`. Joining earlier would release those locks.
void Daemon::wait_until_caches_expire(Time deadline) {
  const meta::RangeOp epoch{.key = meta::Keys(config_.fs_name).epoch(config_.node)};
  for (; runtime_.now() < deadline && !signalled_ && !gone_; rt::sleep_for(kPoll)) {
    const auto reply = kv_->range(epoch, Revision{}, deadline);
    if (!reply) continue;
    if (reply->kvs.empty() || reply->kvs[0].value != meta::encode_epoch(ended_->epoch)) return;
  }
}

// A volume that is attached again is a new block device, and another volume may get its old name.
Result<void> Daemon::reopen_device(const meta::Super& super) {
  auto opened = block::UringDevice::open(config_.device, {.allow_file = true});
  if (!opened) return invalid("it cannot be opened: " + std::string(reason_text(opened.error())));
  if (const Result<void> same = block::verify_device(**opened, super); !same)
    return invalid(std::string(reason_text(same.error())));
  if (!(*opened)->try_lock_node(config_.node).value_or(false))
    return invalid("it is locked under this node's name");
  ETCFS_TRY(fence_, fence_agent(config_, *kv_, **opened, Occasion::kMount));
  device_ = std::move(*opened);
  ETCFS_LOG_INFO("opened the device again", log::field("device", config_.device));
  return {};
}

bool Daemon::wait_for_device(const meta::Super& super) {
  for (std::string logged; !signalled_ && !gone_; rt::sleep_for(4 * kPoll)) {
    const Result<void> ready =
        is_readable(*device_) ? check_not_shut_out(config_) : reopen_device(super);
    if (ready) return true;
    const std::string why = ready.message();
    if (std::exchange(logged, why) != why)
      ETCFS_LOG_WARN("waiting for the device before joining again", log::field("why", why));
  }
  return false;
}

// The node has stopped. What it leaves is journaled, in case this process dies before the next one
// has taken it over.
void Daemon::retire_node() {
  ended_ = node_->retire();
  ended_journal_ = fs::keep(handover_.memory(), ended_->legacy);
  handover_.losses()->record_fence(0);
  node_.reset();
}

void Daemon::discard_ended_epoch() {
  if (!ended_) return;
  std::vector<Ino> lost;
  for (const fs::LegacyFile& file : ended_->legacy.files) lost.push_back(file.ino);
  report_lost_files(*ended_, {.files = lost}, handover_.losses());
  ended_.reset();
  ended_journal_.clear();
}

// The epoch is over, and a new one takes its place under the same mount. False: there is no new
// one, because the mount ends or stays failed, or its name is somebody else's now.
bool Daemon::rejoin() {
  if (node_->stream().history_lost()) {
    // Where blocks of files that etcd still knows have been used again, nobody can tell which.
    no_way_on_ = kHistoryLost;
    return false;
  }
  rejoining_ = true;
  session_->pause();
  node_->fs().abandon();
  if (!config_.rejoin) fail_mount();
  if (failed_) return false;
  const meta::Super super = node_->super();
  kernel_.let_go(true);
  session_->forget_filesystem();
  (void)node_->stop();
  const Time cached_until = node_->proven_until();
  retire_node();
  kernel_.let_go(false);
  while (device_->requests_in_flight() > 0) rt::sleep_for(kLockRetry);  // then their end is proven
  wait_until_caches_expire(cached_until);
  for (Nanos pause = kLockRetry; wait_for_device(super); pause = std::min<Nanos>(2 * pause, 1s)) {
    fenced_ = false;
    const Result<void> started =
        agree_on_fencing() ? make_node() : Result<void>(Reason::kUnavailable);
    if (started) {
      ended_.reset();
      ended_journal_.clear();
      if (node_->losses().files.empty() && node_->losses().locks == 0)
        ETCFS_LOG_WARN("this node was fenced; nothing is lost", log::field("node", config_.node));
      handover_.seal(*node_);
      resume_session();
      rejoining_ = false;
      if (!failed_)
        ETCFS_LOG_INFO("joined again; the mount is serving requests",
                       log::field("node", config_.node));
      return true;
    }
    ETCFS_LOG_WARN("cannot join again yet", log::field("reason", reason_name(started.error())),
                   log::field("why", reason_text(started.error())));
    if (!no_way_on_.empty()) break;
    rt::sleep_for(pause);
  }
  fenced_ = true;
  return false;
}

// No request is served before the holders of lost locks are stopped.
void Daemon::resume_session() {
  if (node_->losses().locks > 0) note_loss();
  if (failed_) return;
  const fs::StoppedHolders stopped = holders_.stop(
      node_->fs().lost_locks(), [this](fs::Handle handle) { return session_->is_closing(handle); });
  node_->fs().note_stopped(stopped);
  session_->resume(node_->fs(), /*fail_changes=*/stopped.unidentified);
}

void Daemon::note_loss() {
  if (config_.fail_on_loss) fail_mount();
}

void Daemon::fail_mount() {
  if (stopping_ || std::exchange(failed_, true)) return;
  handover_.note_failed();
  if (session_) session_->fail();
  changed_.notify_all();
}

// The node leaves the cluster, which frees its locks. The mount stays, so that programs do not
// write into the directory below it.
void Daemon::stay_failed() {
  ETCFS_LOG_ERROR(
      config_.rejoin
          ? "this mount has lost changes or locks, and fails all calls until it is mounted again "
            "(on-loss=fail)"
          : "this node was fenced, and fails all calls until it is mounted again (norejoin)",
      log::field("mountpoint", config_.mountpoint));
  session_->fail();
  // A holder that is not found needs no alarm, because all its calls fail.
  if (config_.lost_locks == fuse::LostLocks::kKill)
    holders_.stop(node_->fs().locked_handles(), [](fs::Handle) { return true; });
  data_lost_ = true;
  kernel_.let_go(fenced_);
  (void)node_->stop();
  session_->pause();
  session_->forget_filesystem();
  if (node_->fenced()) retire_node();
  node_.reset();
  discard_ended_epoch();
  changed_.wait([this] { return signalled_ || gone_; });
}

}  // namespace etcfs::daemon
