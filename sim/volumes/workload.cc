#include "sim/volumes/workload.h"

#include <algorithm>
#include <cstring>

#include "base/log.h"
#include "daemon/node.h"
#include "rt/random.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/cluster.h"
#include "sim/volumes/bed.h"

namespace etcfs::sim {
namespace {

using Kind = FileChange::Kind;

std::uint64_t below(std::uint64_t n) { return rt::Runtime::current().random_below(n); }
Nanos up_to(Nanos limit) { return Nanos(below(static_cast<std::uint64_t>(limit.count()))); }

// --- Faults at a transaction

enum class Fault {
  kCrashBefore,
  kCrashAfter,
  kRestartAfter,
  kRestartWithLateRequest,
  kLostReply,
  kLateRequest,
  kPause,
  kPartition,
  kCompaction,
  kPeerCrash,
  kPowerCut,
  kReadErrors,
  kWriteErrors,
  kFlushError,
};
constexpr std::array kFaultNames{
    "crash before", "crash after",     "restart after", "restart with a late request",
    "lost reply",   "late request",    "pause",         "partition",
    "compaction",   "crash of a peer", "power cut",     "read errors",
    "write errors", "a flush error"};

bool is_device_fault(Fault fault) { return fault >= Fault::kReadErrors; }

// Too few to lose data: a lock release gives up after two rounds of three tries.
DeviceErrors device_errors(Fault fault) {
  const auto times = 1 + static_cast<unsigned>(below(5));
  if (fault == Fault::kReadErrors) return {.reads = times};
  return fault == Fault::kWriteErrors ? DeviceErrors{.writes = times} : DeviceErrors{.flushes = 1};
}

// Injects one fault at a later transaction of a host.
class Trap {
 public:
  Trap(VolumeBed& bed, Host& host, Host& peer, Fault fault, unsigned transaction)
      : bed_(bed),
        host_(host),
        peer_(peer),
        fault_(fault),
        left_(transaction),
        outside_(rt::Runtime::current(), "fault") {
    const bool after =
        fault == Fault::kCrashAfter || fault == Fault::kRestartAfter || fault == Fault::kPowerCut;
    (after ? host.after_write : host.before_write) = [this](const meta::Txn&) {
      if (left_ > 0 && --left_ == 0) inject();
    };
  }
  ~Trap() {
    host_.before_write = host_.after_write = {};
    outside_.kill();
  }
  Trap(const Trap&) = delete;
  Trap& operator=(const Trap&) = delete;

  // Disarms the trap, and waits for the end of its fault. Returns whether there was one.
  bool finish() {
    const bool injected = std::exchange(left_, 0) == 0;
    outside_.wait();
    if (failing_ != nullptr) failing_->fail_device({});
    return injected;
  }

 private:
  // Runs in the node's fiber that sends the transaction.
  void inject() {
    ETCFS_LOG_INFO("sim: fault", log::field("node", host_.name()),
                   log::field("kind", kFaultNames[static_cast<std::size_t>(fault_)]));
    if (is_device_fault(fault_)) {
      failing_ = below(3) == 0 ? &peer_ : &host_;
      return failing_->fail_device(device_errors(fault_));
    }
    if (fault_ == Fault::kLostReply) return host_.kv().fail_txn(1, SimFault::kLoseReply);
    if (fault_ == Fault::kLateRequest) return host_.kv().fail_txn(1, SimFault::kLate);
    outside_.spawn([this] { inject_from_outside(); });
    if (fault_ == Fault::kRestartWithLateRequest) return host_.kv().fail_txn(1, SimFault::kLate);
    rt::sleep_for(2us);
  }
  void inject_from_outside() {
    rt::sleep_for(1us);
    SimKvServer& etcd = bed_.cluster().etcd();
    const Nanos duration = below(3) == 0 ? up_to(2s) : 4s + up_to(6s);  // the TTL is 3 s
    switch (fault_) {
      case Fault::kCrashBefore:
      case Fault::kCrashAfter:
        return host_.crash_for(duration);
      case Fault::kPeerCrash:
        return peer_.crash_for(duration);
      case Fault::kPowerCut:
        return bed_.cut_power(duration);
      case Fault::kPause:
        if (host_.up()) host_.pause(duration);
        return rt::sleep_for(duration);
      case Fault::kPartition:
        if (host_.up()) host_.partition(duration);
        return;
      case Fault::kCompaction:
        (void)etcd.compact(etcd.revision());
        return;
      default:
        return host_.restart_process();
    }
  }

