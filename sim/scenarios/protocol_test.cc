// Interleavings that random runs reach rarely. sim/mutations.py shows that these tests can fail.
#include "daemon/node.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_fence_agent.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

// A node dies during an in-place overwrite, which then reaches only the device's volatile cache.
// Data that the survivor reads `delay` later must survive a power cut.
void read_late_write_after(Nanos delay) {
  const auto configure = [](daemon::NodeConfig& config) { config.locks.in_place_grace = 2s; };
  scenario({.in_place = true, .configure = configure}, [&](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    const std::string before(kBlockBytes, 'o'), after(kBlockBytes, 'n');
    a.put("f", before + before + before);
    ASSERT_EQ(a.syncfs(), 0);
    const File file = a.open("f", O_WRONLY);
    a.device().set_options(
        {.latency_min = 10ms, .latency_max = 10ms, .late_writes = 10'000, .late_max = 500ms});
    // Two device requests, because a single one would bypass the cache.
    ASSERT_EQ(a.write(file, 0, after), 0);
    ASSERT_EQ(a.write(file, 2 * kBlockBytes, after), 0);
    while (a.device().requests_in_flight() < 2) rt::sleep_for(1ms);
    a.crash();
    rt::sleep_for(1s);
    ASSERT_EQ(cluster.disk().unflushed_blocks(), 2U);
    rt::sleep_for(delay);
    EXPECT_TRUE(b.get("f") == after + before + after);
    EXPECT_EQ(cluster.disk().unflushed_blocks(), 0U);
  });
}

TEST(Protocol, TakeoverFlushesLateWrites) { read_late_write_after(0s); }

TEST(Protocol, CleanupOfDeadLocksFlushesLateWrites) { read_late_write_after(30s); }

TEST(Protocol, FsyncLeavesNothingInTheDeviceCache) {
  scenario({.in_place = true}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    const File file = a.open("f", O_CREAT | O_WRONLY);
    ASSERT_EQ(a.write(file, 0, std::string(3 * kBlockBytes, 'o')), 0);
    ASSERT_EQ(a.fsync(file), 0);
    EXPECT_EQ(cluster.disk().unflushed_blocks(), 0U) << "after one device request";
    ASSERT_EQ(a.write(file, 0, "n"), 0);
    ASSERT_EQ(a.write(file, 2 * kBlockBytes, "n"), 0);
    ASSERT_EQ(a.fsync(file), 0);
    EXPECT_EQ(cluster.disk().unflushed_blocks(), 0U) << "after two device requests";
  });
}

TEST(Protocol, KernelLearnsTheSizeAfterARemoteAppend) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    a.kernel().on_question([&a](Ino ino) { return a.fs().known_attributes(ino); });
    a.put("f", "data");
    const File file = a.open("f", O_RDONLY);
    a.kernel().took_attr(a.fstat(file), 1s);
    ASSERT_EQ(b.write(b.open("f", O_WRONLY), 4, "base"), 0);
    EXPECT_EQ(a.read(file, 0, kBlockBytes), "database");
    EXPECT_EQ(a.kernel().size(file.ino), 8U);
  });
}

TEST(Protocol, WithdrawnLockRequestIsNotGranted) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    a.put("f", "data");
    ASSERT_EQ(a.syncfs(), 0);
    // The holder stops hearing from etcd once it has begun to release the lock.
    a.kernel().on_call([&](const SimKernelCache::Call&) { a.kv().set_partitioned(true); });
    b.spawn([&] { b.mkdir("d"); });
    while (!a.kv().partitioned()) rt::sleep_for(100us);
    a.kernel().on_call({});
    b.crash();
    const std::string requests = cluster.keys().all("want");
    meta::Txn withdraw;
    withdraw.success.emplace_back(meta::DeleteOp{requests, meta::prefix_end(requests)});
    ASSERT_TRUE(cluster.etcd().txn(withdraw).done());
    rt::sleep_for(200ms);
    a.kv().set_partitioned(false);
    ASSERT_EQ(a.syncfs(), 0);
    for (const meta::KeyValue& kv : cluster.etcd().dump()) {
      const auto lock = cluster.keys().parse_lock(kv.key);
      EXPECT_FALSE(lock && lock->node == "b") << kv.key;
    }
  });
}

TEST(Protocol, LateCommitOfAFencedNodeIsRefused) {
  scenario({}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    ASSERT_EQ(a.mkdir("early"), 0);
    ASSERT_EQ(a.syncfs(), 0);
    a.kv().set_options({.latency_min = 500ms, .latency_max = 500ms});
    ASSERT_EQ(a.mkdir("late"), 0);
    rt::sleep_for(100ms);  // the transaction is now in flight
    meta::Txn fence;
    fence.success.emplace_back(meta::PutOp{cluster.keys().epoch("a"),
                                           meta::encode_epoch(Epoch{a.node().epoch().v + 1}), 0});
    a.crash();
    ASSERT_TRUE(cluster.etcd().txn(fence).done());
    rt::sleep_for(1s);
    EXPECT_EQ(cluster.mount("b").list(""), NameList{"early"});
  });
}

