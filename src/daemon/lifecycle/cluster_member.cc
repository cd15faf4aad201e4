#include "daemon/lifecycle/cluster_member.h"

#include <algorithm>

#include "base/log.h"
#include "cluster/margin.h"
#include "cluster/outage.h"
#include "daemon/lifecycle/environment.h"
#include "daemon/loss_report.h"
#include "daemon/version.h"
#include "fs/rejoin/ended_epoch.h"
#include "input/advice.h"
#include "rt/periodic.h"

namespace etcfs::daemon {
namespace {

constexpr Nanos kShortPause = 5ms, kEpochPoll = 250ms, kLongestPause = 1s;
constexpr const char* kHistoryLost =
    "etcd has lost committed data; see docs/runbooks/backup-and-restore.md";

NodeConfig node_settings(const Config& config) {
  NodeConfig node;
  node.fs_name = config.fs_name;
  node.name = config.node;
  node.membership.ttl = config.ttl;
  node.membership.beat_interval = std::min<Nanos>(500ms, config.ttl / 6);
  node.membership.longest_request = config.longest_request;
  node.membership.version = kVersion;
  node.membership.mountpoint = config.mountpoint;
  node.membership.source = config.source;
  node.fs.soft = node.locks.soft = config.soft();
  node.etcd.quota_bytes = config.etcd_quota;
  node.etcd.use_reported_quota = !config.given.contains("etcd-quota");
  node.etcd.external_compaction = config.external_compaction;
  node.fencing.time_limit = config.fence_timeout;
  node.locks.in_place_grace = cluster::deadline_margin(config.ttl) + config.longest_request;
  node.fs.sync = config.mount.sync;
  node.fs.stop_lock_holders = config.lost_locks != fuse::LostLocks::kReport;
  node.fs.refuse_dependents = config.on_loss != Config::OnLoss::kContinue;
  node.fs.direct_rdwr = config.direct_rdwr;
  node.fs.relatime = config.mount.relatime();
  node.fs.dirty_bytes = config.caches().dirty_bytes;
  if (config.scrub)
    node.scrub = cluster::scrub::Options{.interval = config.scrub_interval,
                                         .key_rate = config.scrub_rate,
                                         .read_data = config.scrub_data,
                                         .data_rate = config.scrub_data_rate,
                                         .data_interval = config.scrub_data_interval};
  node.discard = config.discard;
  node.fs.cached_inodes = config.caches().cached_inodes;
  node.fs.mover.rate = config.mover_rate;
  if (const char* text = kScheduleHour.value())
    node.fs.schedule_hour = std::chrono::seconds(std::max(std::strtol(text, nullptr, 10), 1L));
  node.metrics = !config.metrics.empty();
  node.metrics_volumes = config.metrics_volumes;
  return node;
}

// Fails with kMountIsLost if an existing mount cannot survive this failure of Node::start().
Result<void> check_retryable(Reason reason, const std::string& fs_name) {
  switch (reason) {
    case Reason::kBusy:
      return Err(kMountIsLost, "another process has this node's name");
    case Reason::kNotFound:
      return Err(kMountIsLost, "the filesystem is not in etcd any more");
    case Reason::kWrongDevice:
      return Err(
          kMountIsLost,
          "another filesystem has the name '" + fs_name +
              "' now, or another one is on the device, or the device or etcd is a stale copy");
    case Reason::kNotSupported:
      return Err(kMountIsLost,
                 "the filesystem was upgraded to features that this mount lacks; mount it again");
    case Reason::kCorrupt:
      return Err(kMountIsLost, kHistoryLost);
    default:
      return {};
  }
}

}  // namespace

NodeConfig ClusterMember::node_config() {
  NodeConfig node = node_settings(d_.config);
  d_.backend.describe_host(node);
  node.uuid = uuid_;
  node.ended = ended_;
  node.membership.features = d_.handover.mount_features();
  node.membership.device_answers = [this] {
    block::Buffer first = block::Buffer::allocate(kBlockBytes);
    return d_.backend.device().read(0, first.span()).has_value();
  };
  node.membership.fence_agent = d_.backend.fence().said;
  node.fence_agent = d_.backend.fence().agent.get();
  node.fs.read_only = [this] { return d_.frontend.read_only(); };
  node.fs.processes = d_.frontend.processes();
  node.read_only = d_.frontend.read_only();
  node.losses = d_.handover.losses();
  node.memory = d_.handover.memory();
  node.predecessor = d_.handover.predecessor();
  return node;
}

Result<void> ClusterMember::start_node(Nanos timeout) {
  NodeConfig config = node_config();
  config.start_timeout = timeout;
  const Standing before = std::exchange(standing_, Standing::kJoining);
  node_ = std::make_unique<Node>(d_.backend.kv(), d_.backend.device(), d_.frontend.kernel(),
                                 std::move(config));
  node_->on_fenced([this] { d_.state.note_fence(); });
  Result<void> started = node_->start();
  if (started) {
    standing_ = Standing::kJoined;
  } else if (!d_.handover.predecessor()) {  // otherwise it still runs, and this process exits
    node_.reset();
    standing_ = before;
  }
  return started;
}

// After the join, a read has a deadline far below start-timeout, and a commit has none.
Result<void> ClusterMember::start_first_node(const meta::Super& super) {
  if (d_.handover.predecessor())
    return start_node(d_.config.start_timeout);  // the supervisor retries
  const Time limit = rt::now() + d_.config.start_timeout;
  bool expired = false;
  const rt::Periodic watchdog(1s, [&] {
    if (!node_ || rt::now() < std::max(limit, node_->proven_until())) return;
    expired = true;
    node_->abort_start();
  });
  for (;;) {
    Result<void> started = start_node(limit - rt::now());
    if (started || !cluster::is_outage(started.error())) return started;
    if (expired) return Reason::kTimeout;
    // The next join takes this as proof that the failed epoch's writes have ended.
    do {
      rt::sleep_for(kShortPause);
      if (rt::now() >= limit || d_.state.ending()) return started;
    } while (d_.backend.device().requests_in_flight() > 0);
    if (!wait_for_device(super, limit)) return Reason::kIo;  // a fence may have detached it
    ETCFS_LOG_WARN("the start was interrupted; joining again",
                   log::field("why", reason_text(started.error())));
  }
}

Result<void> ClusterMember::check_fence_agents() const {
  const auto& predecessor = d_.handover.predecessor();
  if (predecessor && !predecessor->give_up) return {};  // its epoch continues
  return preflight_.check_fence_agents();
}

Result<void> ClusterMember::join() {
  if (d_.handover.predecessor()) uuid_ = d_.handover.predecessor()->uuid;
  ETCFS_CHECK(d_.backend.open());
  if (uuid_.empty()) ETCFS_CHECK(preflight_.check_vital_keys());
  ETCFS_TRY(const meta::Super super, preflight_.check_filesystem(uuid_));
  uuid_ = super.uuid;
  ETCFS_CHECK(d_.backend.lock_node_name(uuid_));
  ETCFS_CHECK(d_.backend.choose_fence_agent());
  ETCFS_CHECK(check_fence_agents());
  // It can wait for multipathd, so it must not run while heartbeats are due.
  if (!d_.handover.predecessor()) warn_about_io_timeouts(d_.config, super);
  if (const Result<void> started = start_first_node(super); !started) {
    const bool retryable = check_retryable(started.error(), d_.config.fs_name).has_value();
    return Err(retryable ? Reason::kUnavailable : kMountIsLost,
               explain_failed_start(started.error()).message());
  }
  return check_fence_agents();  // another node may have joined at the same moment
}

Err ClusterMember::explain_failed_start(Reason reason) const {
  const Config& config = d_.config;
  if (reason == Reason::kWrongDevice)
    if (const auto same = preflight_.check_filesystem(uuid_); !same) return same.failure();
  if (const auto& agent = d_.backend.fence().agent; agent && !agent->problem().empty())
    return {reason, "--fence-agent pr: device " + config.device + ": " + agent->problem()};
  switch (reason) {
    case Reason::kBusy:
      return {reason,
              "node name '" + config.node + "' is in use by a live process; choose another --node"};
    case Reason::kWouldBlock:
      return {
          reason,
          "node '" + config.node +
              "' is still being fenced; try again, or, if its last host is off or has rebooted, "
              "confirm the fence with etcfsctl fenced " +
              config.node + input::connection_options(config)};
    case Reason::kNotSupported:
      return {reason,
              "filesystem '" + config.fs_name + "' has features that this version does not know"};
    case Reason::kIo:
      return {reason, "device " + config.device + " cannot be read or written"};
    case Reason::kTimeout:
    case Reason::kUnavailable:
      return d_.backend.etcd_failure(reason);
    default:
      return {reason, fmt::format("node '{}' does not start: {} ({})", config.node,
                                  reason_text(reason), reason_name(reason))};
  }
}

// Nobody can tell which blocks of the files that etcd still knows have been reused.
Result<void> ClusterMember::check_history() const {
  if (node_->stream().history_lost()) return Err(kMountIsLost, kHistoryLost);
  return {};
}

// After a reservation conflict the epoch still stands, and the kernel caches names and attributes
// under its locks until `deadline`. Joining earlier would release those locks.
void ClusterMember::wait_until_caches_expire(Time deadline) {
  const meta::RangeOp epoch{.key = meta::Keys(d_.config.fs_name).epoch(d_.config.node)};
  for (; rt::now() < deadline && !d_.state.ending(); rt::sleep_for(kEpochPoll)) {
    const auto reply = d_.backend.kv().range(epoch, Revision{}, deadline);
    if (!reply) continue;
    if (reply->kvs.empty() || reply->kvs[0].value != meta::encode_epoch(ended_->epoch)) return;
  }
}

bool ClusterMember::wait_for_device(const meta::Super& super, Time limit) {
  for (std::string logged; !d_.state.ending() && rt::now() < limit; rt::sleep_for(kLongestPause)) {
    const Result<void> usable = d_.backend.regain_device(super);
    if (usable) return true;
    if (std::exchange(logged, usable.message()) != usable.message())
      ETCFS_LOG_WARN("waiting for the device before joining again", log::field("why", logged));
  }
  return false;
}

Result<void> ClusterMember::rejoin() {
  const meta::Super super = node_->super();
  d_.frontend.skip_page_waits(true);
  (void)node_->stop();
  const Time cached_until = node_->proven_until();
  retire_node();
  d_.frontend.skip_page_waits(false);
  // The next join takes this as proof that the old epoch's writes have ended.
  while (d_.backend.device().requests_in_flight() > 0) rt::sleep_for(kShortPause);
  wait_until_caches_expire(cached_until);
  for (Nanos pause = kShortPause; wait_for_device(super, Time::max());
       pause = std::min(2 * pause, kLongestPause)) {
    const Result<void> agreed = check_fence_agents();
    const Result<void> started =
        agreed ? start_node(d_.config.start_timeout) : Reason::kUnavailable;
    if (started) {
      ended_.reset();
      ended_journal_.clear();
      if (node_->losses().files.empty() && node_->losses().locks == 0)
        ETCFS_LOG_WARN("this node was fenced; nothing is lost", log::field("node", d_.config.node));
      d_.handover.seal(*node_);
      return {};
    }
    const Err why = agreed ? explain_failed_start(started.error()) : agreed.failure();
    ETCFS_LOG_WARN("cannot join again yet", log::field("reason", reason_name(started.error())),
                   log::field("why", why.message()));
    if (!agreed && agreed.error() == kMountIsLost) return agreed.failure();
    ETCFS_CHECK(check_retryable(started.error(), d_.config.fs_name));
    rt::sleep_for(pause);
  }
  return Reason::kShutdown;
}

// The stopped node's legacy is journaled, in case this process dies before the next node has it.
void ClusterMember::retire_node() {
  ended_ = node_->retire();
  ended_journal_ = fs::keep(d_.handover.memory(), ended_->legacy);
  d_.handover.losses()->record_fence(0);
  standing_ = Standing::kRetired;
  node_.reset();
}

void ClusterMember::discard_ended_epoch() {
  if (!ended_) return;
  std::vector<Ino> lost;
  for (const fs::LegacyFile& file : ended_->legacy.files) lost.push_back(file.ino);
  report_lost_files(*ended_, {.files = lost}, d_.handover.losses());
  ended_.reset();
  ended_journal_.clear();
}

Result<void> ClusterMember::stop() { return node_ ? node_->stop() : Result<void>(); }

void ClusterMember::discard_fenced_epoch() {
  if (node_ && node_->fenced()) retire_node();
  discard_ended_epoch();
}

void ClusterMember::destroy_node() {
  if (standing_ != Standing::kRetired) standing_ = Standing::kOutside;
  node_.reset();
}

void ClusterMember::report_uncommitted() {
  discard_ended_epoch();
  if (standing_ == Standing::kJoined) log_lost_files(node_->fs(), node_->fs().uncommitted_inodes());
}

}  // namespace etcfs::daemon