  VolumeBed& bed_;
  Host &host_, &peer_;
  const Fault fault_;
  Host* failing_ = nullptr;  // has device errors
  unsigned left_;
  rt::Group outside_;
};

// --- The random workload

FileChange random_change() {
  constexpr std::array kKinds{Kind::kWrite,    Kind::kWrite,       Kind::kWrite, Kind::kWrite,
                              Kind::kWrite,    Kind::kWrite,       Kind::kZero,  Kind::kPunch,
                              Kind::kTruncate, Kind::kPreallocate, Kind::kUnlink};
  const std::uint64_t unit = below(2) == 0 ? 1 : kBlockBytes / kSectorBytes;
  return {.kind = kKinds[below(kKinds.size())],
          .file = below(kFileNames.size()),
          .first = below(96 / unit) * unit,
          .sectors = (1 + below(64 / unit)) * unit,
          .sync = below(4) == 0};
}

template <class T, class Predicate>
std::vector<T*> all_that(std::deque<T>& items, Predicate predicate) {
  std::vector<T*> found;
  for (T& item : items)
    if (predicate(item)) found.push_back(&item);
  return found;
}

template <class T>
T& one_of(const std::vector<T*>& items) {
  return *items[below(items.size())];
}

class Workload {
 public:
  Workload(VolumeBed& bed, const SimOptions& options, bool scarce, SimReport& report)
      : bed_(bed), options_(options), scarce_(scarce), report_(report) {}

  void run() {
    const bool lossy = options_.etcd_faults && below(3) == 0;
    faulty_ = lossy || options_.crashes;
    rt::Group users(rt::Runtime::current(), "users");
    for (std::size_t n = 0; n < bed_.hosts(); n++) {
      if (lossy) bed_.host(n).lose_messages(static_cast<unsigned>(below(60)));
      if (lossy) bed_.host(n).set_peer_faults(SimNetworkFaults::random());
      for (std::uint64_t count = 1 + below(3); count > 0; count--)
        users.spawn([this, n] { use(bed_.host(n)); });
    }
    while (options_.crashes && steps_ < options_.steps) disturb();
    users.wait();
    bed_.finish();
  }

 private:
  void disturb() {
    const std::size_t victim = below(bed_.hosts());
    const std::uint64_t fault = below(kFaultNames.size());
    Trap trap(bed_, bed_.host(victim), bed_.host((victim + 1) % bed_.hosts()),
              static_cast<Fault>(fault), 1 + static_cast<unsigned>(below(40)));
    const unsigned until = std::min(options_.steps, steps_ + 20 + static_cast<unsigned>(below(40)));
    bed_.await("the users", [&] { return steps_ >= until; });
    if (!trap.finish()) return;
    report_.faults[kFaultNames[fault]]++;
    if (static_cast<Fault>(fault) == Fault::kPowerCut) read_everything(bed_.host(victim));
  }

  // Before the users overwrite or remove what a power cut may have damaged.
  void read_everything(Host& host) {
    for (TestSnapshot* snapshot : live_snapshots()) read(host, *snapshot);
    for (TestVolume* volume : live_volumes())
      judge("read", bed_.verify(host, *volume), volume->doomed, {});
  }

  std::vector<TestVolume*> live_volumes() {
    return all_that(bed_.volumes(), [](auto& it) { return it.created && !it.doomed; });
  }
  std::vector<TestSnapshot*> live_snapshots() {
    return all_that(bed_.snapshots(), [](auto& it) { return it.done != kNever && !it.doomed; });
  }

  void use(Host& host) {
    while (steps_ < options_.steps) {
      host.wait_until_up();
      steps_++;
      step(host);
      rt::sleep_for(up_to(below(30) == 0 ? 1500ms : 10ms));
    }
  }

