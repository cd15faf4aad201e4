// Time bounds, checked in simulated time so that the load of the machine cannot affect them.
#include "sim/fakes/sim_device.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

// Appends to a new file until the device is full.
void fill(Mount& mount, const std::string& path) {
  const File file = mount.open(path, O_CREAT | O_WRONLY);
  const std::string chunk(256 * kKiB, 'x');
  int error = 0;
  for (std::uint64_t at = 0; error == 0; at += chunk.size()) error = mount.write(file, at, chunk);
  EXPECT_EQ(error, ENOSPC);
  EXPECT_EQ(mount.fsync(file), 0);
  mount.close(file);
}

TEST(Latency, FullFilesystemAcceptsWritesSoonAfterTheDeviceGrows) {
  for (std::uint64_t seed = 1; seed <= 4; seed++)
    scenario({.seed = seed, .device_bytes = 24 * kMiB}, [&](Cluster& cluster) {
      Mount &a = cluster.mount("a"), &b = cluster.mount("b");
      fill(a, "a");
      fill(b, "b");
      rt::sleep_for(seed * 250ms);  // varies the time until the nodes next poll the size
      cluster.disk().grow(264 * kMiB);
      const Time begin = rt::now();
      const std::string data(kMiB, 'y');
      for (Mount* mount : {&a, &b}) {
        const File file = mount->open(mount == &a ? "new-a" : "new-b", O_CREAT | O_WRONLY);
        while (mount->write(file, 0, data) == ENOSPC && rt::now() < begin + 5s) rt::sleep_for(10ms);
        EXPECT_EQ(mount->fsync(file), 0);
        mount->close(file);
      }
      EXPECT_LT((rt::now() - begin) / 1ms, 1500);
      EXPECT_TRUE(b.get("new-a") == data && a.get("new-b") == data);
    });
}

TEST(Latency, SpaceFreedByOneNodeIsSoonUsableByAnother) {
  for (std::uint64_t seed = 1; seed <= 4; seed++)
    scenario({.seed = seed, .device_bytes = 40 * kMiB}, [](Cluster& cluster) {
      Mount &a = cluster.mount("a"), &b = cluster.mount("b"), &c = cluster.mount("c");
      const std::string data(18 * kMiB, 'y');
      a.put("victim", data);
      ASSERT_EQ(a.syncfs(), 0);
      fill(b, "b");
      fill(c, "c");
      ASSERT_EQ(a.unlink("victim"), 0);
      const Time begin = rt::now();
      b.put("again", data);
      EXPECT_LT((rt::now() - begin) / 1ms, 2000);
    });
}

TEST(Latency, DeadNodeDoesNotDelayOtherDirectories) {
  scenario({}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    ASSERT_EQ(b.mkdir("mine"), 0);
    b.chdir("mine");
    b.put("f", "x");
    ASSERT_EQ(a.mkdir("theirs"), 0);
    a.put("theirs/f", std::string(100'000, 'x'));
    a.crash();
    const Time begin = rt::now();
    for (int i = 0; i < 50; i++) b.put("g" + std::to_string(i), "y");
    EXPECT_EQ(b.syncfs(), 0);
    EXPECT_LT((rt::now() - begin) / 1ms, 200);
    EXPECT_EQ(b.list("").size(), 51U);
  });
}

}  // namespace
}  // namespace etcfs::sim
