// What the directed scenarios for volumes share: a small cluster, and ways to hold a fiber in it.
#pragma once

#include <deque>

#include "block/space/snapshot_abort.h"
#include "meta/schema/features.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"
#include "sim/volumes/bed.h"

namespace etcfs::sim {

inline constexpr std::uint64_t kBlock = kBlockBytes / kSectorBytes;  // in sectors

// Stops the first fiber of a host that reads or writes keys with a prefix, until open().
// It lets the first `skip` ones pass.
class Barrier {
 public:
  enum When { kBeforeWrite, kAfterRead };
  Barrier(Host& host, When when, const std::string& prefix, unsigned skip = 0) : host_(host) {
    state_->skip = skip;
    if (when == kBeforeWrite)
      host.before_write = [state = state_, prefix](const meta::Txn& txn) {
        if (changes(txn, prefix)) state->stop();
      };
    else
      host.after_read = [state = state_, prefix](const meta::RangeOp& op) {
        if (op.key.starts_with(prefix)) state->stop();
      };
  }
  void await(VolumeBed& bed) const {
    bed.await(host_.name() + " to reach the barrier", [this] { return state_->reached; });
  }
  void open() const { state_->open = true; }

 private:
  struct State {
    bool reached = false, open = false;
    unsigned skip = 0;
    void stop() {
      if (skip > 0) return void(skip--);
      if (std::exchange(reached, true)) return;
      while (!open) rt::sleep_for(1ms);
    }
  };
  Host& host_;
  const std::shared_ptr<State> state_ = std::make_shared<State>();
};

// Nodes a and b, and a volume whose file 0 has eight blocks, which a has written.
class Scene : public VolumeBed {
 public:
  Scene(Cluster& cluster, unsigned nodes, meta::Amount limit)
      : VolumeBed(cluster, {.hosts = nodes}), keys(cluster.keys()) {
    ok(create(a, volume, limit));
    write(a, volume, 0, 8);
  }
  ~Scene() { background_.kill(); }
  Scene(const Scene&) = delete;
  Scene& operator=(const Scene&) = delete;

