// Complete nodes with --fence-agent pr on simulated SCSI and NVMe targets.
#include <list>
#include <sstream>

#include "cluster/reservation_agent.h"
#include "ctl/reservations/reservations.h"
#include "daemon/node.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "sim/fakes/sim_reservations.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

using enum block::ReservationAction;
using enum SimReservations::Path;
using block::ReservationKey;
using block::ReservationType;
using Keys = std::vector<ReservationKey>;

constexpr ReservationKey kForeignKey = 0xabc;
constexpr Nanos kSettle = 10s;

ReservationKey key(const NodeName& node, std::uint64_t epoch = 1) {
  return cluster::reservation_key("sim", node, Epoch{epoch});
}

// One boot of a host. Its paths can be set before start().
struct Host {
  Host(SimReservedDisk& disk, Mount& node, const std::string& name)
      : name(name), mount(node), paths(disk, name), agent(paths, node.kv(), "sim") {
    mount.device().set_write_filter([this, &disk] { return disk.may_write(this->name, route); });
  }
  int write_synced(const std::string& text) {
    mount.put(name, text);
    return mount.syncfs();
  }
  std::string refusal(const NodeName& node) {
    const Result<void> checked = agent.check_mount(node, block::inspect_reservations(paths));
    return checked ? "" : checked.message();
  }

  const std::string name;
  Mount& mount;
  SimReservations paths;
  cluster::ReservationAgent agent;
  std::string route = "sda";  // the path that writes take
};

class Rig {
 public:
  static void run(const std::function<void(Rig&)>& script,
                  const std::vector<SimTarget>& targets = {SimTarget::kScsi, SimTarget::kNvme}) {
    for (const SimTarget target : targets) {
      SCOPED_TRACE(target == SimTarget::kScsi ? "SCSI" : "NVMe");
      Rig rig(target);
      const auto configure = [&](daemon::NodeConfig& config) {
        config.fence_agent = &rig.hosts_.back().agent;
        config.membership.fence_agent = "pr";
        config.host.machine_id = rig.hosts_.back().name;
      };
      scenario({.configure = configure}, [&](Cluster& cluster) {
        rig.cluster = &cluster;
        script(rig);
      });
    }
  }
  Host& boot(const NodeName& node, const std::string& host = "") {
    return hosts_.emplace_back(disk, cluster->add_node(node), host.empty() ? node : host);
  }
  Host& mount(const NodeName& node, const std::string& host = "") {
    Host& booted = boot(node, host);
    cluster->require(booted.mount.start(), "start");
    return booted;
  }
  bool fence_is_done(const NodeName& node) {
    rt::sleep_for(kSettle);
    const auto beat = cluster->etcd().range({cluster->keys().beat(node), {}}, {});
    return meta::decode_beat(beat->kvs.at(0).value)->ended;
  }
  void wait_until_shut_out(const std::string& host) const {
    for (const Time end = rt::now() + kSettle; disk.may_write(host); rt::sleep_for(10ms))
      ASSERT_LT(rt::now(), end);
  }
  void by_hand(const std::string& host, const block::ReservationCommand& command) {
    EXPECT_TRUE(disk.execute(host, "sda", command));
  }
  // The exit status and output of etcfsctl reservations.
  std::string ctl(const std::string& host, const ctl::ReservationsOptions& options) {
    Host& shell = boot("shell", host);
    std::ostringstream out;
    const ctl::Common common{.fs_name = "sim"};
    const int status = ctl::reservations({shell.mount.kv(), cluster->keys(), common, out, out},
                                         shell.paths, options);
    return std::to_string(status) + " " + out.str();
  }

  SimReservedDisk disk;
  Cluster* cluster = nullptr;

 private:
  explicit Rig(SimTarget target) : disk(target) {}
  std::list<Host> hosts_;
};

#define EXPECT_HAS(text, part) EXPECT_PRED_FORMAT2(testing::IsSubstring, part, text)

TEST(Reservations, KeysAreThoseOfTheFirstRelease) {
  EXPECT_EQ(key("a", 0x1000007), 0x4e9674f832000007U);
}