  void step(Host& host) {
    const auto volumes = live_volumes();
    const auto snapshots = live_snapshots();
    TestVolume& volume = one_of(volumes);
    const std::uint64_t choice = below(100);
    if (choice < 4 && volume.id != VolumeId{}) {
      const auto mode = below(2) == 0 ? meta::Overwrite::kInPlace : meta::Overwrite::kRedirect;
      return judge("set the mode", bed_.set_overwrite(host, volume, mode), volume.doomed, {});
    }
    if (choice < 8 && volume.id != VolumeId{}) return retain(host, volume, snapshots);
    if (choice < 12 && volume.id != VolumeId{}) return limit_owner(host, volume);
    if (choice < 56) return change(host, volume);
    if (choice < 62) return judge("read", bed_.verify(host, volume), volume.doomed, {});
    if (choice < 70 && snapshots.size() < 4) return create_snapshot(host, volume);
    if (choice < 90 && !snapshots.empty())
      return use_snapshot(host, one_of(snapshots), volumes.size() < 5);
    if (volumes.size() < 2 || (choice < 95 && volumes.size() < 4)) return create_volume(host);
    if (volume.id == VolumeId{} || choice < 95) return;
    if (choice < 98)
      judge("resize", bed_.resize(host, volume, random_limit()), volume.doomed, {EDQUOT, EINVAL});
    else
      remove_volume(host, volume);
  }

  void remove_volume(Host& host, TestVolume& volume) {
    using Snapshots = VolumeBed::Snapshots;
    const Snapshots snapshots = below(2) == 0 ? Snapshots::kKeep : Snapshots::kRemove;
    for (TestSnapshot& snapshot : bed_.snapshots())
      if (snapshot.volume == &volume && snapshots == Snapshots::kRemove) snapshot.doomed = true;
    const int error = bed_.remove(host, volume, snapshots);
    judge("remove a volume", error, false, {EPERM});
    if (error != EPERM) return;
    // Its schedule would otherwise run on, and a held snapshot may still refuse the removal.
    judge("schedule", bed_.schedule(host, volume, 0), false, {});
    judge("release", bed_.hold(host, volume.id, {}, false), false, {ENOENT});
    judge("remove a volume", bed_.remove(host, volume, Snapshots::kKeep), false, {EPERM});
  }

  void retain(Host& host, TestVolume& volume, const std::vector<TestSnapshot*>& snapshots) {
    const std::uint64_t choice = below(3);
    if (choice == 0) {
      const int error = bed_.schedule(host, volume, static_cast<std::uint32_t>(below(4)));
      return judge("schedule", error, volume.doomed, {});
    }
    const SnapshotId id = choice == 1 && !snapshots.empty() ? one_of(snapshots).id : SnapshotId{};
    const bool place = below(3) > 0;
    judge(place ? "hold" : "release", bed_.hold(host, volume.id, id, place), false, {ENOENT});
  }

  void remove_snapshot(Host& host, TestSnapshot& snapshot) {
    int error = bed_.remove(host, snapshot);
    if (error == EPERM) {
      judge("release", bed_.hold(host, {}, snapshot.id, false), false, {ENOENT});
      error = bed_.remove(host, snapshot);
    }
    judge("remove a snapshot", error, snapshot.volume->doomed, {EPERM});
  }

  // With few owners, the counting starts and stops often.
  void limit_owner(Host& host, TestVolume& volume) {
    if (below(8) == 0)
      return judge("recount", bed_.recount_owners(host, volume), volume.doomed, {});
    const meta::Owner owner = meta::owners_of(1, 0).at(below(2));
    const meta::Amount limit = below(3) == 0 ? meta::Amount{} : random_limit();
    judge("limit an owner", bed_.limit_owner(host, volume, owner, limit), volume.doomed, {});
  }

  static meta::Amount random_limit() {
    return {static_cast<std::int64_t>(8 + below(60)), static_cast<std::int64_t>(4 + below(6)),
            static_cast<std::int64_t>(below(2) == 0 ? 0 : 1000 + below(3000))};
  }

  void change(Host& host, TestVolume& volume) {
    FileChange change = random_change();
    if (volume.id != VolumeId{} && below(8) == 0) {
      change.kind = Kind::kAnnotate;
      change.sync = false;
    }
    if (below(4) == 0) change.uid = below(3);
    if (below(4) == 0) change.gid = below(2);
    if (volume.busy[change.file]) return;
    const int error = bed_.change(host, volume, change);
    judge("change", error, volume.doomed, {volume.id == VolumeId{} ? 0 : EDQUOT});
  }

  void create_volume(Host& host) {
    TestVolume& volume = bed_.new_volume();
    if (below(3) == 0) return judge("restore", bed_.restore(host, volume), false, {});
    judge("create a volume",
          bed_.create(host, volume, below(4) == 0 ? meta::Amount{} : random_limit()), false, {});
  }