TEST(Protocol, FreedBlocksAreNotReusedBeforeTheCommit) {
  scenario({.device_bytes = 16 * kMiB}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    a.put("f", "data");
    ASSERT_EQ(a.syncfs(), 0);
    const std::uint64_t before = a.node().space().unreserved_blocks();
    a.kv().set_partitioned(true);
    ASSERT_EQ(a.unlink("f"), 0);
    rt::sleep_for(500ms);
    EXPECT_EQ(a.node().space().unreserved_blocks(), before);
    a.kv().set_partitioned(false);
    rt::sleep_for(10s);
    EXPECT_EQ(a.node().space().unreserved_blocks(), before + 1);
  });
}

TEST(Protocol, FailedFenceIsRetried) {
  unsigned successes = 0;
  SimFenceAgent agent([&](const cluster::FenceTarget&) { successes++; });
  agent.fail_next(1);
  const auto configure = [&](daemon::NodeConfig& config) {
    config.fence_agent = &agent;
    config.membership.fence_agent = "simulated";
  };
  scenario({.configure = configure}, [](Cluster& cluster) {
    cluster.mount("survivor");
    cluster.mount("victim").crash();
    rt::sleep_for(60s);
  });
  EXPECT_EQ(agent.calls().size(), 2U);
  EXPECT_EQ(successes, 1U);
}

// Small transactions put a commit boundary between most pairs of steps.
TEST(Protocol, ExtentsAndFreeMapCommitTogether) {
  const auto configure = [](daemon::NodeConfig& config) { config.txn_ops_most = 24; };
  scenario({.configure = configure}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    cluster.etcd().set_observer(
        [&cluster, checked = Revision{}](const meta::WatchEvent& event) mutable {
          if (std::exchange(checked, event.kv.mod_revision) != event.kv.mod_revision)
            cluster.check_image();
        });
    for (int i = 0; i < 100; i++) a.put("f" + std::to_string(i), "data");
    EXPECT_EQ(a.syncfs(), 0);
  });
}

TEST(Protocol, PartitionedNodeDropsPagesAndStopsAnswering) {
  scenario({}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    a.put("f", "data");
    const File file = a.open("f", O_RDONLY);
    a.kernel().took_pages(file.ino, 0, a.read(file, 0, kBlockBytes), true);
    ASSERT_EQ(a.syncfs(), 0);
    ASSERT_TRUE(a.kernel().has_pages(file.ino));
    a.kv().set_partitioned(true);
    rt::sleep_until(a.node().proven_until());
    EXPECT_FALSE(a.kernel().has_pages(file.ino));
    rt::Future<int> synced;
    a.spawn([&] { synced.set(a.fsync(file)); });
    EXPECT_FALSE(synced.wait_until(rt::now() + 2s));
    a.kv().set_partitioned(false);
    EXPECT_EQ(synced.get(), 0);
  });
}

// A lock on more files makes the inode cache incomplete while etcd still has the deleted inode.
TEST(Protocol, UncommittedDeletionIsNotReloaded) {
  const auto configure = [](daemon::NodeConfig& config) {
    config.locks.load_limit = 2;
    config.locks.sharing.mode = cluster::SharingMode::kMove;
  };
  scenario({.configure = configure}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    ASSERT_EQ(a.mkdir("d"), 0);
    for (int i = 0; i < 10; i++) ASSERT_EQ(a.create("d/" + std::to_string(i)), 0);
    for (int i = 5; i < 10; i++) b.put("d/" + std::to_string(i), "data");
    ASSERT_EQ(a.unlink("d/1"), 0);  // takes the directory back
    a.put("d/0", "");               // and the exclusive lock of the file
    const Ino deleted = a.stat("d/0").ino;
    ASSERT_EQ(b.unmount(), 0);
    rt::sleep_for(200ms);
    a.kv().fail_txn(1, SimFault::kLoseRequest);
    ASSERT_EQ(a.unlink("d/0"), 0);
    rt::sleep_for(5ms);
    EXPECT_EQ(a.stat("d/9").size, 4U);
    const auto attributes = a.fs().getattr(deleted);
    EXPECT_EQ(attributes ? attributes->attr.nlink : 0, 0U);
    EXPECT_EQ(cluster.etcd().range({.key = cluster.keys().inode(deleted)}, {})->kvs.size(), 1U);
  });
}

// A heartbeat that arrives after its sender's death looks like a live node of the same name.
TEST(Protocol, StartRefusedByALateHeartbeatSucceedsOnRetry) {
  const auto configure = [](daemon::NodeConfig& config) { config.host.device_lock_taken = false; };
  scenario({.configure = configure}, [](Cluster& cluster) {
    Mount& dead = cluster.mount("a");
    dead.put("f", "data");
    ASSERT_EQ(dead.syncfs(), 0);
    rt::sleep_for(2s);
    dead.kv().set_options({.latency_min = 1500ms, .latency_max = 1500ms});
    rt::sleep_for(1200ms);
    dead.crash();
    Mount& restarted = cluster.add_node("a");
    ASSERT_EQ(restarted.start(), EBUSY);
    rt::sleep_for(1500ms);
    ASSERT_EQ(restarted.start(), 0);
    EXPECT_EQ(restarted.get("f"), "data");
  });
}

}  // namespace
}  // namespace etcfs::sim
