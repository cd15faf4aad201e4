#include "sim/volumes/workload.h"

#include <algorithm>
#include <cstring>

#include "daemon/node.h"
#include "rt/random.h"
#include "sim/scenarios/cluster.h"
#include "sim/volumes/bed.h"
#include "sim/volumes/trap.h"

namespace etcfs::sim {
namespace {

using Kind = FileChange::Kind;

std::uint64_t below(std::uint64_t n) { return random_below(n); }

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
    if (choice < 20 && volume.id != VolumeId{}) return reshape(host, volume, snapshots);
    if (choice < 27 && volume.id != VolumeId{}) return replicate(host, volume, volumes.size() < 5);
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

  void replicate(Host& host, TestVolume& volume, bool may_promote) {
    const auto copies =
        all_that(bed_.copies(), [](auto& it) { return !it.promoted && !it.source->doomed; });
    TestCopy& copy = copies.size() < 1 + below(2) ? bed_.new_copy(volume) : one_of(copies);
    if (copy.busy) return;
    if (copy.as_new_as != 0 && may_promote && below(4) == 0)
      return judge("promote", bed_.promote(host, copy), false, {EDQUOT});
    const bool cut = below(4) == 0;
    const TestVolume& source = *copy.source;
    const Tick rollback = source.last_rollback;
    const int error = bed_.replicate(host, bed_.host(below(bed_.hosts())), copy, below(3) == 0,
                                     cut ? below(below(2) == 0 ? 600 : 60'000) : UINT64_MAX);
    const bool disturbed = cut || faulty_ || scarce_ || source.doomed || rollback == kNever ||
                           source.last_rollback != rollback;
    judge("replicate", error, false, {disturbed ? EPROTO : 0});
  }

  void reshape(Host& host, TestVolume& volume, std::vector<TestSnapshot*> targets) {
    const bool may_keep = targets.size() < 6;
    std::erase_if(targets, [](const TestSnapshot* it) {
      return it->volume->id == VolumeId{} || it->volume->doomed;
    });
    const std::uint64_t choice = below(4);
    if (choice == 0) return judge("flatten", bed_.flatten(host, volume), volume.doomed, {});
    if (choice == 1 && !volume.changing)
      return judge("rename", bed_.rename(host, volume, below(2) == 0), volume.doomed, {});
    if (!targets.empty()) return roll_back(host, one_of(targets), may_keep && below(3) > 0);
    if (may_keep) create_snapshot(host, volume);
  }

  void roll_back(Host& host, TestSnapshot& target, bool keep) {
    if (!target.contents) read(host, target);
    const TestVolume& volume = *target.volume;
    if (!target.contents || volume.doomed || volume.changing) return;
    const bool if_unused = below(3) == 0;
    const std::uint64_t ended = volume.uses_ended;
    const int error = bed_.roll_back(host, target, keep, if_unused);
    const bool used = volume.uses_begun > ended;
    // The kept snapshot may be aborted like any other, and a hold refuses to discard the files.
    const int aborted = faulty_ || scarce_ ? EBUSY : 0;
    judge("roll back", error, target.doomed || volume.doomed,
          {keep ? aborted : EPERM, if_unused && used ? EBUSY : 0});
    if (!target.doomed && below(2) == 0) remove_snapshot(host, target);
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
    TestVolume& other = one_of(live_volumes());
    if (&other != &volume && volume.id != VolumeId{} && other.id != VolumeId{} && below(2) == 0) {
      const std::pair rollbacks(volume.last_rollback, other.last_rollback);
      const int error =
          bed_.create_group(host, {&bed_.new_snapshot(volume), &bed_.new_snapshot(other)});
      // A rollback during the request gives a volume another number.
      const bool gone = volume.doomed || other.doomed || rollbacks.first == kNever ||
                        rollbacks.second == kNever ||
                        rollbacks != std::pair(volume.last_rollback, other.last_rollback);
      return judge("create a group", error, gone, {faulty_ || scarce_ ? EBUSY : 0});
    }
    const int error = bed_.create(host, bed_.new_snapshot(volume), below(8) == 0);
    judge("create a snapshot", error, volume.doomed, {faulty_ || scarce_ ? EBUSY : 0});
  }

  void use_snapshot(Host& host, TestSnapshot& snapshot, bool may_clone) {
    const std::uint64_t choice = below(10);
    if (choice < 3) return remove_snapshot(host, snapshot);
    if (choice < 7 && may_clone && snapshot.contents) {
      // The snapshot may be larger than a limit that had been lowered.
      const int error = bed_.clone(host, bed_.new_volume(), snapshot);
      judge("clone", error, snapshot.doomed || snapshot.volume->doomed, {EDQUOT});
      if (!snapshot.doomed && below(3) == 0) remove_snapshot(host, snapshot);
      return;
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
    if (error == kRolledBack) report_.faults["refused by a rollback"]++;
    if (is_explained(error)) return;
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

enum class Request {
  kSnapshot,
  kRemoveSnapshot,
  kClone,
  kRemoveClone,
  kRestore,
  kResize,
  kRollBack,
  kRename,
  kFlatten,
  kRemoveOrigin
};
constexpr std::array kRequestNames{"create a snapshot",
                                   "remove a snapshot",
                                   "clone",
                                   "remove a clone",
                                   "restore",
                                   "resize",
                                   "roll back",
                                   "rename",
                                   "flatten",
                                   "remove an origin"};
static_assert(kVolumeStepCases == kRequestNames.size() * kFaultNames.size());

int send_request(VolumeBed& bed, Request request, TestVolume& volume, TestSnapshot& snapshot,
                 TestVolume* clone) {
  Host& actor = bed.host(0);
  switch (request) {
    case Request::kSnapshot:
      return bed.create(actor, bed.new_snapshot(volume));
    case Request::kRemoveSnapshot:
    case Request::kRemoveOrigin:
      return bed.remove(actor, snapshot);
    case Request::kClone:
      return bed.clone(actor, bed.new_volume(), snapshot);
    case Request::kRemoveClone:
      return bed.remove(actor, *clone);
    case Request::kRestore:
      return bed.restore(actor, bed.new_volume());
    case Request::kResize:
      return bed.resize(actor, volume, {.blocks = 90});
    case Request::kRollBack:
      return bed.roll_back(actor, snapshot, /*keep=*/true);
    case Request::kRename:
      return bed.rename(actor, volume, below(2) == 0);
    case Request::kFlatten:
      return bed.flatten(actor, *clone);
  }
  return EINVAL;
}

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
  const bool uses_clone = request == Request::kFlatten || request == Request::kRemoveOrigin;
  TestVolume* clone = uses_clone || request == Request::kRemoveClone ? &bed.new_volume() : nullptr;
  if (clone != nullptr) {
    cluster.require(bed.clone(peer, *clone, snapshot), "cloning");
    cluster.require(bed.change(peer, *clone, {.first = 3, .sectors = 9}), "write");
    if (request == Request::kRemoveOrigin)  // the clone will adopt these files
      for (const std::size_t file : {0U, 3U})
        cluster.require(bed.change(actor, volume, {.file = file, .sectors = 24, .sync = true}),
                        "write");
    else
      cluster.require(bed.remove(peer, snapshot), "removing the snapshot");
  }
  bed.await("the jobs of the set-up", no_jobs);

  // The peer overwrites the volume meanwhile. Its first write is dirty when the request begins.
  TestVolume& written = uses_clone ? *clone : volume;
  bool writing = true;
  rt::Group writer(rt::Runtime::current(), "writer");
  cluster.require(bed.change(peer, written, {.file = 1, .sectors = 16}), "write");
  writer.spawn([&] {
    for (Nanos pause = 2ms; writing; rt::sleep_for(pause), pause = std::min<Nanos>(2 * pause, 1s))
      if (const int error = bed.change(peer, written, random_change());
          !is_explained(error) && error != EDQUOT && error != ENOSPC)
        cluster.require(error, "a change beside the request");
  });
  Trap trap(bed, actor, peer, fault, transaction);
  const int error = send_request(bed, request, volume, snapshot, clone);
  const bool takes_snapshot = request == Request::kSnapshot || request == Request::kRollBack;
  // The dead peer may own the only arena, and without an agent nobody waits for its return.
  const bool lacks_space = fault == Fault::kPeerCrash && !bed.has_fence_agent();
  const bool excused =
      is_explained(error) || (takes_snapshot && error == EBUSY) || (lacks_space && error == ENOSPC);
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
      .configure =
          [&](daemon::NodeConfig& config) {
            config.discard = options.seed % 2 == 0;
            config.fs.schedule_hour = 5s;
            if (options.forwarding || options.seed / 2 % 3 == 0)
              config.locks.sharing.mode = cluster::SharingMode::kForward;
            if (options.seed % 3 != 0)
              config.fs.clusters = {.min_file_bytes = 0, .outside_volumes = 4};
            config.discard_bytes = 4 * kBlockBytes;
            if (small_steps) config.txn_ops_most = 24;
            if (small_steps) config.fs.step_changes = 2;
            if (!background) return;
            config.fs.dirty_age = 20ms;
            config.fs.mover = {.quiet = 200ms, .look = 300ms, .many_pieces = 2, .free_arenas = 1};

            config.scrub = cluster::scrub::Options{.interval = 2s, .checkpoint_interval = 1s};
          },
      .random_tuning = true};
  const VolumeBed::Options bed_options{
      .hosts = options.nodes > 0 ? options.nodes : 2 + static_cast<unsigned>(random.below(2)),
      .fence_agent = random.below(2) == 0,
      .sample = random.below(8) == 0 ? 1U : 16U,
      .free_per_arena = layout == 1 ? 20 + random.below(100) : 0};
  SimReport report;
  add_run(report, Cluster::run(setup, [&](Cluster& cluster) {
            VolumeBed bed(cluster, bed_options);
            // Without an agent, a dead node's arenas are unusable until it is back.
            const bool scarce = layout < 2 || (options.crashes && !bed.has_fence_agent());
            Workload(bed, options, scarce, report).run();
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
