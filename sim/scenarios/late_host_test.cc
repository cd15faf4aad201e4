// Hosts that may still write after their epoch: originals of clones, and hosts that queue requests.
#include <list>
#include <sstream>

#include "cluster/fence_records.h"
#include "cluster/health/retrying_device.h"
#include "cluster/reservation_agent.h"
#include "ctl/verb.h"
#include "daemon/node.h"
#include "meta/schema/features.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_fence_agent.h"
#include "sim/fakes/sim_kv.h"
#include "sim/fakes/sim_reservations.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

class LateHost : public testing::Test {
 protected:
  struct Boot {
    Boot(SimReservedDisk& disk, Mount& node, const std::string& initiator)
        : mount(node), paths(disk, initiator), agent(paths, node.kv(), "sim") {
      node.device().set_write_filter([&disk, initiator] { return disk.may_write(initiator); });
    }
    Mount& mount;
    SimReservations paths;
    cluster::ReservationAgent agent;
  };
  struct Setup {
    bool reservations = false;
    bool in_place = true;
    Nanos ttl = 3s;
    std::uint64_t device_bytes = 256 * kMiB;
    cluster::FenceAgent* agent = nullptr;
    std::optional<meta::WriteBound> bound;  // of node a; then no node has chosen a grace period
    bool chosen = false;                    // unless this is set
  };

  void play(const Setup& setup, const std::function<void()>& script) {
    boots_.clear();
    disk_.forget_everything();
    const auto configure = [&](daemon::NodeConfig& config) {
      config.host.boot_id = std::to_string(boots_.size());
      config.host.machine_id = machine_;
      config.membership.ttl = setup.ttl;
      config.membership.beat_interval = std::min<Nanos>(500ms, setup.ttl / 6);
      config.locks.in_place_grace = 30s;
      config.fence_agent = setup.agent;
      if (setup.bound) config.membership.grace_chosen = setup.chosen;
      if (setup.bound && config.name == "a") config.membership.write_bound = *setup.bound;
      if (!setup.reservations) return;
      config.fence_agent = &boots_.back().agent;
      config.membership.fence_agent = "pr";
    };
    scenario({.device_bytes = setup.device_bytes,
              .in_place = setup.in_place,
              .operation_limit = 600s,
              .configure = configure},
             [&](Cluster& cluster) {
               cluster_ = &cluster;
               script();
             });
  }
  // Each boot has a new boot id and a new session with the target.
  Mount& boot(const NodeName& node, const std::string& machine = "") {
    machine_ = machine.empty() ? node : machine;
    const std::string initiator = std::to_string(boots_.size());
    Mount& mount = boots_.emplace_back(disk_, cluster_->add_node(node), initiator).mount;
    cluster_->require(mount.start(), "start");
    return mount;
  }
  SimReservations& last_paths() { return boots_.back().paths; }
  SimReservedDisk& disk() { return disk_; }

  static std::string filled(char letter) { return std::string(kBlockBytes, letter); }
  static File mark(Mount& node) {
    const File file = node.open("f", O_CREAT | O_RDWR);
    for (const char letter : {'0', '1', '2'}) {
      EXPECT_EQ(node.write(file, 0, filled(letter)), 0);
      EXPECT_EQ(node.fsync(file), 0);
    }
    return file;
  }
  void mark_and_crash() {
    Mount& a = boot("a");
    mark(a);
    a.crash();
  }
  static std::int64_t seconds_to_read(Mount& node) {
    const Time begin = rt::now();
    EXPECT_EQ(node.get("f"), filled('2'));
    return (rt::now() - begin + 500ms) / 1s;
  }
  // Returns how long a read takes if `proof` runs ten minutes after it has begun.
  static std::int64_t seconds_to_read(Mount& node, const std::function<void()>& proof) {
    rt::Future<std::int64_t> seconds;
    node.set_operation_limit(700s);
    node.spawn([&] { seconds.set(seconds_to_read(node)); });
    rt::sleep_for(600s);
    proof();
    return seconds.get();
  }
  void confirm_fence(bool earlier) {
    const auto verbs = ctl::declared_verbs();
    const ctl::Verb& fenced = *std::ranges::find(verbs, "fenced", &ctl::Verb::name);
    EXPECT_TRUE(fenced.options.at(0).set("yes"));
    EXPECT_TRUE(!earlier || fenced.options.at(1).set("yes"));
    ctl::Common common{.fs_name = "sim"};
    common.operands = {"a"};
    std::ostringstream out;
    EXPECT_EQ(fenced.run({cluster_->add_node("shell").kv(), cluster_->keys(), common, out, out}), 0)
        << out.str();
  }
  bool a_holds_arenas(std::uint64_t last) {
    return !cluster::owned_arenas(boots_.back().mount.kv(), cluster_->keys(), "a", Epoch{1},
                                  Epoch{last}, rt::now() + 1s)
                ->empty();
  }
  std::size_t host_records() {
    const std::string prefix = cluster_->keys().all("host");
    return cluster_->etcd().range({prefix, meta::prefix_end(prefix)}, {})->kvs.size();
  }

