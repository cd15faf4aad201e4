// The space of a removed file is available on every node once its last close has returned.
#include "fs/filesystem.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

// Node A has filled the device with a file and removed it. The kernel of node B still uses it.
struct RemovedFiller {
  static constexpr std::uint64_t kMostSpace = 20 * kMiB;
  static constexpr std::uint64_t kDevice = 32 * kMiB;

  explicit RemovedFiller(Cluster& cluster) : a(cluster.mount("a")), b(cluster.mount("b")) {
    const File filler = a.open("filler", O_RDWR | O_CREAT);
    EXPECT_EQ(a.fallocate(filler, 0, 0, kMostSpace), 0);
    a.close(filler);
    ino = b.stat("filler").ino;
    b.fs().add_reference(ino, kRootIno);
    b.kernel().inodes().on_forget([this](Ino i, std::uint64_t n) { b.fs().forget(i, n); });
    b.kernel().inodes().get(ino);
    EXPECT_EQ(a.unlink("filler"), 0);
    next = a.open("next", O_RDWR | O_CREAT);
    EXPECT_EQ(a.fallocate(next, 0, 0, kMostSpace), ENOSPC);
  }
  File open_on_b() { return {ino, b.fs().open({}, ino, O_RDONLY)->handle}; }
  void close_on_b(const File& file) {
    b.kernel().inodes().put(ino);
    b.close(file);
  }

  Mount &a, &b;
  Ino ino;
  File next;
};

TEST(LastClose, MakesRoomAfterALongRetention) {
  scenario({.device_bytes = RemovedFiller::kDevice}, [](Cluster& cluster) {
    RemovedFiller s(cluster);
    rt::sleep_for(3s);
    s.close_on_b(s.open_on_b());
    EXPECT_EQ(s.a.fallocate(s.next, 0, 0, RemovedFiller::kMostSpace), 0);
  });
}

// The deletion's request for the lock queues behind one that waits for the writer.
TEST(LastClose, MakesRoomForAWriterThatHoldsUpTheDeletion) {
  for (const bool writes : {false, true})
    scenario({.device_bytes = RemovedFiller::kDevice}, [writes](Cluster& cluster) {
      RemovedFiller s(cluster);
      s.close_on_b(s.open_on_b());
      s.b.spawn([&] {
        rt::sleep_for(2ms);
        s.b.close(s.b.open("next", O_RDWR));
      });
      EXPECT_EQ(writes ? s.a.write(s.next, 0, std::string(RemovedFiller::kMostSpace, 'x'))
                       : s.a.fallocate(s.next, 0, 0, RemovedFiller::kMostSpace),
                0);
      rt::sleep_for(1s);
    });
}

}  // namespace
}  // namespace etcfs::sim