  // A fault or a lack of space may abort the creation.
  void create_snapshot(Host& host, TestVolume& volume) {
    const int error = bed_.create(host, bed_.new_snapshot(volume), below(8) == 0);
    judge("create a snapshot", error, volume.doomed, {faulty_ || scarce_ ? EBUSY : 0});
  }

  void use_snapshot(Host& host, TestSnapshot& snapshot, bool may_clone) {
    const std::uint64_t choice = below(10);
    if (choice < 3) return remove_snapshot(host, snapshot);
    if (choice < 7 && may_clone && snapshot.contents) {
      // The snapshot may be larger than a limit that had been lowered.
      const int error = bed_.clone(host, bed_.new_volume(), snapshot);
      return judge("clone", error, snapshot.doomed || snapshot.volume->doomed, {EDQUOT});
    }
    read(host, snapshot);
  }

  void read(Host& host, TestSnapshot& snapshot) {
    const int error = bed_.verify(host, snapshot);
    judge("read a snapshot", error, snapshot.doomed || snapshot.volume->doomed, {});
  }

  void judge(const std::string& what, int error, const bool& doomed,
             std::initializer_list<int> allowed) {
    if (error == kDeviceError) report_.faults["EIO"]++;
    if (error == kInterrupted || error == kDeviceError) return;
    report_.faults[error == 0 ? what : strerrorname_np(error)]++;
    if (error == 0 || (error == ENOSPC && scarce_) || std::ranges::count(allowed, error) > 0 ||
        (doomed && (error == ENOENT || error == ESTALE)))
      return;
    bed_.cluster().require(error, what + " (last message: " + bed_.last_message() + ")");
  }