 private:
  SimReservedDisk disk_{SimTarget::kScsi};
  std::list<Boot> boots_;
  std::string machine_;
  Cluster* cluster_ = nullptr;
};

TEST_F(LateHost, ACloneWatchesOneWholeTtl) {
  for (const bool reservations : {false, true})
    play({.reservations = reservations, .ttl = 60s}, [&] {  // longer than start-timeout
      Mount& original = boot("a");
      original.host().set_partition(Partition::kBoth);
      const Time begin = rt::now();
      boot("a");
      EXPECT_EQ((rt::now() - begin) / 10s, 6);
      original.crash();
    });
}

TEST_F(LateHost, NewBlocksAreNotWrittenWithoutALease) {
  int requests = 0;
  play({.in_place = false, .ttl = 500ms}, [&] {
    Mount& a = boot("a");
    const File file = mark(a);
    EXPECT_EQ(a.write(file, 0, filled('3')), 0);
    a.host().set_partition(Partition::kBoth);
    rt::sleep_for(500ms);
    a.device().set_write_filter([&] { return ++requests > 0; });
    rt::sleep_for(60s);
    EXPECT_EQ(requests, 0);
    a.host().set_partition(Partition::kNone);
    EXPECT_EQ(a.fsync(file), 0);
    a.close(file);
  });
}

TEST_F(LateHost, AWriteOrDiscardWaitsForTheLease) {
  play({}, [&] {
    cluster::RetryingDevice device(boot("a").device(), 30s);
    const Time fenced = rt::now() + 60s;
    device.start({.ended = [fenced] { return rt::now() >= fenced; },
                  .lease_deadline = [] { return Time{}; }});
    const Result<void> discarded = device.discard(128 * kMiB, 4 * kMiB);
    ASSERT_FALSE(discarded);
    EXPECT_EQ(discarded.error(), Reason::kFenced);
    const block::Buffer block = block::Buffer::allocate(kBlockBytes);
    const std::span<const std::byte> piece(block.data(), kBlockBytes);
    EXPECT_FALSE(device.write(128 * kMiB, {&piece, 1}));
  });
}

TEST_F(LateHost, ARebootIsProofAfterTheGracePeriod) {
  for (const bool reservations : {false, true})
    play({.reservations = reservations}, [&] {
      mark_and_crash();
      Mount& a = boot("a");
      rt::sleep_for(28s);
      EXPECT_TRUE(a_holds_arenas(1));
      EXPECT_EQ(seconds_to_read(a), 2);
      rt::sleep_for(1s);
      EXPECT_FALSE(a_holds_arenas(1));
      EXPECT_EQ(host_records(), 0U);
    });
}

TEST_F(LateHost, TheProofSurvivesFurtherCrashesAndAnUnmount) {
  for (const bool reservations : {false, true})
    play({.reservations = reservations}, [&] {
      mark_and_crash();
      Mount& second = boot("a");
      second.put("g", "data");
      EXPECT_EQ(second.syncfs(), 0);
      second.crash();
      EXPECT_EQ(boot("a").unmount(), 0);
      EXPECT_EQ(seconds_to_read(boot("b")), 30);
      rt::sleep_for(1s);
      EXPECT_FALSE(a_holds_arenas(3));
      EXPECT_EQ(host_records(), 0U);
    });
}

TEST_F(LateHost, ASurvivorCountsTheGracePeriodFromItsFence) {
  play({}, [&] {
    boot("b");
    mark_and_crash();
    rt::sleep_for(40s);
    EXPECT_EQ(seconds_to_read(boot("a")), 0);
    rt::sleep_for(1s);
    EXPECT_FALSE(a_holds_arenas(1));
  });
}

TEST_F(LateHost, ARebootProvesNothingAboutAnotherMachine) {
  play({}, [&] {
    mark_and_crash();
    boot("a", "other").crash();
    boot("a", "other");
    rt::sleep_for(60s);
    EXPECT_TRUE(a_holds_arenas(1));
  });
}

const meta::WriteBound kPausable{.unbounded = "a virtual machine"};

