// From nothing to a mount that is served, or why not.
#include <fcntl.h>
#include <sys/mount.h>

#include <algorithm>
#include <cstdlib>
#include <thread>

#include "base/log.h"
#include "block/stamps/device_check.h"
#include "cluster/margin.h"
#include "daemon/environment/confinement.h"
#include "daemon/environment/dead_mount.h"
#include "daemon/host.h"
#include "daemon/mount.h"
#include "daemon/options/long_options.h"
#include "daemon/serve_impl.h"
#include "daemon/version.h"
#include "fs/damage/vital_records.h"
#include "input/advice.h"
#include "input/mounts.h"
#include "meta/etcd/etcd_kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"
#include "meta/schema/repair_mark.h"

namespace etcfs::daemon {
namespace {

constexpr unsigned kReadAheadKib = 8192;
constexpr unsigned kSyncfsMinor = 45;  // FUSE protocol of Linux 6.18
constexpr auto kReadyTimeout = 10s;
constexpr auto kDeviceRetry = 100ms;
constexpr std::size_t kPrepared = 32 * kMiB;     // for what a sequential reader asks for at once
constexpr std::size_t kMostTrimmed = 64 * kMiB;  // of unused buffers, in a second

std::string endpoints_text(const Config& config) {
  return fmt::format("{}", fmt::join(config.endpoints, ","));
}

std::string fsck_options(const Config& config) {
  return "--device " + input::shell_word(config.device) + input::connection_options(config);
}

std::string damaged_key_text(const std::string& key, const Config& config) {
  return "the key " + key + " is missing or damaged; run etcfsctl fsck --repair " +
         fsck_options(config);
}

// Of tests: see SessionOptions.
unsigned die_one_in() {
  const char* text = std::getenv("ETCFS_TEST_DIE_ONE_IN");
  return text ? static_cast<unsigned>(std::strtoul(text, nullptr, 10)) : 0;
}

// At boot, an iSCSI or NVMe-oF device can appear after the network is up. Blocks.
Result<std::unique_ptr<block::UringDevice>> open_when_present(const std::string& path,
                                                              Nanos timeout) {
  const Time deadline = rt::now() + timeout;
  for (bool first = true;; first = false) {
    auto device = block::UringDevice::open(path, {.allow_file = true});
    if (device || device.error() != Reason::kNotFound || rt::now() >= deadline) return device;
    if (first) ETCFS_LOG_WARN("waiting for the device to appear", log::field("device", path));
    rt::sleep_for(kDeviceRetry);
  }
}

}  // namespace

std::string Daemon::etcd_failed(Reason reason) const {
  // Only a first start learns of a failed login through etcd_cause_.
  const std::string fallback = reason == Reason::kAccess && !resumed_
                                   ? input::access_denied_text(config_)
                                   : std::string(reason_text(reason));
  return "etcd at " + endpoints_text(config_) +
         " cannot be used: " + (etcd_cause_.empty() ? fallback : etcd_cause_);
}

Result<void> Daemon::open_memory() {
  ETCFS_CHECK(handover_.open(supervised_, config_.dirty_bytes));
  holders_.open(handover_.memory(), handover_.previous());
  handover_.losses()->on_loss([this] { note_loss(); });
  failed_ = handover_.previous() && handover_.previous()->get(MemoryFile::kFailed) != 0;
  return {};
}

Result<void> Daemon::open_device() {
  auto device = open_when_present(config_.device, resumed_ ? Nanos{0} : config_.start_timeout);
  if (!device) {
    std::string why = "device " + config_.device + ": ";
    switch (device.error()) {
      case Reason::kInvalid:
        return invalid(why + "neither a block device nor a regular file, or empty");
      case Reason::kNotSupported:
        return invalid(why + "no direct I/O in 4 KiB blocks");
      default:
        return invalid(why + std::string(reason_text(device.error())));
    }
  }
  device_ = std::move(*device);
  if (!device_->is_block_device()) {
    ETCFS_LOG_WARN("the device is a regular file, which no other host shares",
                   log::field("path", config_.device));
  }
  return {};
}

// Without the lock nothing starts: it is what a successor takes for the proof that we have ended. A
// predecessor that has just been killed may still have requests on the device. While a mount
// changes its serving process the lock is free, and the name is not.
Result<void> Daemon::lock_node_name() {
  const Time deadline = runtime_.now() + config_.ttl + 1s;
  for (;;) {
    const bool anothers = !resumed_ && RunRecord::is_anothers(run_name_);
    const Result<bool> taken =
        anothers ? Result<bool>(false) : device_->try_lock_node(config_.node);
    if (!taken)
      return invalid("device " + config_.device +
                     ": cannot be locked: " + std::string(reason_text(taken.error())));
    if (*taken) {
      if (!resumed_ || !config_.handover_dir.empty()) name_record_.make(run_name_);
      return {};
    }
    if (runtime_.now() >= deadline) {
      return invalid("node name '" + config_.node +
                     "' is in use: another process on this host has device " + config_.device +
                     " open under that name; stop it, or choose another --node");
    }
    rt::sleep_for(kLockRetry);
  }
}

Result<void> Daemon::connect() {
  meta::EtcdOptions options;
  options.endpoints = config_.endpoints;
  options.ca_file = config_.ca_file;
  options.cert_file = config_.cert_file;
  options.key_file = config_.key_file;
  options.user = config_.user;
  options.password_file = config_.password_file;
  options.cluster_id = handover_.cluster_id();
  options.on_cluster_id = [this](std::uint64_t id) { handover_.note_cluster_id(id); };
  // A diagnosis blocks the thread, which must keep running once there is a mount.
  if (!resumed_) options.explain = [this](const std::string& cause) { etcd_cause_ = cause; };
  auto kv = meta::connect(options);
  if (!kv) return invalid(resumed_ ? etcd_failed(kv.error()) : etcd_cause_);
  kv_ = std::move(*kv);
  return {};
}

// Before anything else is asked of etcd or written anywhere: is this the right device?
Result<void> Daemon::load_super() {
  const meta::Keys keys(config_.fs_name);
  const auto state =
      block::read_device_state(*kv_, keys, *device_, runtime_.now() + config_.start_timeout);
  if (!state && state.error() == Reason::kNotFound) {
    if (resumed_) return invalid(no_way_on_ = "the filesystem is not in etcd any more");
    return invalid(
        "etcd at " + endpoints_text(config_) + " has no filesystem '" + config_.fs_name +
        "'; make it with etcfsctl mkfs if it is new. If its etcd was lost, do not run mkfs: "
        "recover it with etcfsctl restore");
  }
  if (!state && state.error() == Reason::kCorrupt)
    return invalid(damaged_key_text(keys.super(), config_));
  if (!state && state.error() == Reason::kIo)
    return invalid("device " + config_.device + " cannot be read");
  if (!state) return invalid(etcd_failed(state.error()));
  const meta::Super& super = state->super;
  if ((super.incompatible_features & meta::kRepairInProgress) != 0)
    return invalid("filesystem '" + config_.fs_name +
                   "' is being repaired; if that was interrupted, run etcfsctl fsck --repair " +
                   fsck_options(config_));
  run_name_.clear();
  for (const unsigned char c : super.uuid) run_name_ += fmt::format("{:02x}", c);
  run_name_ += "-" + config_.node;
  if (resumed_) {
    uuid_ = handover_.predecessor()->uuid;
    if (super.uuid != uuid_)
      return invalid(no_way_on_ = "another filesystem has the name '" + config_.fs_name + "' now");
  }
  if (!resumed_ && device_->size_bytes() >> kBlockShift < super.device_blocks)
    return invalid("device " + config_.device + " is smaller than filesystem '" + config_.fs_name +
                   "': rescan the device if it has grown, or check the device path");
  const block::DeviceVerdict verdict = state->verdict();
  if (verdict == block::DeviceVerdict::kStampDamaged && resumed_) return {};  // keep the mount
  if (verdict != block::DeviceVerdict::kMatches)
    return invalid("device " + config_.device + " " +
                   state->explain(config_.fs_name, fsck_options(config_)));
  if (!state->stamps_enabled())
    ETCFS_LOG_INFO(
        "run etcfsctl upgrade to enable the detection of a stale device or restored etcd");
  return {};
}

// Before the join, so that a refused mount leaves no dead node behind.
Result<void> Daemon::check_vital_keys() {
  if (resumed_) return {};
  const auto read = [this](const meta::RangeOp& op) {
    return kv_->range(op, Revision{}, runtime_.now() + config_.start_timeout);
  };
  const auto key = fs::find_damaged_vital_key(read, meta::Keys(config_.fs_name), config_.node);
  if (!key && key.error() != Reason::kNotFound) return invalid(etcd_failed(key.error()));
  if (key && !key->empty()) return invalid(damaged_key_text(*key, config_));
  return {};
}

NodeConfig Daemon::node_config() {
  NodeConfig node;
  node.fs_name = config_.fs_name;
  node.uuid = uuid_;
  node.ended = ended_;
  node.name = config_.node;
  node.host = host_identity();
  node.host.device_dev = device_->node_dev();
  node.host.device_ino = device_->node_ino();
  node.host.device_lock_taken = true;
  node.membership.ttl = config_.ttl;
  node.membership.beat_interval = std::min<Nanos>(500ms, config_.ttl / 6);
  node.membership.version = kVersion;
  node.membership.features = handover_.mount_features();
  node.membership.host = host_name();
  node.membership.mountpoint = config_.mountpoint;
  node.membership.device_answers = [this] {
    block::Buffer first = block::Buffer::allocate(kBlockBytes);
    return static_cast<bool>(device_->read(0, first.span()));
  };
  node.membership.healthy = [this] { return device_->longest_wait() < config_.longest_request; };
  node.fs.soft = node.locks.soft = config_.soft();
  node.etcd.quota_bytes = config_.etcd_quota;
  node.etcd.use_reported_quota = !config_.given.contains("etcd-quota");
  node.etcd.external_compaction = config_.external_compaction;
  node.membership.fence_agent = fence_.agent ? fence_.said : "";
  node.fence_agent = fence_.agent.get();
  node.fencing.time_limit = config_.fence_timeout;
  node.locks.in_place_grace = cluster::deadline_margin(config_.ttl) + config_.longest_request;
  node.fs.sync = config_.mount.sync;
  node.fs.stop_lock_holders = config_.lost_locks != fuse::LostLocks::kReport;
  node.fs.dirty_bytes = config_.dirty_bytes;
  if (config_.scrub)
    node.scrub = cluster::scrub::Options{config_.scrub_interval, config_.scrub_rate,
                                         config_.scrub_data, config_.scrub_data_rate};
  node.discard = config_.discard;
  node.fs.cached_inodes = config_.cached_inodes;
  node.fs.mover.rate = config_.mover_rate;
  node.fs.mover.paused = [this] {  // FUSE does not tell a daemon about a remount
    const auto mount = input::mount_of_device(mounted_);
    return mount ? mount->read_only : (config_.mount.flags & MS_RDONLY) != 0;
  };
  node.read_only = node.fs.mover.paused();
  node.start_timeout = config_.start_timeout;
  node.metrics = !config_.metrics.empty();
  node.losses = handover_.losses();
  node.memory = handover_.memory();
  node.predecessor = handover_.predecessor();
  return node;
}

Result<void> Daemon::choose_fence_agent() {
  ETCFS_TRY(fence_,
            fence_agent(config_, *kv_, *device_, resumed_ ? Occasion::kResume : Occasion::kMount));
  return {};
}

// Before and after the join, since another node may be mounted at the same moment.
Result<void> Daemon::agree_on_fencing() {
  const auto& before = handover_.predecessor();  // none since we can be succeeded ourselves
  if (before && !before->give_up) return {};     // we go on with its epoch
  const std::string all = meta::Keys(config_.fs_name).all("live");
  const auto reply = kv_->range({.key = all, .end = meta::prefix_end(all)}, Revision{},
                                runtime_.now() + config_.start_timeout);
  if (!reply) return invalid(etcd_failed(reply.error()));
  for (const meta::KeyValue& found : reply->kvs) {
    const auto name = meta::Keys(config_.fs_name).parse_node("live", found.key);
    const auto live = meta::decode_live(found.value);
    if (!name || !live || *name == config_.node) continue;
    if (const auto fit = check_compatible_agents(fence_.said, live->fence_agent); !fit)
      return invalid(no_way_on_ = "node '" + *name + "' is mounted with --fence-agent " +
                                  (live->fence_agent.empty() ? "none" : live->fence_agent) + ": " +
                                  fit.message());
  }
  return {};
}

Result<void> Daemon::make_node() {
  node_ = std::make_unique<Node>(*kv_, *device_, kernel_, node_config());
  node_->on_fenced([this] {
    fenced_ = true;
    changed_.notify_all();
  });
  const Result<void> started = node_->start();
  const Reason why = started ? Reason::kUnknown : started.error();
  if (why == Reason::kBusy) no_way_on_ = "another process has this node's name";
  if (!uuid_.empty() && why == Reason::kNotFound)
    no_way_on_ = "the filesystem is not in etcd any more";
  if (!uuid_.empty() && why == Reason::kWrongDevice)
    no_way_on_ = "another filesystem has the name '" + config_.fs_name +
                 "' now, or another one is on the device, or the device or etcd is a stale copy";
  if (!uuid_.empty() && why == Reason::kNotSupported)
    no_way_on_ = "the filesystem was upgraded to features that this mount lacks; mount it again";
  if (!uuid_.empty() && why == Reason::kCorrupt) no_way_on_ = kHistoryLost;
  // It has taken itself down; with a predecessor this process ends here, and another one tries.
  if (!started && !handover_.predecessor()) node_.reset();
  return started;
}

Result<void> Daemon::start_node() {
  const Result<void> started = make_node();
  if (started) {
    uuid_ = node_->super().uuid;
    if (node_->super().overwrite == meta::Overwrite::kInPlace) warn_about_io_timeouts(config_);
    return {};
  }
  if (started.error() == Reason::kWrongDevice) ETCFS_CHECK(load_super());
  if (fence_.agent && !fence_.agent->problem().empty())
    return invalid("--fence-agent pr: device " + config_.device + ": " + fence_.agent->problem());
  switch (started.error()) {
    case Reason::kBusy:
      return invalid("node name '" + config_.node +
                     "' is in use by a live process; choose another --node");
    case Reason::kWouldBlock:
      return invalid(
          "node '" + config_.node +
          "' is still being fenced; try again, or, if its last host is off or has rebooted, "
          "confirm the fence with etcfsctl fenced " +
          config_.node + input::connection_options(config_));
    case Reason::kNotSupported:
      return invalid("filesystem '" + config_.fs_name +
                     "' has features that this version does not know");
    case Reason::kTimeout:
    case Reason::kUnavailable:
      return invalid(etcd_failed(started.error()));
    default:
      return invalid("node '" + config_.node +
                     "' does not start: " + std::string(reason_text(started.error())) + " (" +
                     std::string(reason_name(started.error())) + ")");
  }
}

Result<void> Daemon::start_session() {
  Result<int> mount = -1;
  if (resumed_) {
    mount = ::fcntl(supervised_.fuse_fd, F_DUPFD_CLOEXEC, 3);
  } else {
    warn_about_confinement();
    detach_dead_mounts(config_.mountpoint);
    mount = mount_fuse(supervised_.fuse_fd, config_.mountpoint, config_.source,
                       config_.mount.kernel_flags(), config_.mount.fuseblk,
                       config_.mount.kernel_data());
  }
  if (!mount || *mount < 0)
    return invalid("mount point " + config_.mountpoint + ": " + (mount ? "" : mount.message()));
  if (!resumed_) {
    mounted_ = mounted_device(config_.mountpoint);
    mount_record_.make(mounted_);
    monitor_.listen_locally(mounted_);
    kernel_.attach(*mount);  // before the first answer that the kernel may keep
  }
  if (!config_.handover_dir.empty() && mount_is_ours()) mount_record_.adopt(mounted_);
  const bool local_locks = handover_.choose_local_locks(config_.local_locks);
  if (local_locks) ETCFS_LOG_INFO("localflocks: advisory locks do not exclude other nodes");
  input::MountSettings settings = fixed_settings(config_);
  settings["localflocks"] = local_locks ? "true" : "false";
  settings["cluster-id"] = std::to_string(handover_.cluster_id());
  if (!input::record_mount_settings(mounted_, settings))
    ETCFS_LOG_WARN("cannot record the mount's settings in /run/etcfs");
  standby_.reset();
  handover_.note_mount(mounted_);
  handover_.note_summary(node_->fs().summary());
  kernel_.set_mount({config_.mountpoint, mounted_});
  holders_.set_mount(mounted_);
  session_ = std::make_unique<fuse::Session>(
      runtime_, node_->fs(),
      fuse::SessionOptions{.readdirplus = config_.mount.readdirplus,
                           .soft = config_.soft(),
                           .memory = handover_.memory(),
                           .request_journal = supervised_.request_journal,
                           .losses = handover_.losses(),
                           .tracker = &monitor_.tracker(),
                           .holders = &holders_,
                           .fuseblk = config_.mount.fuseblk,
                           .local_locks = local_locks,
                           .die_one_in = die_one_in()});
  beside_.spawn([this] {
    for (; !stopping_; rt::sleep_for(1s)) handover_.note_summary(session_->summary());
  });
  bool stale = false;  // the kernel has pages of an epoch that is over
  if (resumed_) {
    stale = node_->generation() == 0 && !handover_.predecessor()->fs.pages.empty();
    session_->pages_are_stale(stale);
    session_->go_on(handover_.init_request());
    // Before the first request: what is done from now on stands in the new file only.
    handover_.seal(*node_, stale);
  }
  const bool paused = failed_ || node_->losses().locks > 0 || !node_->fs().lost_locks().empty();
  if (paused) {
    session_->pause();
    session_->forget_filesystem();
  }
  if (failed_) session_->fail();
  const Result<void> started = session_->start(*mount, [this] {
    gone_ = true;
    begin_to_end();
    changed_.notify_all();
  });
  if (!started)
    return invalid(std::string("FUSE session: ") + std::string(reason_text(started.error())));
  if (!session_->wait_ready(runtime_.now() + kReadyTimeout))
    return invalid("the kernel did not finish the mount");
  if (!resumed_) handover_.seal(*node_);
  if (paused) resume_session();
  if (stale) {
    node_->fs().drop_noted_pages();
    handover_.seal(*node_);
    session_->pages_are_stale(false);
  }
  kernel_.set_expire_entries(session_->kernel().expire_entries);
  kernel_.set_protocol_minor(session_->kernel().minor);
  kernel_.set_maps_direct(session_->kernel().maps_direct);
  if (!session_->kernel().expire_entries || !session_->kernel().killpriv_v2) {
    ETCFS_LOG_WARN("an old kernel: sharing directories and writing will be slower",
                   log::field("fuse", session_->kernel().minor));
  }
  if (!resumed_ && session_->kernel().minor < kSyncfsMinor)
    ETCFS_LOG_WARN("before Linux 6.18, sync and syncfs do not wait for EtcFS: use etcfsctl sync");
  if (!resumed_) set_read_ahead(mounted_, kReadAheadKib);
  return {};
}

Monitor::Subject Daemon::monitored() const {
  using enum Monitor::Phase;
  Monitor::Phase phase = fenced_ || rejoining_ ? kFenced : kServing;
  if (!started_) phase = kStarting;
  if (failed_) phase = kFailed;
  if (ending_) phase = kStopping;
  return {phase, node_.get(), session_ ? session_->under_way() : 0};
}

// Where another process has served the mount, it goes on without them rather than not at all.
Result<void> Daemon::serve_metrics() {
  if (config_.metrics.empty()) return {};
  const Result<void> listening = monitor_.listen(config_.metrics);
  if (listening) return {};
  const std::string why = listening.message();
  if (!resumed_) return invalid("--metrics: " + why);
  ETCFS_LOG_WARN("cannot serve metrics; continuing without them", log::field("why", why));
  return {};
}

Result<void> Daemon::start() {
  using Step = Result<void> (Daemon::*)();
  ETCFS_CHECK(open_memory());
  if (resumed_ && !handover_.predecessor())
    return invalid(no_way_on_ =
                       "the recovery state of the previous serving process cannot be read");
  beside_.spawn([] {
    for (;; rt::sleep_for(1s)) block::Buffer::trim(kMostTrimmed);
  });
  beside_.spawn([this] { tell_successor(); });
  if (resumed_) {
    kernel_.attach(supervised_.fuse_fd);
    mounted_ = handover_.predecessor()->mount;
    mount_record_.find(mounted_);
    if (mount_is_ours()) monitor_.listen_locally(mounted_);
    beside_.spawn([this] { drop_pages_without_proof(); });
  }
  for (Step step : {&Daemon::serve_metrics, &Daemon::open_device, &Daemon::connect,
                    &Daemon::check_vital_keys, &Daemon::load_super, &Daemon::lock_node_name,
                    &Daemon::choose_fence_agent, &Daemon::agree_on_fencing, &Daemon::start_node,
                    &Daemon::agree_on_fencing, &Daemon::start_session}) {
    ETCFS_CHECK((this->*step)());
  }
  std::thread([] { block::Buffer::prepare(kPrepared); }).detach();  // layout: takes 50 ms
  return {};
}

}  // namespace etcfs::daemon