TEST(Reservations, CleanUnmountsLeaveNothing) {
  Rig::run([](Rig& rig) {
    Host &a = rig.mount("a"), &b = rig.mount("b");
    EXPECT_EQ(rig.disk.state().keys, (Keys{key("a"), key("b")}));
    EXPECT_EQ(a.mount.unmount(), 0);
    EXPECT_FALSE(rig.disk.may_write("a"));
    EXPECT_EQ(b.write_synced("data"), 0);
    EXPECT_EQ(b.mount.unmount(), 0);
    EXPECT_EQ(rig.disk.state().type, ReservationType::kNone);
    EXPECT_EQ(rig.disk.state().keys, Keys{});
  });
}

TEST(Reservations, AllNodesMountAfterAPowerCut) {
  for (const char* path : {"sda", "sdb"})  // a new iSCSI session can be a new path
    Rig::run([path](Rig& rig) {
      for (Host* host : {&rig.mount("a"), &rig.mount("b")}) host->mount.crash();
      Host& a = rig.boot("a");
      a.paths.set_path("sda", kDown);
      a.paths.set_path(a.route = path, kUp);
      EXPECT_EQ(a.refusal("a"), "");
      EXPECT_EQ(rig.disk.state().keys, (Keys{key("a"), key("b")}));
      ASSERT_EQ(a.mount.start(), 0);
      Host& b = rig.mount("b");
      EXPECT_EQ(rig.disk.state().keys, (Keys{key("a", 2), key("b", b.mount.node().epoch().v)}));
      EXPECT_EQ(a.write_synced("data"), 0);
      EXPECT_EQ(b.write_synced("data"), 0);
    });
}

TEST(Reservations, AnUnregisteredHostIsFenced) {
  Rig::run([](Rig& rig) {
    rig.mount("a");
    rig.mount("b").mount.crash();
    rig.by_hand("b", {kUnregister, key("b")});
    EXPECT_TRUE(rig.fence_is_done("b"));
  });
}

TEST(Reservations, AHostWithAnotherKeyIsNotFenced) {
  Rig::run([](Rig& rig) {
    rig.mount("a");
    rig.mount("b").mount.crash();
    rig.by_hand("b", {kReplace, kForeignKey});
    EXPECT_FALSE(rig.fence_is_done("b"));
    EXPECT_HAS(rig.boot("c").refusal("c"), "belong to no node of this filesystem (0xabc)");
    EXPECT_HAS(rig.ctl("a", {}), "unknown");
    EXPECT_HAS(rig.ctl("a", {.remove = key("a"), .yes = true}), "1 etcfsctl: node 'a' is a member");
    EXPECT_HAS(rig.ctl("c", {.remove = kForeignKey, .yes = true}), "1 etcfsctl: run this on a");
    EXPECT_HAS(rig.ctl("a", {.remove = kForeignKey}), "confirm with --yes");
    EXPECT_HAS(rig.ctl("a", {.remove = kForeignKey, .yes = true}), "0 persistent");
    EXPECT_TRUE(rig.fence_is_done("b"));
    EXPECT_FALSE(rig.disk.may_write("b"));
  });
}

TEST(Reservations, TwoNodesOnOneHost) {
  Rig::run([](Rig& rig) {
    Host& a = rig.mount("a");
    EXPECT_HAS(rig.boot("b", "a").refusal("b"), "one registration per host, and node 'a'");
    rig.mount("b", "a");  // as release 0.1 allows
    a.mount.crash();
    EXPECT_FALSE(rig.fence_is_done("a"));
  });
}

TEST(Reservations, AFenceNeedsTheReservationAndTheKeyGone) {
  Rig::run([](Rig& rig) {
    for (Host* host : {&rig.mount("a"), &rig.mount("b")}) host->mount.crash();
    Host& a = rig.boot("a");
    a.agent.resume({"a", Epoch{1}});
    // The preempt meets an unregistered path, while another path keeps our key in the list.
    rig.by_hand("other path", {kRegister, key("a")});
    rig.by_hand("a", {kUnregister, key("a")});
    EXPECT_FALSE(a.agent.fence({"b", Epoch{1}}, {}));
    // The preempt succeeds, but a key of an earlier epoch has appeared meanwhile.
    rig.by_hand("a", {kRegister, key("a")});
    a.paths.before_next(kPreempt, [&] { rig.by_hand("path of b", {kRegister, key("b", 0)}); });
    EXPECT_FALSE(a.agent.fence({"b", Epoch{1}}, {}));
    rig.disk.forget_everything();
    rig.by_hand("b", {kRegister, key("b")});
    rig.by_hand("a", {kRegister, key("a")});
    EXPECT_FALSE(a.agent.fence({"b", Epoch{1}}, {}));
    rig.by_hand("a", {kReserve, key("a")});
    EXPECT_TRUE(a.agent.fence({"b", Epoch{1}}, {}));
  });
}

