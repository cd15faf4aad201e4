#include "daemon/node.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "block/growth.h"
#include "block/identity.h"
#include "block/space.h"
#include "block/stamps/stamper.h"
#include "cluster/dead_nodes/dead_space.h"
#include "cluster/etcd_care.h"
#include "cluster/fencing/monitored_device.h"
#include "cluster/health/etcd_link.h"
#include "cluster/health/node_health.h"
#include "cluster/health/retrying_device.h"
#include "cluster/monitoring/storage_monitor.h"
#include "cluster/outage.h"
#include "cluster/scrub/scrubber.h"
#include "daemon/loss_report.h"
#include "daemon/predecessor.h"
#include "fs/durability/loss_ledger.h"
#include "fs/rejoin/ended_epoch.h"
#include "fs/store/family_contents.h"
#include "meta/budget/paced_kv.h"
#include "meta/guard.h"
#include "meta/schema/features.h"
#include "peer/node_channel.h"
#include "rt/periodic.h"

namespace etcfs::daemon {

namespace {

constexpr Nanos kGaugeRefreshInterval = 2s;

}  // namespace

struct Node::Impl {
  Impl(meta::Kv& kv, block::Device& device, fs::KernelCache& kernel, NodeConfig config)
      : kv(kv),
        registered(device, [this] { on_shut_out(); }),
        kernel(kernel),
        config(std::move(config)),
        keys(this->config.fs_name) {}

  meta::Kv& kv;  // for heartbeats, fences and stamps, which never wait for room in etcd
  meta::Budget budget;
  cluster::MonitoredDevice registered;
  fs::KernelCache& kernel;
  NodeConfig config;
  meta::Keys keys;
  cluster::EtcdLink link{kv, keys, config.membership.ttl};
  meta::PacedKv paced_kv{link, budget};
  cluster::RetryingDevice device{registered, config.membership.longest_request};
  fs::FamilyContentsLoader grant_loader{keys};
  meta::Super super;
  std::unique_ptr<cluster::Membership> membership;
  std::unique_ptr<meta::Guard> guard;
  std::unique_ptr<peer::NodeChannel> channel;
  std::unique_ptr<meta::StepLog> step_log;
  std::unique_ptr<meta::CommitStream> stream;
  std::unique_ptr<cluster::LockService> locks;
  std::unique_ptr<cluster::FenceService> fencing;
  std::unique_ptr<block::Space> space;
  std::unique_ptr<block::Growth> growth;
  std::optional<block::Stamper> stamper;
  std::unique_ptr<cluster::EtcdCare> care;
  std::optional<cluster::DeadSpaceMonitor> dead_space;
  std::unique_ptr<fs::Filesystem> fs;
  std::optional<cluster::scrub::Scrubber> scrubber;
  std::optional<rt::Periodic> gauge_refresh;
  std::optional<cluster::StorageMonitor> storage_monitor;
  fs::RejoinLosses losses;
  std::function<void()> fenced_fn;
  std::uint64_t generation = 0;  // processes that had this epoch before this one
  std::uint64_t device_blocks = 0;
  bool fenced = false;
  bool started = false;

  void on_fenced() {
    if (fenced) return;
    fenced = true;
    if (channel) channel->close();
    ETCFS_LOG_WARN("this node was fenced: etcd rejects further commits of this epoch",
                   log::field("node", config.name), log::field("epoch", guard->epoch().v));
    if (fenced_fn) fenced_fn();
  }

  // The epoch may still stand in etcd. A successor must not continue it without the dropped steps.
  void on_shut_out() {
    if (fenced || !stream) return;
    if (config.memory) {
      config.memory->set(MemoryFile::Word::kEpoch, 0);
      config.memory->commit();
    }
    stream->fence_now();
  }

  Result<void> load_super() {
    ETCFS_TRY(auto reply,
              kv.range({.key = keys.super()}, Revision{}, rt::now() + config.start_timeout));
    if (reply.kvs.empty()) return Reason::kNotFound;
    ETCFS_TRY(super, meta::decode_super(reply.kvs[0].value));
    if (super.format_version != 1 ||
        (super.incompatible_features & ~config.membership.features) != 0)
      return Reason::kNotSupported;
    // Another one of the same name has its own device, and gives the same numbers to other files.
    if (!config.uuid.empty() && super.uuid != config.uuid) return Reason::kWrongDevice;
    ETCFS_TRY(const std::uint64_t device_bytes, device.poll_size());
    device_blocks = device_bytes >> kBlockShift;
    meta::Super least = super;
    if (!config.uuid.empty()) least.device_blocks = std::min(super.device_blocks, device_blocks);
    return block::verify_device(device, least);
  }

