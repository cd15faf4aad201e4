// A node serves or gives way, and an outage of the device is a pause.
#include <climits>
#include <sstream>

#include "cluster/health/node_health.h"
#include "cluster/health/retrying_device.h"
#include "ctl/verb.h"
#include "daemon/node.h"
#include "meta/schema/barred_epoch.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

using DevicePath = SimDevice::Path;

// The defaults apply: a TTL of 3 s and a longest request of 30 s.
void with_two_nodes(const std::function<void(Cluster&, Mount&, Mount&)>& script,
                    bool in_place = false) {
  scenario({.in_place = in_place, .rejoin = true, .operation_limit = 200s}, [&](Cluster& c) {
    Mount& a = c.mount("a");
    script(c, a, c.mount("b"));
  });
}

bool was_ever_fenced(Mount& node) { return node.rejoins() > 0 || node.host().fenced(); }

std::string reported_trouble(Cluster& c, const std::string& node) {
  return meta::decode_beat(c.etcd().range({c.keys().beat(node)}, {})->kvs.at(0).value)->trouble;
}

// A write and an fsync in the background.
class SyncedWrite {
 public:
  SyncedWrite(Mount& node, const std::string& path, const std::string& data) {
    const File file = node.open(path, O_RDWR | O_CREAT);
    EXPECT_EQ(node.write(file, 0, data), 0);
    node.spawn([this, &node, file] { error_.set(node.fsync(file)); });
  }
  int error() { return error_.get(); }

 private:
  rt::Future<int> error_;
};

TEST(Health, NodeWithABadLinkIsFencedWithinThreeTtls) {
  const std::vector<std::pair<SimKvOptions, std::string>> links{
      {{.reply_delay = 2500ms}, "etcd-slow"},
      {{.reply_delay = 4s}, "etcd-slow"},
      {{.request_delay = 1200ms, .reply_delay = 1200ms}, "etcd-slow"},
      {{.largest_request = 1400}, "etcd-stalled"},
      {{.watches_stall = true}, "etcd-stalled"}};
  for (const auto& link : links)
    with_two_nodes([&](Cluster& c, Mount& a, Mount& b) {
      a.put("f", "data");
      ASSERT_EQ(a.syncfs(), 0);
      a.kv().set_options(link.first);
      ASSERT_EQ(a.symlink(std::string(3000, 'x'), "large"), 0);
      const Time start = rt::now();
      while (!was_ever_fenced(a) && rt::now() < start + 20s) rt::sleep_for(1ms);
      EXPECT_LE(rt::now() - start, 9s);
      EXPECT_EQ(reported_trouble(c, "a"), link.second);
      rt::sleep_for(10s);
      EXPECT_EQ(a.rejoins(), 0U);  // it would stall the others again
      a.kv().set_options({});
      a.await_rejoin(1);
      EXPECT_EQ(b.readlink("large").size(), 3000U);
      EXPECT_FALSE(was_ever_fenced(b));
    });
}

// Each new TCP connection carries a heartbeat, and stalls before any news of the peers arrives.
TEST(Health, StalledNodeGivesWayWithoutNewsOfItsPeers) {
  scenario({}, [](Cluster&) {
    rt::Group probes(rt::Runtime::current(), "probes");
    cluster::NodeHealth health({.ttl = 3s, .longest_request = 30s});
    health.start();
    health.note_peer_heartbeat("b", {});
    health.note_heartbeat(Revision{5});
    for (int second = 1; second <= 8; second++) {
      rt::sleep_for(1s);
      health.note_reply(rt::now(), probes);
      EXPECT_EQ(health.gives_way(), second >= 5) << second;
    }
    health.note_peer_heartbeat("b", {.trouble = "etcd-stalled"});
    EXPECT_FALSE(health.gives_way());
    for (int second = 1; second <= 8; second++) {
      rt::sleep_for(1s);
      health.note_reply(rt::now(), probes);
      health.note_peer_heartbeat("b", {.trouble = "device-failing"});  // which may hide the other
      EXPECT_FALSE(health.gives_way());
    }
  });
}