  void ok(int error) { cluster().require(error, "an operation (" + last_message() + ")"); }
  void write(Host& host, TestVolume& where, std::size_t file, std::uint64_t blocks,
             bool sync = true) {
    ok(change(host, where, {.file = file, .sectors = blocks * kBlock, .sync = sync}));
  }
  void unlink(Host& host, TestVolume& where, std::size_t file) {
    ok(change(host, where, {.kind = FileChange::Kind::kUnlink, .file = file}));
  }
  TestSnapshot& snapshot(Host& host, TestVolume& of) {
    TestSnapshot& taken = new_snapshot(of);
    ok(create(host, taken));
    ok(verify(host, taken));
    settle();
    return taken;
  }
  // Runs `operation` in the background. join() returns its result.
  std::size_t begin(std::function<int()> operation) {
    std::optional<int>& result = results_.emplace_back();
    background_.spawn([&result, operation = std::move(operation)] { result = operation(); });
    return results_.size() - 1;
  }
  int join(std::size_t operation) {
    await("an operation", [&] { return results_[operation].has_value(); });
    return *results_[operation];
  }
  // Restarts the host's process once it has sent a write with this prefix, which arrives seconds
  // later. Returns the result of `operation`.
  int interrupt(Host& host, const std::string& prefix, std::function<int()> operation,
                const std::function<void()>& after_restart = {}) {
    bool sent = false;
    host.before_write = [&](const meta::Txn& txn) {
      if (changes(txn, prefix) && !std::exchange(sent, true))
        host.kv().fail_txn(1, SimFault::kLate);
    };
    const std::size_t interrupted = begin(std::move(operation));
    while (!sent) rt::sleep_for(100us);
    host.restart_process();
    host.before_write = {};
    if (after_restart) after_restart();
    rt::sleep_for(40s);
    return join(interrupted);
  }
  // etcd loses its quorum at the nth next write of any host: before that write, or before its
  // reply. Returns once `activity` and the outage have ended, and whether there was such a write.
  bool with_outage(unsigned nth, bool applied, Nanos duration,
                   const std::function<void()>& activity) {
    SimKvServer& etcd = cluster().etcd();
    for (Host* host : {&a, &b}) {
      const auto stop = [this, &etcd, duration] {
        etcd.set_available(false);
        background_.spawn([&etcd, duration] {
          rt::sleep_for(duration);
          etcd.set_available(true);
        });
      };
      host->before_write = [this, &nth, host, applied, stop](const meta::Txn&) {
        if (nth == 0 || --nth > 0) return;
        if (!applied) return stop();
        host->kv().fail_txn(1, SimFault::kLoseReply);
        background_.spawn([stop] {
          rt::sleep_for(2 * SimKvOptions{}.latency_max);
          stop();
        });
      };
    }
    activity();
    a.before_write = b.before_write = {};
    rt::sleep_for(10ms);
    await("etcd", [&] { return etcd.available(); });
    return nth == 0;
  }
  bool has(const std::string& prefix) { return !monitor().list(prefix).empty(); }
  void settle() {
    await("all jobs to end", [this] { return !has(cluster().keys().all("job")); });
  }
  // Writes to all free blocks of a small device. A request of 16 blocks would skip short gaps.
  void reuse_free_blocks(Host& host) {
    for (int round = 0; round < 32; round++) {
      write(host, volumes().front(), 0, 12);
      unlink(host, volumes().front(), 0);
    }
  }
  // What a node does that runs out of space.
  void abort_creation() {
    const meta::KeyValue intent = monitor().list(keys.intent()).at(0);
    const meta::Txn txn =
        block::abort_intent(keys, *meta::decode_job(intent.value), intent.mod_revision);
    ASSERT_TRUE(cluster().etcd().txn(txn).reply.succeeded);
  }
  std::uint64_t retained_blocks() {
    std::uint64_t blocks = 0;
    for (const meta::KeyValue& arena : monitor().list(all("arena")))
      blocks += meta::decode_arena(arena.value)->retained_blocks;
    return blocks;
  }
  std::string all(std::string_view kind) { return cluster().keys().all(kind); }

  const meta::VolumeKeys keys;
  Host &a = host(0), &b = host(1);
  TestVolume& volume = new_volume();

 private:
  std::deque<std::optional<int>> results_;
  rt::Group background_{rt::Runtime::current(), "background"};
};

struct SceneSetup {
  unsigned nodes = 2;
  meta::Amount limit;
  std::uint64_t device_bytes = kMiB;  // one arena, which the nodes pass around
  std::uint64_t without_features = 0;
};

inline void set_features(Cluster& cluster, std::uint64_t features) {
  const std::string key = cluster.keys().super();
  meta::Super super = *meta::decode_super(cluster.etcd().range({key}, {})->kvs.at(0).value);
  super.incompatible_features = features;
  ASSERT_TRUE(cluster.etcd().txn({.success = {meta::PutOp{key, meta::encode(super)}}}).done());
}

// Runs `script` in both overwrite modes.
inline void play(const SceneSetup& setup, const std::function<void(Scene&)>& script) {
  for (std::uint64_t seed = 1; seed <= 2; seed++)
    scenario({.seed = seed, .device_bytes = setup.device_bytes, .in_place = seed % 2 == 1},
             [&](Cluster& cluster) {
               if (setup.without_features != 0)
                 set_features(cluster, meta::kKnownFeatures & ~setup.without_features);
               Scene scene(cluster, setup.nodes, setup.limit);
               script(scene);
               if (setup.without_features != 0) set_features(cluster, meta::kKnownFeatures);
               scene.finish();
             });
}

}  // namespace etcfs::sim