  // Membership of a new epoch, or of the predecessor's where it still stands.
  Result<cluster::Membership::Joined> join() {
    const auto* before = config.predecessor.get();
    if (before && !before->give_up) {
      auto resumed = membership->resume(before->epoch, rt::now() + config.start_timeout);
      if (resumed) generation = before->generation + 1;
      if (resumed || resumed.error() != Reason::kFenced) return resumed;
    }
    // What the predecessor has answered the kernel still goes by; nobody else may change it until
    // then.
    if (before) rt::sleep_for(config.membership.ttl);
    const Epoch last = config.ended ? config.ended->epoch : Epoch{};
    return membership->join(rt::now() + config.start_timeout, before ? before->epoch : last);
  }

  Result<void> start_stream(StepNo committed) {
    if (config.memory) {
      step_log = std::make_unique<meta::StepLog>(*config.memory);
      stream->keep_steps(*step_log);
    }
    if (generation != 0) return continue_stream(*stream, *config.predecessor, committed);
    stream->start(committed);
    return {};
  }

  void inherit() {
    if (generation != 0) return fs->inherit(config.predecessor->fs);
    if (config.ended) fs->inherit(*config.ended);
    if (!config.predecessor) return;
    // Until whoever has the session drops them.
    for (Ino ino : config.predecessor->fs.pages) fs->note_pages(ino);
  }

  // Only the first join after the end of an epoch can tell how it ended.
  void note_end(const cluster::Membership::Joined& joined) {
    if (generation != 0) return;
    if (config.predecessor) config.ended = ended_epoch_of(*config.predecessor);
    if (config.ended && !config.ended->end) config.ended->end = {joined.previous_end, joined.seq};
  }

  Result<void> rejoin() {
    if (!config.ended) return {};
    ETCFS_TRY(losses, fs->rejoin(*config.ended));
    if (config.predecessor && config.losses) config.losses->record_fence(0);
    report_lost_files(*config.ended, losses, config.losses);
    metrics::add(metrics::Counter::kLostLocks, losses.locks);
    if (losses.locks > 0)
      ETCFS_LOG_WARN("advisory locks are lost: another node may have had them",
                     log::field("descriptors", losses.locks));
    if (losses.repeated_files > 0)
      ETCFS_LOG_INFO("repeated the changes that the fence had interrupted",
                     log::field("files", losses.repeated_files));
    config.ended.reset();
    return {};
  }

  bool has_peer_channel() const {
    const std::uint64_t features = space ? space->features() : super.incompatible_features;
    return (features & meta::kFeaturePeerChannel) != 0;
  }

  // Before the membership starts, so that the first live/ record has the address.
  void start_channel() {
    channel = std::make_unique<peer::NodeChannel>(
        peer::NodeChannel::Deps{
            .kv = kv,
            .keys = keys,
            .self = {config.name, guard->epoch()},
            .ttl = config.membership.ttl,
            .resumed = generation != 0,
            .has_feature = [this] { return has_peer_channel(); },
            .lease_deadline = [this] { return membership->deadline(); },
            .is_current = [this](auto& id) { return membership->is_current(id.node, id.epoch); },
            .publish = [this](auto& own) { membership->advertise(own.address, own.key); }},
        config.peer_transport ? config.peer_transport() : nullptr);
    membership->on_epoch_raised([this](const NodeName&, Epoch) { channel->epoch_raised(); });
    channel->start();
  }

  // The key proves to the next start that the writes of earlier epochs have ended.
  bool keeps_heartbeat(Reason why) const { return config.predecessor || cluster::is_outage(why); }