// As with TCP: nothing passes behind a lost packet, and then a new connection carries small
// messages.
TEST(Health, AfterASilenceOnlyAProbeResumesTheHeartbeats) {
  for (const bool healed : {false, true})
    with_two_nodes([healed](Cluster&, Mount& a, Mount&) {
      rt::sleep_for(1s);
      a.kv().set_options({.lose_reply = 10'000});
      const Time start = rt::now();
      rt::sleep_for(4500ms);
      a.kv().set_options({.largest_request = healed ? SIZE_MAX : 1400});
      while (!was_ever_fenced(a) && rt::now() < start + 20s) rt::sleep_for(1ms);
      EXPECT_EQ(was_ever_fenced(a), !healed);
      EXPECT_LE(rt::now() - start, healed ? 21s : 7s);
      a.kv().set_options({});
      if (!healed) a.await_rejoin(1);
    });
}

// Its first probes time out.
struct LossyLink final : cluster::HealthSensor {
  cluster::Symptom symptom() const override { return stall; }
  bool needs_probe() const override { return static_cast<bool>(stall); }
  void probe() override {
    if (++probes <= lost) return rt::sleep_for(cluster::longest_round_trip(3s));
    rt::sleep_for(1ms);
    stall = {};
  }

  cluster::Symptom stall;
  unsigned lost = 0, probes = 0;
};

// After a common outage the peers may wait only half a TTL, which is less than a probe's timeout.
TEST(Health, LostProbesAfterAnOutageDelayTheHeartbeatsByLessThanHalfATtl) {
  for (const unsigned lost : {0U, 1U, 3U})
    for (const bool stalled : {false, true})
      scenario({}, [lost, stalled](Cluster&) {
        LossyLink link;
        link.lost = lost;
        if (stalled) link.stall = {cluster::Trouble::kEtcdStalled, rt::now()};
        cluster::NodeHealth health({.ttl = 3s, .longest_request = 30s, .etcd = &link});
        rt::Group probes(rt::Runtime::current(), "probes");
        health.start();
        health.note_peer_heartbeat("b", {});
        rt::sleep_for(3100ms);
        for (const Time end = rt::now() + 1200ms; rt::now() < end; rt::sleep_for(100ms))
          for (int reply = 0; reply < 5; reply++) health.note_reply(rt::now(), probes);
        EXPECT_FALSE(health.gives_way()) << lost;
        EXPECT_EQ(link.probes, lost + 1);
        probes.wait();
      });
}

// On a narrow link, a second probe would delay the first heartbeat.
TEST(Health, ProbeIsNotRepeatedUntilALaterRequestOvertakesIt) {
  scenario({}, [](Cluster&) {
    LossyLink link;
    link.lost = 1;
    cluster::NodeHealth health({.ttl = 3s, .longest_request = 30s, .etcd = &link});
    rt::Group probes(rt::Runtime::current(), "probes");
    health.start();
    rt::sleep_for(3100ms);
    const Time first = rt::now();
    health.note_reply(first, probes);
    rt::sleep_for(1s);
    health.note_reply(first, probes);
    probes.wait();
    EXPECT_EQ(link.probes, 1U);
  });
}

TEST(Health, CommonTroubleWithEtcdFencesNobody) {
  for (const SimKvOptions& link :
       {SimKvOptions{.reply_delay = 2500ms}, {.largest_request = 1400}, {.watches_stall = true}})
    with_two_nodes([&](Cluster&, Mount& a, Mount& idle) {
      a.put("f", "data");
      for (Mount* node : {&a, &idle}) node->kv().set_options(link);
      ASSERT_EQ(a.symlink(std::string(3000, 'x'), "large"), 0);
      rt::sleep_for(60s);
      for (Mount* node : {&a, &idle}) node->kv().set_options({});
      EXPECT_EQ(a.syncfs(), 0);
      rt::sleep_for(10s);
      EXPECT_FALSE(was_ever_fenced(a) || was_ever_fenced(idle));
    });
}

TEST(Health, NarrowLinkCommitsInSmallBatches) {
  with_two_nodes([](Cluster&, Mount& a, Mount&) {
    a.kv().set_options({.largest_request = 50 * kKiB});
    for (int i = 0; i < 100; i++)
      ASSERT_EQ(a.symlink(std::string(4000, 'x'), std::to_string(i)), 0);
    EXPECT_EQ(a.syncfs(), 0);
    EXPECT_FALSE(was_ever_fenced(a));
  });
}

TEST(Health, OutageOfThePathsIsAPause) {
  for (const bool in_place : {false, true})
    for (const DevicePath path : {DevicePath::kFailing, DevicePath::kQueueing})
      with_two_nodes(
          [&](Cluster& c, Mount& a, Mount& b) {
            ASSERT_EQ(SyncedWrite(a, "f", std::string(8192, 'o')).error(), 0);
            a.device().set_path(path);
            SyncedWrite write(a, "f", std::string(8192, 'n'));
            rt::sleep_for(28s);
            EXPECT_EQ(reported_trouble(c, "a"),
                      path == DevicePath::kFailing ? "device-failing" : "device-hanging");
            a.device().set_path(DevicePath::kWorking);
            EXPECT_EQ(write.error(), 0);
            rt::sleep_for(10s);
            EXPECT_EQ(reported_trouble(c, "a"), "");
            EXPECT_EQ(b.get("f"), std::string(8192, 'n'));
            EXPECT_FALSE(was_ever_fenced(a));
          },
          in_place);
}

TEST(Health, NodeWithoutItsDeviceGivesWayAndKeepsItsData) {
  for (const DevicePath path : {DevicePath::kFailing, DevicePath::kQueueing})
    with_two_nodes([&](Cluster&, Mount& a, Mount& b) {
      a.device().set_path(path);
      SyncedWrite write(a, "f", "data");
      rt::sleep_for(35s);
      EXPECT_TRUE(a.host().fenced());
      a.device().set_path(DevicePath::kWorking);
      EXPECT_EQ(write.error(), 0);
      EXPECT_EQ(b.get("f"), "data");
    });
}

// As with iSCSI on the network of etcd. The device returns first, after a failed write or flush.
TEST(Health, LossOfBothEtcdAndTheDeviceLosesNoData) {
  for (const bool in_flush : {false, true})
    with_two_nodes([in_flush](Cluster&, Mount& a, Mount& b) {
      const std::string data(3 * kMiB, 'n');
      ASSERT_EQ(SyncedWrite(a, "f", "old").error(), 0);
      a.kv().set_partitioned(true);
      a.device().set_options({.write_errors = in_flush ? 0U : 10'000, .flush_errors = 10'000});
      SyncedWrite write(a, "f", data);
      rt::sleep_for(60s);
      a.device().set_options({});
      rt::sleep_for(2s);
      a.kv().set_partitioned(false);
      EXPECT_EQ(write.error(), 0);
      EXPECT_EQ(a.losses().files.size(), 0U);
      EXPECT_TRUE(b.get("f") == data);
    });
}

TEST(Health, SlowFailuresOfReadsAndWritesAddUp) {
  scenario({.operation_limit = 600s}, [](Cluster& c) {
    SimDevice path(c.disk(), "x", {30s, 30s, {}, 10'000, 10'000});
    cluster::RetryingDevice device(path, 120s);
    const Time begin = rt::now();
    device.start({.ended = [begin] { return rt::now() > begin + 100s; },
                  .lease_deadline = [] { return Time::max(); },
                  .gives_way = [] { return false; },
                  .is_same_disk = [] { return true; }});
    block::Buffer block = block::Buffer::allocate(kBlockBytes);
    const std::span<const std::byte> piece = block.span();
    rt::Group requests(rt::Runtime::current(), "requests");
    requests.spawn([&] { EXPECT_FALSE(device.write(128 * kMiB, {&piece, 1})); });
    rt::sleep_for(15s);
    requests.spawn([&] { EXPECT_FALSE(device.read(129 * kMiB, block.span())); });
    rt::sleep_for(80s);
    EXPECT_EQ(device.symptom().since, begin);
    requests.wait();
  });
}

TEST(Health, NodeThatCannotWriteGivesWayToAPeerWithALongerTtl) {
  const auto configure = [](daemon::NodeConfig& node) {
    if (node.name == "b") node.membership.ttl = 20s;
  };
  scenario({.rejoin = true, .operation_limit = 200s, .configure = configure}, [](Cluster& c) {
    Mount& a = c.mount("a");
    c.mount("b");
    a.device().set_options({.write_errors = 10'000});
    SyncedWrite write(a, "f", "data");
    rt::sleep_for(55s);
    EXPECT_TRUE(was_ever_fenced(a));
    a.device().set_options({});
    EXPECT_EQ(write.error(), 0);
  });
}

TEST(Health, CommonOutageOfTheDeviceFencesNobody) {
  const std::vector<std::pair<std::function<void(SimDevice&)>, int>> outages{
      {[](SimDevice& device) { device.set_path(DevicePath::kQueueing); }, 0},
      {[](SimDevice& device) { device.set_path(DevicePath::kFailing); }, EIO},
      {[](SimDevice& device) { device.set_options({.write_errors = 10'000}); }, EIO}};
  for (const auto& outage : outages)
    with_two_nodes([&](Cluster&, Mount& a, Mount& idle) {
      for (Mount* node : {&a, &idle}) outage.first(node->device());
      SyncedWrite write(a, "f", "data");
      rt::sleep_for(90s);
      for (Mount* node : {&idle, &a}) {  // each host finds its paths in its own time
        node->device().set_path(DevicePath::kWorking);
        node->device().set_options({});
        rt::sleep_for(20s);
      }
      EXPECT_EQ(write.error(), outage.second);
      EXPECT_EQ(idle.get("f"), "data");
      EXPECT_FALSE(was_ever_fenced(a) || was_ever_fenced(idle));
    });
}

TEST(Health, ReadOnlyPeerCountsOnlyIfReadsFail) {
  const auto configure = [](daemon::NodeConfig& node) {
    node.read_only = node.name == "reader";
    node.fs.read_only = [on = node.read_only] { return on; };
  };
  scenario({.rejoin = true, .operation_limit = 200s, .configure = configure}, [](Cluster& c) {
    Mount& a = c.mount("a");
    c.mount("reader");
    a.device().set_options({.write_errors = 10'000});
    EXPECT_EQ(SyncedWrite(a, "f", "data").error(), EIO);
    rt::sleep_for(30s);
    EXPECT_FALSE(was_ever_fenced(a));
    a.device().set_path(DevicePath::kFailing);
    rt::sleep_for(40s);
    EXPECT_TRUE(was_ever_fenced(a));
    a.crash();
  });
}

TEST(Health, PathThatRefusesLargeRequestsGetsSmallOnes) {
  with_two_nodes([](Cluster&, Mount& a, Mount& b) {
    std::string data;
    while (data.size() < 300'000) data += std::to_string(data.size());
    for (Mount* node : {&a, &b}) node->device().set_options({.most_blocks = 2});
    EXPECT_EQ(SyncedWrite(a, "f", data).error(), 0);
    const std::uint64_t before = a.device().failed_flushes();
    EXPECT_EQ(SyncedWrite(a, "one-request", data.substr(0, 3 * kBlockBytes)).error(), 0);
    EXPECT_EQ(a.device().failed_flushes(), before + 1);  // only the first attempt was durable
    EXPECT_TRUE(b.get("f") == data);
  });
}

TEST(Health, WriteIsNotRepeatedOnAnotherDisk) {
  for (const bool in_flush : {false, true})
    with_two_nodes([in_flush](Cluster& c, Mount& a, Mount& b) {
      c.require(b.unmount(), "unmount");
      a.device().set_options({.write_errors = in_flush ? 0U : 10'000, .flush_errors = 10'000});
      SyncedWrite write(a, "f", std::string(3 * kMiB, 'n'));
      rt::sleep_for(3s);
      c.errors().allow("the device does not match etcd");
      c.disk().flip_bit(0, 8 * 40);
      c.disk().on_write(
          [](auto&, std::uint64_t block, auto) { ADD_FAILURE() << "wrote " << block; });
      a.device().set_options({});
      rt::sleep_for(20s);
      a.crash();
    });
}

TEST(Health, BadBlockFencesNobodyAndDelaysOnlyItsFirstRead) {
  for (const Reason error : {Reason::kMedia, Reason::kIo})
    with_two_nodes([&](Cluster& c, Mount& a, Mount& b) {
      c.disk().on_write([&](const std::string&, std::uint64_t block, std::uint64_t) {
        if (block != 0) a.device().make_unreadable(block, error);
      });
      ASSERT_EQ(SyncedWrite(b, "f", std::string(100'000, 'x')).error(), 0);
      c.disk().on_write({});
      std::string data;
      for (const Nanos wait : {error == Reason::kMedia ? 0s : 30s, 0s}) {
        const Time start = rt::now();
        EXPECT_EQ(a.try_get("f", data), EIO);
        EXPECT_GE(rt::now() - start, wait);
        EXPECT_LE(rt::now() - start, wait + 3s);
      }
      rt::sleep_for(40s);
      EXPECT_FALSE(was_ever_fenced(a));
    });
}

TEST(Health, FullThinPoolGivesENOSPCAndKeepsTheDataUntilItHasGrown) {
  for (const bool in_place : {false, true})
    for (const bool flushes : {false, true})
      with_two_nodes(
          [flushes](Cluster& c, Mount& a, Mount& b) {
            ASSERT_EQ(SyncedWrite(a, "f", std::string(3 * kMiB, 'o')).error(), 0);
            const File file = a.open("f", O_RDWR);
            a.device().set_error(Reason::kDeviceFull);
            flushes ? a.device().fail_flushes(UINT_MAX) : a.device().fail_writes(UINT_MAX);
            ASSERT_EQ(a.write(file, 0, std::string(4 * kMiB, 'n')), 0);
            for (int n = 0; n < 20; ++n, rt::sleep_for(5s)) ASSERT_EQ(a.fsync(file), ENOSPC);
            EXPECT_EQ(a.syncfs(), ENOSPC);
            EXPECT_EQ(a.fsync(file), ENOSPC);
            EXPECT_EQ(reported_trouble(c, "a"), "");
            a.device().fail_flushes(0);
            a.device().fail_writes(0);
            EXPECT_EQ(a.fsync(file), 0);
            EXPECT_FALSE(was_ever_fenced(a));
            c.disk().power_cut();
            EXPECT_TRUE(b.get("f") == std::string(4 * kMiB, 'n'));
          },
          in_place);
}

TEST(Health, AnotherNodeWaitsForDataThatAFullThinPoolHasRefused) {
  with_two_nodes([](Cluster&, Mount& a, Mount& b) {
    const File file = a.open("f", O_RDWR | O_CREAT), other = a.open("f", O_RDWR);
    a.device().set_error(Reason::kDeviceFull);
    a.device().fail_writes(UINT_MAX);
    ASSERT_EQ(a.write(file, 0, "data"), 0);
    ASSERT_EQ(a.fsync(file), ENOSPC);
    a.spawn([&] {
      rt::sleep_for(100s);
      a.device().fail_writes(0);
    });
    EXPECT_EQ(b.stat("f").size, 4U);
    EXPECT_EQ(b.get("f"), "data");
    EXPECT_EQ(a.fsync(file), 0);
    EXPECT_EQ(a.try_close(other), 0);
    EXPECT_FALSE(was_ever_fenced(a));
  });
}

TEST(Health, WritesThatAFailedFlushHasLostAreWrittenAgain) {
  for (const bool in_place : {false, true})
    with_two_nodes(
        [](Cluster& c, Mount& a, Mount& b) {
          ASSERT_EQ(SyncedWrite(a, "f", std::string(3 * kMiB, 'o')).error(), 0);
          a.device().set_options({.failed_flush_loses = true});
          a.device().fail_flushes(5);
          EXPECT_EQ(SyncedWrite(a, "f", std::string(3 * kMiB, 'n')).error(), 0);
          EXPECT_EQ(a.device().failed_flushes(), 5U);
          c.disk().power_cut();
          EXPECT_TRUE(b.get("f") == std::string(3 * kMiB, 'n'));
        },
        in_place);
}

TEST(Health, OverwriteIsNotRepeatedWithoutALease) {
  with_two_nodes(
      [](Cluster& c, Mount& a, Mount&) {
        ASSERT_EQ(SyncedWrite(a, "f", std::string(4096, 'o')).error(), 0);
        a.device().set_path(DevicePath::kFailing);
        SyncedWrite write(a, "f", std::string(4096, 'n'));
        rt::sleep_for(1s);
        a.kv().set_partitioned(true);
        rt::sleep_for(5s);
        c.disk().on_write([](const std::string& node, auto, auto) { EXPECT_NE(node, "a"); });
        a.device().set_path(DevicePath::kWorking);
        rt::sleep_for(5s);
        c.disk().on_write({});
        a.kv().set_partitioned(false);
        EXPECT_EQ(write.error(), 0);
      },
      /*in_place=*/true);
}

TEST(Health, FenceCommandNeedsNoCooperation) {
  scenario({}, [](Cluster& c) {
    Mount& a = c.mount("a");
    a.kv().set_options({.watches_stall = true});  // it misses the request, and has no peer
    c.etcd().set_observer([&](const meta::WatchEvent& event) {
      const bool raised =
          event.kv.key == c.keys().epoch("a") && event.kv.value == meta::encode_epoch(Epoch{2});
      EXPECT_FALSE(raised && rt::now() < a.node().proven_until());
    });
    const auto verbs = ctl::declared_verbs();
    const ctl::Verb& fence = *std::ranges::find(verbs, "fence", &ctl::Verb::name);
    ASSERT_TRUE(fence.options.at(0).set("yes"));
    ctl::Common common{.fs_name = "sim"};
    common.operands = {"a"};
    std::ostringstream out;
    EXPECT_EQ(fence.run({c.add_node("shell").kv(), c.keys(), common, out, out}), 0) << out.str();
    EXPECT_TRUE(a.host().fenced());
    c.etcd().set_observer({});
    a.crash();
  });
}

// As if `etcfsctl fence` had died after its bar.
TEST(Health, BarredEpochEndsOnlyAfterItsLease) {
  for (const bool alone : {false, true})
    with_two_nodes([&](Cluster& c, Mount& a, Mount& b) {
      if (alone) c.require(b.unmount(), "unmount");
      a.put("f", "data");
      const Time lease = a.node().proven_until();
      const meta::PutOp bar{c.keys().epoch("a"), meta::encode_epoch(a.node().epoch(), true)};
      ASSERT_TRUE(c.etcd().txn({.success = {bar}}).done());
      c.check_image();
      rt::sleep_until(lease);
      EXPECT_FALSE(was_ever_fenced(a));
      a.kv().set_partitioned(!alone);
      rt::sleep_for(2s);
      EXPECT_TRUE(was_ever_fenced(a));
      a.kv().set_partitioned(false);
      EXPECT_EQ(a.get("f"), "data");
    });
}

}  // namespace
}  // namespace etcfs::sim
