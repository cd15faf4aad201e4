// A file whose deletion takes many transactions, and what else happens to it meanwhile.
#include "daemon/node.h"
#include "fs/filesystem.h"
#include "sim/fakes/sim_kv.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"
#include "sim/scenarios/mount.h"

namespace etcfs::sim {
namespace {

// Node A has written "v/f", a sparse file with many extent records.
struct LongDeletion {
  explicit LongDeletion(Cluster& c) : cluster(c), a(c.mount("a")), b(c.mount("b")) {
    volume = a.create_volume("v");
    file = a.open("v/f", O_RDWR | O_CREAT);
    for (std::uint64_t n = 0; n < 2000; ++n) c.require(a.write(file, n * 100 * kGiB, "x"), "write");
    c.require(a.fsync(file), "fsync");
    a.close(file);
  }
  std::int64_t stored(std::string_view kind) const {
    const std::string prefix = cluster.keys().all(kind);
    return cluster.etcd().range({prefix, meta::prefix_end(prefix)}, {})->count;
  }
  // Returns after the first slice.
  void begin() {
    rt::sleep_for(5s);
    records = stored("x");
    cluster.require(a.unlink("v/f"), "unlink");
    while (stored("x") == records) rt::sleep_for(1ms);
  }
  void expect_end() const {
    cluster.check_image();
    rt::sleep_for(60s);
    EXPECT_EQ(stored("x") + stored("orphan"), 0);
  }

  static void play(const std::function<void(LongDeletion&)>& script) {
    const auto small_steps = [](daemon::NodeConfig& config) { config.txn_ops_most = 24; };
    scenario({.rejoin = true, .operation_limit = 120s, .configure = small_steps}, [&](Cluster& c) {
      LongDeletion deletion(c);
      script(deletion);
    });
  }

  Cluster& cluster;
  Mount &a, &b;
  VolumeId volume;
  File file;
  std::int64_t records = 0;
};

TEST(LongDeletions, ItGivesWayAndHidesTheRest) {
  LongDeletion::play([](LongDeletion& d) {
    d.begin();
    const auto open = [&]() -> Result<void> {
      ETCFS_CHECK(d.b.fs().open({}, d.file.ino, O_RDONLY));
      return {};
    };
    EXPECT_EQ(d.b.call("open", open), ESTALE);
    EXPECT_GT(d.stored("x"), d.records * 3 / 4);
    d.expect_end();
  });
}

// In one slice, whose steps the node could queue all at once.
TEST(LongDeletions, OtherFilesDoNotWaitForItsSteps) {
  LongDeletion::play([](LongDeletion& d) {
    const File dense = d.a.open("v/dense", O_RDWR | O_CREAT),
               other = d.a.open("g", O_RDWR | O_CREAT);
    for (std::uint64_t n = 0; n < 15'000; ++n) ASSERT_EQ(d.a.write(dense, n * 2 * kMiB, "x"), 0);
    d.a.close(dense);
    ASSERT_EQ(d.a.syncfs(), 0);
    rt::sleep_for(5s);
    d.a.kv().set_options({.latency_min = 10ms, .latency_max = 10ms});
    const std::int64_t records = d.stored("x");
    ASSERT_EQ(d.a.unlink("v/dense"), 0);
    const meta::CommitStream& stream = d.a.node().stream();
    // The fsync rightly waits for the unlink, whose reply may still be on its way.
    const StepNo unlinked = stream.last_of_operations();
    while (d.stored("x") == records || stream.last_committed() < unlinked) rt::sleep_for(1ms);
    EXPECT_LE(stream.last_appended().v - stream.last_committed().v, 2U);
    const Time begin = rt::now();
    EXPECT_EQ(d.a.fsync(other), 0);
    EXPECT_LT(rt::now() - begin, 5ms);
    EXPECT_GT(stream.last_appended(), stream.last_committed()) << "the deletion has ended already";
  });
}

TEST(LongDeletions, AFenceInTheMiddleLosesNothingElse) {
  LongDeletion::play([](LongDeletion& d) {
    d.begin();
    d.a.kv().set_partitioned(true);
    EXPECT_EQ(d.a.create("v/new"), 0);
    rt::sleep_for(5s);
    d.a.kv().set_partitioned(false);
    d.a.await_rejoin(1);
    EXPECT_EQ(d.a.syncfs(), 0);
    EXPECT_EQ(d.b.list("v"), std::vector<std::string>{"new"});
    d.expect_end();
  });
}

// The file borrows blocks from the snapshot until its last slice.
TEST(LongDeletions, FlattenWaitsForTheLastSlice) {
  LongDeletion::play([](LongDeletion& d) {
    using Operation = meta::ControlOperation;
    meta::ControlRequest request{
        .operation = Operation::kCreateSnapshot, .name = "s", .volume = d.volume};
    request.snapshot = d.a.control(request).snapshots.at(0).id;
    request.operation = Operation::kRollbackVolume;
    request.name = "kept";
    d.a.control(request);
    d.begin();
    d.a.host().before_write = [commit = d.cluster.keys().all("seq")](const meta::Txn& txn) {
      rt::sleep_for(changes(txn, commit) ? 20ms : 1s);  // node A is slow to take the lock back
    };
    ASSERT_GT(d.stored("x"), d.records * 3 / 4);
    const std::uint64_t read_before = d.cluster.etcd().bytes_read();
    d.b.control({.operation = Operation::kFlattenVolume, .volume = d.volume});
    EXPECT_LT(d.cluster.etcd().bytes_read() - read_before, 6 * kMiB) << "it scans after each slice";
    EXPECT_EQ(d.stored("x") + d.stored("clone"), 0);
    d.expect_end();
  });
}

}  // namespace
}  // namespace etcfs::sim