  // Joins and starts the commit stream.
  Result<cluster::Membership::Joined> start_membership() {
    // Before the join: from then on the first beat must not be late.
    meta::CommitStream::Limits limits;
    const Predecessor* before = config.predecessor.get();
    limits.txn_ops = before && !before->give_up ? before->txn_ops : 0;
    if (limits.txn_ops == 0) {
      ETCFS_TRY(limits.txn_ops, meta::probe_txn_ops(kv, keys, config.txn_ops_most,
                                                    rt::now() + config.start_timeout));
    }
    if (config.fence_agent) {  // a fence may have taken the device away, and it is not back yet
      block::Buffer first = block::Buffer::allocate(kBlockBytes);
      ETCFS_CHECK(device.read(0, first.span()));
    }
    if (config.ended) link.probe();
    // It would only take locks and stall again.
    if (link.symptom() || (config.ended && !link.probe_watch())) return Reason::kUnavailable;
    config.membership.etcd = &link;
    config.membership.device = &device;
    config.membership.peer_channel = has_peer_channel();
    membership = std::make_unique<cluster::Membership>(kv, keys, config.name, config.host,
                                                       config.membership);
    const std::string uuid = super.uuid;
    ETCFS_TRY(auto joined, join());
    note_end(joined);
    guard = std::make_unique<meta::Guard>(keys, config.name, joined.epoch);
    membership->on_fenced([this] {
      if (stream) stream->fence_now();
      on_fenced();
    });
    budget.enter(meta::Budget::Phase::kRecovering);
    care = std::make_unique<cluster::EtcdCare>(kv, budget, keys, guard.get(), membership.get(),
                                               config.etcd);
    care->start();
    stream = std::make_unique<meta::CommitStream>(paced_kv, keys, *guard, limits, &budget);
    stream->on_fenced([this] { on_fenced(); });
    ETCFS_CHECK(start_stream(joined.seq));
    start_channel();
    membership->start();
    // The join may have waited while somebody made another filesystem of the name, or on the
    // device.
    Result<void> same = load_super();
    if (same && super.uuid != uuid) same = Reason::kWrongDevice;
    if (!same) {
      if (!keeps_heartbeat(same.error())) (void)membership->leave();
      return same.failure();
    }
    return joined;
  }

  Result<void> start_space(const std::vector<Epoch>& proven_dead) {
    // Others may have seen the device grow before this host does.
    meta::Super here = super;
    here.device_blocks = std::min(super.device_blocks, device_blocks);
    space = std::make_unique<block::Space>(paced_kv, keys, *guard, *stream, here);
    space->resize(super.device_blocks, device_blocks);
    space->continue_epoch(generation);
    if (config.ended) space->begin_rejoin(config.ended->needed_blocks());
    space->set_nodes(
        [this](const NodeName& node, Epoch epoch) { return membership->is_current(node, epoch); });
    space->set_members([this] { return membership->members(); });
    space->set_returning([this] { return fencing->expects_arenas(); });
    space->set_read_only(config.fs.read_only);
    if (config.discard)
      space->set_discard(
          [this](block::DeviceRange range) {
            return device.discard(range.block << kBlockShift, range.blocks << kBlockShift);
          },
          config.discard_bytes >> kBlockShift);
    ETCFS_CHECK(space->start(proven_dead));
    growth = std::make_unique<block::Growth>(kv, keys, *guard, device, *space, super);
    growth->start();
    return {};
  }

  Result<void> start() {
    ETCFS_CHECK(load_super());
    ETCFS_TRY(const auto joined, start_membership());
    ETCFS_CHECK(enter_device());
    ETCFS_CHECK(start_stamper());
    ETCFS_CHECK(start_retries());
    // What is read from here on, arenas above all, is as the predecessor has left it.
    if (generation != 0) ETCFS_CHECK(stream->sync());
    config.locks.generation = config.fs.generation = generation;
    config.fs.copies_last = config.membership.ttl;
    config.fs.in_place_grace = config.fencing.grace = config.locks.in_place_grace;
    locks = std::make_unique<cluster::LockService>(paced_kv, keys, *guard, *stream, *membership,
                                                   grant_loader, config.locks);
    fencing = std::make_unique<cluster::FenceService>(kv, keys, *guard, *membership,
                                                      config.fence_agent, config.fencing);
    ETCFS_CHECK(start_space(joined.proven_dead));
    fs = std::make_unique<fs::Filesystem>(fs::Filesystem::Deps{.kv = paced_kv,
                                                               .keys = keys,
                                                               .guard = *guard,
                                                               .stream = *stream,
                                                               .membership = *membership,
                                                               .channel = *channel,
                                                               .locks = *locks,
                                                               .grants = grant_loader,
                                                               .space = *space,
                                                               .device = device,
                                                               .kernel = kernel,
                                                               .super = super,
                                                               .etcd = care.get(),
                                                               .memory = config.memory,
                                                               .losses = config.losses},
                                          config.fs);
    inherit();
    ETCFS_CHECK(locks->start());
    ETCFS_CHECK(fs->start());
    if (generation != 0) ETCFS_CHECK(fs->restore(config.predecessor->fs));
    dead_space.emplace(kv, keys, *membership, *fencing, *space);
    fencing->start();
    ETCFS_CHECK(rejoin());
    space->restored();
    budget.enter(meta::Budget::Phase::kServing);
    if (config.metrics)
      gauge_refresh.emplace(kGaugeRefreshInterval, [this] { (void)space->totals(); });
    storage_monitor.emplace(kv, keys,
                            config.metrics ? std::optional(config.metrics_volumes) : std::nullopt);
    start_scrubber();
    started = true;
    ETCFS_LOG_INFO("node started", log::field("node", config.name),
                   log::field("epoch", joined.epoch.v),
                   log::field("txn_ops", stream->limits().txn_ops));
    return {};
  }