TEST(Reservations, ALateFenceSparesTheNextEpoch) {
  Rig::run([](Rig& rig) {
    Host& a = rig.mount("a");
    rig.mount("b").mount.crash();
    ASSERT_TRUE(rig.fence_is_done("b"));
    Host& b = rig.mount("b");
    EXPECT_TRUE(a.agent.fence({"b", Epoch{1}, "", "b", "boot"}, {}));
    EXPECT_EQ(b.write_synced("data"), 0);
    for (Host* host : {&a, &b}) EXPECT_EQ(host->mount.unmount(), 0);
    EXPECT_EQ(rig.disk.state().keys, Keys{});
  });
}

TEST(Reservations, TheFenceOutlivesTheLastSurvivor) {
  Rig::run([](Rig& rig) {
    Host& a = rig.mount("a");
    rig.mount("b").mount.crash();
    ASSERT_TRUE(rig.fence_is_done("b"));
    EXPECT_EQ(rig.mount("b", "another host").mount.unmount(), 0);
    EXPECT_HAS(rig.ctl("c", {.clear = true, .yes = true}), "1 etcfsctl: node 'a' is a member");
    EXPECT_EQ(a.mount.unmount(), 0);
    EXPECT_HAS(rig.ctl("c", {.clear = true, .yes = true}), "keeps out the fenced node 'b'");
    EXPECT_FALSE(rig.disk.may_write("b"));
    Host& c = rig.boot("c");
    EXPECT_TRUE(block::inspect_reservations(c.paths).shuts_out_this_host());
    EXPECT_EQ(block::inspect_reservations(a.paths).host_key, key("a"));
    EXPECT_TRUE(cluster::HostRecords(c.mount.kv(), "sim").forget_preempted("b"));
    EXPECT_HAS(rig.ctl("c", {.clear = true}), "confirm with --yes");
    EXPECT_EQ(rig.ctl("c", {.clear = true, .yes = true}),
              "0 persistent reservations: supported, not reserved\n");
  });
}

TEST(Reservations, ANodeThatIsShutOutStopsAcceptingWrites) {
  for (const bool idle : {true, false})
    Rig::run([idle](Rig& rig) {
      rig.mount("a");
      Host& b = rig.mount("b");
      const File file = b.mount.open("f", O_CREAT | O_RDWR);
      rig.by_hand("b", {kUnregister, key("b")});
      if (idle) {
        rt::sleep_for(2100ms);
      } else {
        EXPECT_EQ(b.mount.write(file, 0, "data"), 0);
        EXPECT_EQ(b.mount.fsync(file), EIO);
      }
      EXPECT_TRUE(b.mount.node().fenced());
      EXPECT_EQ(b.mount.write(file, 0, "more"), EIO);
      EXPECT_FALSE(rig.disk.may_write("b"));
      b.mount.crash();
    });
}

TEST(Reservations, ALostReservationIsRestored) {
  Rig::run([](Rig& rig) {
    Host& a = rig.mount("a");
    rig.disk.forget_everything();
    rt::sleep_for(kSettle);
    EXPECT_FALSE(rig.disk.may_write("b"));
    EXPECT_EQ(a.write_synced("data"), 0);
  });
}

TEST(Reservations, DeadReturningAndNewPaths) {
  Rig::run([](Rig& rig) {
    Host& a = rig.boot("a");
    a.paths.set_path("sda", kFailing);
    a.paths.set_path(a.route = "sdb", kUp);
    ASSERT_EQ(a.mount.start(), 0);
    a.paths.set_path("sda", kUp);
    rt::sleep_for(kSettle);
    EXPECT_TRUE(rig.disk.may_write("a", "sda"));
    a.paths.set_path("sda", kDown);
    a.paths.set_path("sdb", kDown);
    a.paths.set_path(a.route = "sdc", kUp);
    EXPECT_EQ(a.write_synced("data"), 0);
    Host& b = rig.mount("b");
    b.paths.set_path("sdz", kFailing);
    a.mount.crash();
    rig.mount("c").mount.crash();
    rig.by_hand("c", {kUnregister, key("c")});
    EXPECT_TRUE(rig.fence_is_done("a"));
    EXPECT_TRUE(rig.fence_is_done("c"));
    EXPECT_EQ(rig.disk.state().keys, Keys{key("b")});
  });
}