TEST_F(LateHost, SurvivorsWaitForTheBoundOfTheDeadNode) {
  for (const std::chrono::seconds limit : {10s, 180s})
    for (const bool moves : {false, true})
      play({.bound = meta::WriteBound{limit}}, [&] {
        mark_and_crash();
        if (moves) boot("a", "other");
        Mount& b = boot("b");
        EXPECT_EQ(seconds_to_read(b), limit / 1s);
      });
}

TEST_F(LateHost, AQueuedWriteLandsBeforeTheFileIsTakenOver) {
  play({.bound = meta::WriteBound{180s}}, [&] {
    Mount &a = boot("a"), &b = boot("b");
    const File file = mark(a);
    a.device().set_path(SimDevice::Path::kQueueing);
    a.device().set_options({.late_writes = 10'000, .late_max = 1s});
    ASSERT_EQ(a.write(file, 0, filled('3')), 0);
    a.spawn([&] { a.fsync(file); });
    rt::sleep_for(100ms);
    a.crash();
    b.spawn([&] {
      rt::sleep_for(170s);
      a.device().set_path(SimDevice::Path::kWorking);
    });
    EXPECT_EQ(b.get("f"), filled('3'));
  });
}

// The second is a node of release 0.4.
TEST_F(LateHost, WithoutABoundOnlyAProofReleasesAFile) {
  for (const meta::WriteBound& bound : {kPausable, meta::WriteBound{}})
    for (const bool moves : {false, true})
      play({.bound = bound}, [&] {
        mark_and_crash();
        if (moves) {
          EXPECT_EQ(boot("a", "other").unmount(), 0);
        }
        const std::int64_t seconds = seconds_to_read(boot("b"), [&] { confirm_fence(moves); });
        EXPECT_EQ(seconds / 5, 120) << seconds;
        rt::sleep_for(200s);
        EXPECT_EQ(host_records(), 0U);
      });
}

TEST_F(LateHost, AChosenGracePeriodAppliesToOlderReleasesButNotToAPausableHost) {
  play({.bound = meta::WriteBound{}, .chosen = true}, [&] {
    mark_and_crash();
    EXPECT_EQ(seconds_to_read(boot("b")), 30);
  });
  play({.bound = kPausable, .chosen = true}, [&] {
    mark_and_crash();
    EXPECT_EQ(seconds_to_read(boot("b"), [&] { confirm_fence(false); }), 600);
  });
}

TEST_F(LateHost, AnAgentOrARebootReleasesTheFilesOfAPausableHost) {
  SimFenceAgent agent([](const cluster::FenceTarget&) {}, {.latency_min = 1s, .latency_max = 1s});
  play({.agent = &agent, .bound = kPausable}, [&] {
    mark_and_crash();
    EXPECT_LE(seconds_to_read(boot("b")), 5);
  });
  play({.bound = kPausable}, [&] {
    mark_and_crash();
    EXPECT_EQ(seconds_to_read(boot("a")), 30);
  });
}

TEST_F(LateHost, WritesWaitForTheSpaceOfARebootedHost) {
  for (const char* name : {"f", "new"})
    play({.in_place = false, .device_bytes = 16 * kMiB}, [&] {  // a single arena
      mark_and_crash();
      Mount& a = boot("a");
      const File file = a.open(name, O_CREAT | O_RDWR);
      EXPECT_EQ(a.write(file, 0, filled('3')), 0);
      EXPECT_EQ(a.fsync(file), 0);
      a.close(file);
    });
}

TEST_F(LateHost, WritesWaitTenSecondsAtMostForAFenceAgent) {
  for (const int variant : {0, 1, 2}) {
    const bool late = variant > 0, works = variant < 2;
    SimFenceAgent agent([](const cluster::FenceTarget&) {}, {.latency_min = 3s, .latency_max = 4s});
    if (!works) agent.fail_next(1000);
    play({.in_place = false, .device_bytes = 16 * kMiB, .agent = &agent}, [&] {
      mark_and_crash();
      Mount& b = boot("b");
      const File file = b.open("new", O_CREAT | O_RDWR);
      while (late && agent.calls().empty()) rt::sleep_for(10ms);
      const Time begin = rt::now();
      EXPECT_EQ(b.write(file, 0, filled('3')), works ? 0 : ENOSPC);
      EXPECT_LT((rt::now() - begin) / 1s, works ? 6 : 12);
      b.close(file);
    });
  }
}

TEST_F(LateHost, AWriteThatWaitsForThatSpaceLetsGoOfItsFile) {
  play({.in_place = false, .device_bytes = 16 * kMiB}, [&] {
    mark_and_crash();
    Mount &a = boot("a"), &b = boot("b");
    const File file = a.open("new", O_CREAT | O_RDWR);
    rt::Future<int> written;
    a.spawn([&] { written.set(a.write(file, 0, filled('3'))); });
    for (int i = 0; i < 5; ++i) {
      rt::sleep_for(1s);
      const Time begin = rt::now();
      b.put("new", "");
      EXPECT_LT((rt::now() - begin) / 1ms, 1500);
    }
    EXPECT_EQ(written.get(), 0);
    a.close(file);
  });
}

TEST_F(LateHost, AQueuedWriteNeverFollowsATakeover) {
  play({.reservations = true}, [&] {
    Mount& a = boot("a");
    const File file = mark(a);
    Mount& b = boot("b");
    last_paths().set_path("sda", SimReservations::Path::kFailing);  // b cannot preempt
    a.device().set_path(SimDevice::Path::kQueueing);
    EXPECT_EQ(a.write(file, 0, filled('3')), 0);
    a.spawn([&] { (void)a.fsync(file); });
    rt::sleep_for(100ms);
    a.host().set_partition(Partition::kBoth);
    std::string seen;
    b.spawn([&] { seen = b.get("f"); });
    rt::sleep_for(150s);
    EXPECT_EQ(seen.size(), 0U);
    last_paths().set_path("sda", SimReservations::Path::kUp);
    rt::sleep_for(100s);
    EXPECT_EQ(seen, filled('2'));
    a.device().set_path(SimDevice::Path::kWorking);
    rt::sleep_for(1s);
    a.crash();
    EXPECT_EQ(seconds_to_read(boot("c")), 0);
  });
}

TEST_F(LateHost, AnUnknownKeyKeepsTheFilesOfAnEarlierEpochLocked) {
  play({.reservations = true}, [&] {
    mark_and_crash();
    EXPECT_TRUE(disk().execute("0", "sda", {block::ReservationAction::kReplace, 0xabc}));
    Mount& a = boot("a");
    std::string seen;
    a.spawn([&] { seen = a.get("f"); });
    rt::sleep_for(100s);
    EXPECT_EQ(seen.size(), 0U);
    EXPECT_TRUE(a_holds_arenas(1));
    EXPECT_TRUE(disk().execute("0", "sda", {block::ReservationAction::kUnregister, 0xabc}));
    rt::sleep_for(45s);
    EXPECT_EQ(seen, filled('2'));
    EXPECT_FALSE(a_holds_arenas(1));
  });
}

TEST_F(LateHost, AnOperatorCanReleaseTheFilesOfAnEarlierEpoch) {
  play({.reservations = true}, [&] {
    mark_and_crash();
    EXPECT_TRUE(disk().execute("0", "sda", {block::ReservationAction::kReplace, 0xabc}));
    Mount& a = boot("a");
    rt::sleep_for(100s);
    EXPECT_TRUE(cluster::HostRecords(a.kv(), "sim").confirm_ended("a", Epoch{1}));
    EXPECT_LE(seconds_to_read(a), 60);
  });
}

TEST_F(LateHost, TheFormerHostOfANameStaysShutOut) {
  play({.reservations = true}, [&] {
    mark_and_crash();
    EXPECT_EQ(boot("a", "other").unmount(), 0);
    EXPECT_FALSE(disk().may_write("0"));
    EXPECT_EQ(seconds_to_read(boot("b")), 30);
  });
}

TEST_F(LateHost, TheRegistrationOutlastsTheLossOfAllPaths) {
  for (const auto outage : {SimReservations::Path::kDown, SimReservations::Path::kFailing})
    play({.reservations = true}, [&] {
      Mount& a = boot("a");
      last_paths().set_path("sda", outage);
      rt::sleep_for(20s);
      last_paths().set_path("sdb", SimReservations::Path::kUp);
      rt::sleep_for(3s);
      EXPECT_TRUE(disk().may_write("0", "sdb"));
      EXPECT_FALSE(a.node().fenced());
      a.close(mark(a));
    });
}

TEST_F(LateHost, QueueingNeedsReservationsAndAFeatureThatExcludesOldNodes) {
  EXPECT_FALSE(cluster::needs_bounded_requests("pr", meta::kKnownFeatures));
  EXPECT_TRUE(cluster::needs_bounded_requests("pr", 0x3fff));  // those of release 0.3
  EXPECT_TRUE(cluster::needs_bounded_requests("command:/fence", meta::kKnownFeatures));
}

}  // namespace
}  // namespace etcfs::sim