  // Before this epoch owns any of the device: so whatever it may ever write can be cut off. What an
  // earlier epoch of this process has sent must have ended: it would be let through again.
  Result<void> enter_device() {
    if (!config.fence_agent) return {};
    while (device.requests_in_flight() > 0) rt::sleep_for(10ms);
    const cluster::FenceTarget self{config.name, guard->epoch(), config.membership.host,
                                    config.host.machine_id, config.host.boot_id};
    if (generation != 0)
      config.fence_agent->resume(self);
    else
      ETCFS_CHECK(config.fence_agent->enter(self));
    if (auto* registration = config.fence_agent->registration()) registered.monitor(*registration);
    return {};
  }

  Result<void> start_stamper() {
    using Mount = block::Stamper::Mount;
    const auto writes_ended = [this](const NodeName& node, Epoch epoch) {
      return membership->grace_ends_at(node, epoch, 1s) == Time{};
    };
    stamper.emplace(block::Stamper::Deps{
        .kv = kv,
        .keys = keys,
        .guard = *guard,
        .device = device,
        .fs_name = config.fs_name,
        .is_current = [this](auto& node, Epoch e) { return membership->is_current(node, e); },
        .writes_ended = writes_ended,
        .lease_deadline = [this] { return fenced ? Time{} : membership->deadline(); },
        .device_changes = [this] { return space ? space->device_changes() : 0; },
        .on_diverged = [this] { on_shut_out(); }});
    const Mount fresh = config.read_only ? Mount::kReadOnly : Mount::kReadWrite;
    const Result<void> verified =
        stamper->start(generation != 0 ? Mount::kResumed : fresh, rt::now() + config.start_timeout);
    if (verified || keeps_heartbeat(verified.error())) return verified;
    registered.stop();
    if (membership->leave() && config.fence_agent) config.fence_agent->leave();
    return verified;
  }

  // A fenced node stays out while its device cannot take the stamp.
  Result<void> start_retries() {
    if (config.ended && device.symptom()) return Reason::kIo;
    device.start(
        {.ended = [this] { return fenced; },
         .lease_deadline = [this] { return membership->deadline(); },
         .longest_ttl = [this] { return membership->health().longest_ttl(); },
         .gives_way = [this] { return membership->health().has_lost_device(); },
         .read_only = config.fs.read_only,
         .write_soon = [this] { return stamper->stamp_soon(); },
         .is_same_disk = [this] { return block::verify_identity(registered, super).has_value(); }});
    return {};
  }

  void start_scrubber() {
    if (!config.scrub) return;
    const auto reclaim_orphan = [this](Ino ino) { fs->reclaim_orphan(ino); };
    const auto repair_manifest = [this](SnapshotId id) { return fs->repair_manifest(id); };
    config.scrub->journal_fits = [this](std::uint64_t bytes) {
      return bytes + care->quota_bytes() / 10 <= care->available_bytes();
    };
    scrubber.emplace(cluster::scrub::Deps{paced_kv, keys, *guard, *stream, *membership, *space,
                                          device, reclaim_orphan, config.fs.read_only, repair_manifest},
                     *config.scrub);
  }

