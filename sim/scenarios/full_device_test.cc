#include "meta/schema/keys.h"
#include "sim/fakes/sim_kv.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

// Returns the number of MiB that the file has got before the device was full.
std::uint64_t fill_device(Mount& mount, const std::string& path) {
  const File file = mount.open(path, O_RDWR | O_CREAT);
  std::uint64_t count = 0;
  int error = 0;
  while ((error = mount.fallocate(file, 0, count * kMiB, kMiB)) == 0) ++count;
  EXPECT_EQ(error, ENOSPC);
  mount.close(file);
  return count;
}

TEST(FullDevice, WritersStopWaitingForADeletionThatCannotGetItsLock) {
  scenario({.device_bytes = 32 * kMiB}, [](Cluster& c) {
    Mount &a = c.mount("a"), &b = c.mount("b");
    a.put("orphan", "data");
    const File orphan = b.open("orphan", O_RDONLY);
    EXPECT_EQ(a.unlink("orphan"), 0);
    fill_device(a, "filler");
    const File file = a.open("more", O_RDWR | O_CREAT);
    EXPECT_EQ(a.syncfs(), 0);
    rt::sleep_for(1s);

    bool stalls = true, stalled = false;
    b.host().before_write = [&](const meta::Txn& txn) {
      const auto locks = [&](const meta::KvOp& op) {
        const auto* put = std::get_if<meta::PutOp>(&op);
        return put && (put->key.starts_with(c.keys().all("want")) ||
                       put->key.starts_with(c.keys().all("lock")));
      };
      for (; stalls && std::ranges::any_of(txn.success, locks); rt::sleep_for(100ms))
        stalled = true;
    };
    b.close(orphan);
    rt::sleep_for(5s);
    EXPECT_TRUE(stalled);
    const Time begin = rt::now();
    EXPECT_EQ(a.fallocate(file, 0, 0, 2 * kMiB), ENOSPC);
    EXPECT_LT(rt::now() - begin, 1s);
    stalls = false;
    rt::sleep_for(1s);
    b.host().before_write = {};
    a.close(file);
  });
}

TEST(Rejoin, ARejoiningNodeKeepsOnlyTheSpaceThatItsChangesNeed) {
  scenario({.device_bytes = 128 * kMiB, .rejoin = true, .operation_limit = 60s}, [](Cluster& c) {
    Mount& a = c.mount("a");
    Mount& b = c.mount("b");
    EXPECT_EQ(a.mkdir("d"), 0);
    const File file = a.open("d/data", O_RDWR | O_CREAT);
    EXPECT_EQ(a.fallocate(file, 0, 0, 80 * kMiB), 0);  // its arenas stay with the node
    EXPECT_EQ(a.truncate(file, 0), 0);
    EXPECT_EQ(a.syncfs(), 0);
    rt::sleep_for(100ms);
    a.kv().set_partitioned(true);
    const std::string data(kMiB, 'x');
    constexpr std::uint64_t kWrites = 12;
    for (std::uint64_t n = 0; n < kWrites; ++n) EXPECT_EQ(a.write(file, n * kMiB, data), 0);
    rt::sleep_for(5s);
    EXPECT_LT(fill_device(b, "first"), 48U);

    bool stalls = true, stalled = false;
    a.host().after_read = [&](const meta::RangeOp& read) {
      while (stalls && read.key.starts_with(c.keys().all("i"))) {
        stalled = true;
        rt::sleep_for(100ms);
      }
    };
    a.kv().set_partitioned(false);
    while (!stalled) rt::sleep_for(100ms);
    EXPECT_GT(fill_device(b, "second"), 32U);
    EXPECT_EQ(a.rejoins(), 0U);
    stalls = false;
    a.await_rejoin(1);
    a.host().after_read = {};
    EXPECT_EQ(a.fsync(file), 0);
    EXPECT_TRUE(b.get("d/data") == std::string(kWrites * kMiB, 'x'));
  });
}

}  // namespace
}  // namespace etcfs::sim