// The registration of a new path is delayed until after the node has been preempted.
TEST(Reservations, ANewPathDoesNotUndoAFence) {
  const auto script = [](Rig& rig) {
    rig.mount("a");
    Host& b = rig.mount("b");
    ASSERT_EQ(b.write_synced("old"), 0);
    b.paths.before_next(kRegister, [&] {
      b.mount.kv().set_partitioned(true);
      EXPECT_TRUE(rig.fence_is_done("b"));
    });
    b.mount.put("b", "new");
    b.paths.set_path(b.route = "sdb", kUp);
    rig.cluster->disk().on_write([](const std::string& node, auto, auto) { EXPECT_NE(node, "b"); });
    b.mount.spawn([&] { EXPECT_FALSE(b.mount.fs().sync()); });
    rt::sleep_for(3 * kSettle);
    EXPECT_TRUE(rig.disk.may_write("b", "sdb"));
    b.mount.kv().set_partitioned(false);
    rt::sleep_for(kSettle);
    EXPECT_EQ(rig.disk.state().keys, Keys{key("a")});
    b.mount.crash();
  };
  Rig::run(script, {SimTarget::kScsi});
}

TEST(Reservations, AMissingKeyDoesNotConfirmAnAbort) {
  Rig::run([](Rig& rig) {
    Host& a = rig.mount("a");
    rig.mount("b").mount.crash();
    // The first preempt loses its reply, and the repetition conflicts.
    a.paths.before_next(kPreempt, [&] { rig.by_hand("a", {kPreempt, key("a"), key("b")}); });
    EXPECT_FALSE(rig.fence_is_done("b"));
    a.mount.crash();
    rig.mount("c");
    rt::sleep_for(160s);
    EXPECT_FALSE(rig.fence_is_done("b"));
    rt::sleep_for(200s);
    EXPECT_TRUE(rig.fence_is_done("b"));
  });
}

TEST(Reservations, WithoutAnAbortAFenceWaitsForTheLongestRequest) {
  for (const bool keys_first : {false, true})
    Rig::run([keys_first](Rig& rig) {
      rig.disk.reject(kPreempt);
      if (keys_first) rig.disk.check_keys_first();
      Host& a = rig.mount("a");
      rig.mount("b").mount.crash();
      rig.wait_until_shut_out("b");
      rt::sleep_for(29s - kSettle);
      EXPECT_FALSE(rig.fence_is_done("b"));
      EXPECT_TRUE(rig.fence_is_done("b"));
      EXPECT_FALSE(*cluster::HostRecords(a.mount.kv(), "sim").is_aborting({"b", Epoch{1}}));
      EXPECT_EQ(rig.mount("b").write_synced("data"), 0);
    });
}

// If the target checks the keys first, the second worker learns of the missing abort only when it
// fences the first one.
TEST(Reservations, WithoutAnAbortASecondWorkerWaitsToo) {
  for (const bool keys_first : {false, true})
    Rig::run([keys_first](Rig& rig) {
      rig.disk.reject(kPreempt);
      if (keys_first) rig.disk.check_keys_first();
      Host& a = rig.mount("a");
      rig.mount("b").mount.crash();
      rig.wait_until_shut_out("b");
      rt::sleep_for(1s);
      a.mount.crash();
      const Time crash = rt::now();
      rig.mount("c");
      rt::sleep_until(crash + 30s - kSettle);
      EXPECT_FALSE(rig.fence_is_done("b"));
      EXPECT_TRUE(rig.fence_is_done("b"));
    });
}