  Result<void> stop() {
    Result<void> written;
    budget.enter(meta::Budget::Phase::kStopping);
    if (scrubber) scrubber->stop();
    if (fencing) fencing->stop();
    if (fs) written = fs->stop();
    if (gauge_refresh) gauge_refresh->stop();
    dead_space.reset();
    storage_monitor.reset();
    if (growth) growth->stop();
    if (locks && !fenced) locks->release_all();
    if (space && !fenced) space->give_back();
    if (locks) locks->stop();
    if (channel) channel->stop();
    if (stamper) stamper->stop(/*clean=*/!fenced);
    if (stream) {
      stream->stop();
      const auto& n = stream->counters();
      ETCFS_LOG_INFO("commit stream ended", log::field("transactions", n.transactions),
                     log::field("steps", n.steps), log::field("mutations", n.mutations),
                     log::field("folded", n.folded), log::field("unknown", n.unknown));
    }
    if (care) care->stop();
    registered.stop();
    if (membership) {
      if (started && !fenced) {
        if (const Time end = channel->requests_expire(); rt::now() < end) rt::sleep_until(end);
        if (auto r = membership->leave(); !r)
          ETCFS_LOG_WARN("could not leave the cluster cleanly; other nodes wait for one TTL",
                         log::field("reason", reason_name(r.error())));
        else if (config.fence_agent)
          config.fence_agent->leave();
      }
      membership->stop();
    }
    return written;
  }
};

Node::Node(meta::Kv& kv, block::Device& device, fs::KernelCache& kernel, NodeConfig config)
    : impl_(std::make_unique<Impl>(kv, device, kernel, std::move(config))) {}

// Bottom-up, whatever of it stands.
Node::~Node() {
  if (impl_->channel) impl_->channel->stop();  // its handlers use the filesystem
  impl_->scrubber.reset();
  impl_->gauge_refresh.reset();
  impl_->fs.reset();
  impl_->care.reset();
  impl_->dead_space.reset();
  impl_->storage_monitor.reset();
  impl_->growth.reset();
  impl_->stamper.reset();
  impl_->fencing.reset();
  impl_->space.reset();
  impl_->locks.reset();
  impl_->stream.reset();
  impl_->channel.reset();
  impl_->membership.reset();
}

Result<void> Node::start() {
  auto r = impl_->start();
  // What a predecessor has left stays as it is, for the next try.
  if (!r && !impl_->config.predecessor) (void)impl_->stop();
  return r;
}
void Node::abort_start() { impl_->on_shut_out(); }
const fs::RejoinLosses& Node::losses() const { return impl_->losses; }
std::shared_ptr<fs::EndedEpoch> Node::retire() {
  auto ended = std::make_shared<fs::EndedEpoch>();
  ended->epoch = epoch();
  impl_->fs->retire(*ended);
  return ended;
}
Result<void> Node::stop() { return impl_->stop(); }
void Node::on_fenced(std::function<void()> fn) { impl_->fenced_fn = std::move(fn); }
bool Node::fenced() const { return impl_->fenced; }
bool Node::is_suspending() const { return impl_->fs && impl_->fs->is_suspending(); }
Time Node::proven_until() const {
  return impl_->membership ? impl_->membership->deadline() : Time{};
}
void Node::publish_metrics() {
  Impl& n = *impl_;
  if (!n.fs) return;  // the last to be there
  n.fs->publish_metrics();
  n.care->publish_metrics();
  n.channel->publish_metrics();
  metrics::set(metrics::Gauge::kUncommittedSteps,
               n.stream->last_appended().v - n.stream->last_committed().v);
  metrics::set(metrics::Counter::kEtcdMutations, n.stream->counters().mutations);
  metrics::set(metrics::Counter::kLocksGivenUp, n.locks->counters().releases);
}
fs::Filesystem& Node::fs() { return *impl_->fs; }
const meta::Super& Node::super() const { return impl_->super; }
cluster::Membership& Node::membership() { return *impl_->membership; }
peer::Channel& Node::channel() { return *impl_->channel; }
meta::CommitStream& Node::stream() { return *impl_->stream; }
cluster::LockService& Node::locks() { return *impl_->locks; }
block::Space& Node::space() { return *impl_->space; }
Epoch Node::epoch() const { return impl_->guard->epoch(); }
std::size_t Node::txn_ops() const { return impl_->stream->limits().txn_ops; }
std::uint64_t Node::generation() const { return impl_->generation; }

}  // namespace etcfs::daemon
