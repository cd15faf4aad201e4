// What a write-back owes to others: to files whose bytes are in the device's cache, and to those
// who look at times.
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

class WriteBack : public ::testing::TestWithParam<meta::Overwrite> {};

// Without FUA the kernel flushes the whole device for a durable write. Where that fails, other
// files' bytes may be gone, whatever their own flush says afterwards.
TEST_P(WriteBack, AFlushThatFailsForOneFileConcernsAll) {
  int failed = 0;
  for (int delay = 0; delay < 40; ++delay) {
    SCOPED_TRACE("delay " + std::to_string(delay));
    World w(1, GetParam());
    w.run([&] {
      Node n(w, 1, {}, 64 * kMiB);
      const Ino large{Family{1}, 1}, small{Family{1}, 2};
      const Bytes data = w.random_bytes(3 * kMiB);  // several requests, then a flush
      n.in_node([&] {
        n.device.set_options({.latency_min = 1ms, .latency_max = 1ms, .failed_flush_loses = true});
        const InodeRef x = n.create(large), y = n.create(small);
        n.write(x, 0, data);
        n.write(y, 0, w.random_bytes(4000));
        rt::Group programs(w.runtime, "programs");
        bool synced = false, other_failed = false;
        programs.spawn([&] { synced = n.fsync(x).has_value(); });
        programs.spawn([&] {
          rt::sleep_for(delay * 50us);
          n.device.fail_writes(1);
          other_failed = !n.fsync(y);
        });
        programs.wait();
        failed += other_failed;
        EXPECT_EQ(synced, other_failed);  // unless its own write failed, it is written again
        w.disk.power_cut();
        if (synced) {
          EXPECT_EQ(w.published(large).read(0, 3 * kMiB), data);
        }
      });
      n.crash();
    });
  }
  EXPECT_GT(failed, 0);
}

// As when the filesystem is unmounted. What the flush had failed for is dirty again, while what was
// written to the same file since has gone out.
TEST_P(WriteBack, SyncAllBringsOutWhatHadFailedMeanwhile) {
  int failed = 0;
  for (int delay = 0; delay < 60; delay += 3) {
    SCOPED_TRACE("delay " + std::to_string(delay));
    World w(1, GetParam());
    w.run([&] {
      Node n(w, 1, {}, 64 * kMiB);
      const Ino ino{Family{1}, 1};
      const Bytes data = w.random_bytes(3 * kMiB);  // several requests, then a flush
      n.in_node([&] {
        n.device.set_options({.latency_min = 1ms, .latency_max = 1ms});
        const InodeRef f = n.create(ino);
        n.write(f, 0, Bytes(8 * kMiB, std::byte{1}));
        ASSERT_TRUE(n.fsync(f));
        n.write(f, 0, data);
        const std::uint64_t before = n.device.failed_flushes();
        n.device.fail_flushes(1);
        rt::sleep_for(100ms + delay * 100us);  // write-back in the background has begun
        n.write(f, 7 * kMiB, Bytes(4096, std::byte{9}));
        EXPECT_TRUE(n.io.sync_all());
        EXPECT_TRUE(n.stream.sync());
        EXPECT_EQ(n.io.dirty_bytes(), 0u);
        failed += n.device.failed_flushes() > before;
      });
      w.disk.power_cut();
      EXPECT_EQ(w.published(ino).read(0, 3 * kMiB), data);
      n.crash();
    });
  }
  EXPECT_GT(failed, 0);
}

TEST_P(WriteBack, TimesFollowWhereDataAloneIsSynced) {
  World w(2, GetParam());
  on_node(w, [&](Node& n) {
    const InodeRef f = n.create(Ino{Family{1}, 1});
    n.write(f, 0, Bytes(kMiB));
    ASSERT_TRUE(n.fsync(f));
    const StepNo before = n.stream.last_appended();
    std::int64_t behind = 0;
    for (int i = 0; i < 3'000; ++i) {  // 30 s
      n.write(f, (i % 200) * kBlockBytes, Bytes(kBlockBytes, std::byte{1}));
      n.io.begin_write_back(f);
      rt::sleep_for(10ms);
      ASSERT_TRUE(n.fsync(f, true));
      if (i == 50 && GetParam() == meta::Overwrite::kInPlace) {
        EXPECT_EQ(n.stream.last_appended(), before);  // half a second: no commit yet
      }
      if (i % 100 == 99)
        behind = std::max(behind, w.runtime.wall_now().sec - n.load(f->ino)->rec().mtime.sec);
    }
    EXPECT_LE(behind, 2);  // ten times 100 ms, the age of unsynced data here
  });
}

INSTANTIATE_TEST_SUITE_P(FileIo, WriteBack,
                         ::testing::Values(meta::Overwrite::kInPlace, meta::Overwrite::kRedirect),
                         [](const auto& p) {
                           return p.param == meta::Overwrite::kInPlace ? "InPlace" : "Redirect";
                         });

}  // namespace
}  // namespace etcfs::fs::test