TEST(Reservations, WithoutAnAbortAResumedProcessWaitsForAKeyThatWasRemovedByHand) {
  Rig::run([](Rig& rig) {
    rig.disk.reject(kPreempt);
    for (Host* host : {&rig.mount("a"), &rig.mount("b")}) host->mount.crash();
    rig.by_hand("b", {kReplace, kForeignKey});
    EXPECT_HAS(rig.ctl("a", {.remove = kForeignKey, .yes = true}), "0 persistent");
    Host& a = rig.boot("a");
    cluster::ReservationAgent agent(a.paths, a.mount.kv(), "sim", {.longest_request = 500s});
    agent.resume({"a", Epoch{1}});
    const Time begin = rt::now();
    EXPECT_TRUE(agent.fence({"b", Epoch{1}}, {}));
    EXPECT_GE(rt::now() - begin, 500s);
  });
}

TEST(Reservations, WithoutAnAbortAFenceIsVerifiedAgainAfterTheWait) {
  Rig::run([](Rig& rig) {
    rig.disk.reject(kPreempt);
    rig.mount("a");
    rig.mount("b").mount.crash();
    rig.wait_until_shut_out("b");
    rt::sleep_for(1s);
    rig.by_hand("b", {kRegister, kForeignKey});
    rt::sleep_for(100s);
    EXPECT_FALSE(rig.fence_is_done("b"));
  });
}

TEST(Reservations, ANodeDoesNotFightASecondMountForTheKey) {
  Rig::run([](Rig& rig) {
    Host& a = rig.mount("a");
    const auto reload = [&] {
      const Result<void> checked = a.agent.check_reload("a", block::inspect_reservations(a.paths));
      return checked ? "" : checked.message();
    };
    EXPECT_EQ(reload(), "");
    rig.by_hand("c", {kRegister, kForeignKey});
    EXPECT_HAS(reload(), "belong to no node");
    rig.by_hand("a", {kReplace, kForeignKey});
    EXPECT_HAS(reload(), "does not have this node's key");
    rt::sleep_for(kSettle);
    EXPECT_EQ(a.write_synced("data"), 0);
    EXPECT_EQ(rig.disk.state().keys, (Keys{kForeignKey, kForeignKey}));
  });
}

TEST(Reservations, SimultaneousMountsKeepTheReservation) {
  const auto script = [](Rig& rig) {
    for (Host* host : {&rig.mount("a"), &rig.mount("b")}) host->mount.crash();
    int checks = 0, entered = 0;
    for (Host* host : {&rig.boot("a"), &rig.boot("b")}) {
      rig.by_hand(host->name, {kReplace, key(host->name, 0)});
      host->paths.set_path("sda", kDown);
      host->paths.set_path("sdb", kUp);
      host->paths.before_next(kUnregister, [&, host] {
        host->paths.before_next(kRegister, [&] {
          rt::sleep_for(1s);
          EXPECT_FALSE(rig.disk.may_write("fenced host"));
          checks++;
        });
      });
      host->mount.spawn([&, host] {
        if (host->agent.enter({host->name, Epoch{1}})) entered++;
      });
    }
    rt::sleep_for(kSettle);
    EXPECT_EQ(checks, 2);
    EXPECT_EQ(entered, 2);
  };
  Rig::run(script, {SimTarget::kScsi});
}

TEST(Reservations, ANodeWhoseRegistrationHangsIsFenced) {
  const auto script = [](Rig& rig) {
    rig.mount("a");
    Host& b = rig.mount("b");
    b.paths.before_next(kRegister, [] { rt::sleep_for(1000s); });
    b.paths.set_path("sdb", kUp);
    rt::sleep_for(3s);
    b.mount.put("held", "back");
    rt::sleep_for(31s);
    EXPECT_TRUE(rig.fence_is_done("b"));
    b.mount.crash();
  };
  Rig::run(script, {SimTarget::kScsi});
}

TEST(Reservations, ATargetThatCannotFenceIsRefused) {
  for (const auto missing : {kRegister, kReserve, kPreempt})
    Rig::run([missing](Rig& rig) {
      rig.disk.reject(missing);
      rig.disk.reject(kPreemptWithoutAbort);
      Host& a = rig.boot("a");
      EXPECT_EQ(a.mount.start(), EIO);
      EXPECT_HAS(a.agent.problem(), "must support APTPL, PREEMPT (with or without ABORT)");
      EXPECT_EQ(rig.disk.state().keys, Keys{});
      a.mount.crash();
    });
}

}  // namespace
}  // namespace etcfs::sim