  VolumeBed& bed_;
  const SimOptions& options_;
  const bool scarce_;  // the device may fill up
  SimReport& report_;
  bool faulty_ = false;
  unsigned steps_ = 0;
};

// --- The systematic workload

enum class Request { kSnapshot, kRemoveSnapshot, kClone, kRemoveClone, kRestore, kResize };
constexpr std::array kRequestNames{"create a snapshot", "remove a snapshot", "clone",
                                   "remove a clone",    "restore",           "resize"};
static_assert(kVolumeStepCases == kRequestNames.size() * kFaultNames.size());

// Returns whether the request had as many transactions.
bool run_step(VolumeBed& bed, Request request, Fault fault, unsigned transaction) {
  Cluster& cluster = bed.cluster();
  Host &actor = bed.host(0), &peer = bed.host(1);
  const auto no_jobs = [&] { return bed.monitor().list(cluster.keys().all("job")).empty(); };
  TestVolume& volume = bed.new_volume();
  cluster.require(bed.create(actor, volume, {.blocks = 100}), "creating a volume");
  for (std::size_t file = 0; file < kFileNames.size(); file++)
    cluster.require(bed.change(bed.host(file % 2), volume, {.file = file, .sectors = 20}), "write");
  // Only a snapshot of the whole filesystem has a token.
  const bool whole = request == Request::kRemoveSnapshot && below(2) == 0;
  TestSnapshot& snapshot = bed.new_snapshot(whole ? bed.volumes().front() : volume);
  cluster.require(bed.create(peer, snapshot), "creating a snapshot");
  cluster.require(bed.verify(peer, snapshot), "reading the snapshot");
  TestVolume* clone = request == Request::kRemoveClone ? &bed.new_volume() : nullptr;
  if (clone != nullptr) {
    cluster.require(bed.clone(peer, *clone, snapshot), "cloning");
    cluster.require(bed.change(peer, *clone, {.first = 3, .sectors = 9}), "write");
    cluster.require(bed.remove(peer, snapshot), "removing the snapshot");
  }
  bed.await("the jobs of the set-up", no_jobs);

  // The peer overwrites the volume meanwhile. Its first write is dirty when the request begins.
  bool writing = true;
  rt::Group writer(rt::Runtime::current(), "writer");
  cluster.require(bed.change(peer, volume, {.file = 1, .sectors = 16}), "write");
  writer.spawn([&] {
    for (Nanos pause = 2ms; writing; rt::sleep_for(pause), pause = std::min<Nanos>(2 * pause, 1s))
      if (const int error = bed.change(peer, volume, random_change());
          error != kInterrupted && error != kDeviceError && error != EDQUOT && error != ENOSPC)
        cluster.require(error, "a change beside the request");
  });
  Trap trap(bed, actor, peer, fault, transaction);
  int error = 0;
  switch (request) {
    case Request::kSnapshot:
      error = bed.create(actor, bed.new_snapshot(volume));
      break;
    case Request::kRemoveSnapshot:
      error = bed.remove(actor, snapshot);
      break;
    case Request::kClone:
      error = bed.clone(actor, bed.new_volume(), snapshot);
      break;
    case Request::kRemoveClone:
      error = bed.remove(actor, *clone);
      break;
    case Request::kRestore:
      error = bed.restore(actor, bed.new_volume());
      break;
    case Request::kResize:
      error = bed.resize(actor, volume, {.blocks = 90});
      break;
  }
  // The dead peer may own the only arena.
  const bool excused = error == kInterrupted || error == kDeviceError ||
                       (request == Request::kSnapshot && error == EBUSY) ||
                       (fault == Fault::kPeerCrash && error == ENOSPC);
  if (!excused) cluster.require(error, "the request (" + bed.last_message() + ")");
  bed.await("the jobs of the request", no_jobs);
  const bool injected = trap.finish();
  writing = false;
  writer.wait();
  bed.finish();
  return injected;
}

void add_run(SimReport& total, const ScenarioReport& run) {
  total.right = run.failure.empty();
  total.text = run.failure;
  total.trace_hash = total.trace_hash * 31 + run.trace_hash;
  total.virtual_seconds += std::chrono::duration<double>(run.duration).count();
}

}  // namespace

SimReport simulate_volumes(const SimOptions& options) {
  rt::Random random(options.seed);
  // One small arena that the nodes pass around, three nearly full ones, or plenty of space.
  const std::uint64_t layout = random.below(3);
  const bool background = random.below(2) == 0, small_steps = random.below(3) == 0;
  const ClusterOptions setup{
      .seed = options.seed,
      .device_bytes =
          layout == 0 ? (160 + random.below(400)) * kBlockBytes : (48 + 48 * (layout - 1)) * kMiB,
      .in_place = random.below(2) == 0,
      .verbose = options.verbose,
      .configure = [&](daemon::NodeConfig& config) {
        config.discard = options.seed % 2 == 0;
        config.fs.schedule_hour = 5s;
        config.discard_bytes = 4 * kBlockBytes;
        if (small_steps) config.txn_ops_most = 24;
        if (small_steps) config.fs.step_changes = 2;
        if (!background) return;
        config.fs.dirty_age = 20ms;
        config.fs.mover = {.quiet = 200ms, .look = 300ms, .many_pieces = 2, .free_arenas = 1};

        config.scrub = cluster::scrub::Options{.interval = 2s, .checkpoint_interval = 1s};
      }};
  const VolumeBed::Options bed_options{
      .hosts = options.nodes > 0 ? options.nodes : 2 + static_cast<unsigned>(random.below(2)),
      .fence_agent = random.below(2) == 0,
      .sample = random.below(8) == 0 ? 1U : 16U,
      .free_per_arena = layout == 1 ? 20 + random.below(100) : 0};
  SimReport report;
  add_run(report, Cluster::run(setup, [&](Cluster& cluster) {
            VolumeBed bed(cluster, bed_options);
            // A dead node's arenas are unusable until it is back.
            Workload(bed, options, layout < 2, report).run();
            report.operations = bed.operations();
          }));
  return report;
}

SimReport simulate_volume_steps(const SimOptions& options) {
  const std::size_t request = options.seed % kRequestNames.size();
  const std::size_t fault = (options.seed / kRequestNames.size() + request) % kFaultNames.size();
  const std::string name = std::string(kRequestNames[request]) + " with " + kFaultNames[fault];
  rt::Random random(options.seed);
  SimReport report;
  for (bool injected = true; injected && report.right;) {
    const auto transaction = static_cast<unsigned>(report.faults[name] + 1);
    const ClusterOptions setup{.seed = random.next(),
                               .device_bytes = random.below(2) == 0 ? 2 * kMiB : 48 * kMiB,
                               .in_place = random.below(2) == 0,
                               .verbose = options.verbose};
    add_run(report, Cluster::run(setup, [&](Cluster& cluster) {
              VolumeBed bed(cluster, {.fence_agent = below(2) == 0, .sample = 4});
              injected = run_step(bed, static_cast<Request>(request), static_cast<Fault>(fault),
                                  transaction);
              report.operations += bed.operations();
            }));
    if (!report.right) report.text += fmt::format("in: {} at transaction {}\n", name, transaction);
    report.faults[name] += injected ? 1 : 0;
  }
  return report;
}

}  // namespace etcfs::sim
