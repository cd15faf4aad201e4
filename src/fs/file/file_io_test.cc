#include "fs/file/file_io.h"

#include <algorithm>
#include <set>

#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

constexpr Ino kIno{Family{1}, 1};

class EachMode : public ::testing::TestWithParam<meta::Overwrite> {};
INSTANTIATE_TEST_SUITE_P(FileIo, EachMode,
                         ::testing::Values(meta::Overwrite::kInPlace, meta::Overwrite::kRedirect),
                         [](const auto& p) {
                           return p.param == meta::Overwrite::kInPlace ? "InPlace" : "Redirect";
                         });

TEST_P(EachMode, ReadsWhatWasWritten) {
  World w(1, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    const Bytes data = w.random_bytes(10'000);
    n.write(f, 100, data);
    EXPECT_EQ(f->size(), 10'100u);
    EXPECT_EQ(f->rec().size, 0u);  // nothing is published yet
    Bytes want(10'100);
    std::copy(data.begin(), data.end(), want.begin() + 100);
    EXPECT_EQ(n.read(f, 0, 20'000), want);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(f->rec().size, 10'100u);
    EXPECT_EQ(f->rec().extents.size(), 1u);
    EXPECT_EQ(n.io.dirty_bytes(), 0u);
    EXPECT_EQ(n.read(f, 0, 20'000), want);
    EXPECT_EQ(n.read(f, 10'099, 5), Bytes(1, want.back()));
    EXPECT_EQ(n.read(f, 10'100, 5), Bytes());
    const Model m = w.published(kIno);
    EXPECT_EQ(m.read(0, 20'000), want);
  });
}

TEST_P(EachMode, OverwriteKeepsOrMovesBlocks) {
  World w(2, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, w.random_bytes(64 * kKiB));
    ASSERT_TRUE(n.fsync(f));
    const auto before = f->rec().extents;
    const auto steps = n.stream.last_appended();
    const Bytes data = w.random_bytes(kBlockBytes);
    n.write(f, 8 * kKiB, data);
    ASSERT_TRUE(n.fsync(f, true));
    if (GetParam() == meta::Overwrite::kInPlace) {
      EXPECT_EQ(f->rec().extents, before);
      EXPECT_EQ(n.stream.last_appended(), steps);  // times follow lazily
      EXPECT_TRUE(f->has_unstored_times());
    } else {
      EXPECT_EQ(f->rec().extents.size(), 3u);
      EXPECT_EQ(n.stream.last_appended().v, steps.v + 1);
    }
    EXPECT_EQ(w.published(kIno).read(8 * kKiB, kBlockBytes), data);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_FALSE(f->has_unstored_times());
  });
}

TEST_P(EachMode, SequentialWriteIsOneExtent) {
  World w(3, GetParam());
  on_node(
      w,
      [&](Node& n) {
        auto f = n.create(kIno);
        Bytes data = w.random_bytes(kMiB);
        for (int i = 0; i < 12; ++i) {
          n.write(f, static_cast<std::uint64_t>(i) * kMiB, data);
          rt::sleep_for(20ms);
        }
        ASSERT_TRUE(n.fsync(f));
        EXPECT_EQ(f->rec().extents.size(), 1u);
        EXPECT_EQ(f->rec().size, 12 * kMiB);
      },
      4 * kMiB);
}

TEST_P(EachMode, AppendPlacesAtTheEnd) {
  World w(4, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    Model m;
    for (int i = 0; i < 50; ++i) {
      const Bytes data = w.random_bytes(333);
      auto at = n.io.write(f, 7, data, true);
      ASSERT_TRUE(at);
      EXPECT_EQ(*at, static_cast<std::uint64_t>(i) * 333);
      m.write(*at, data);
      if (i % 3 == 0) {
        ASSERT_TRUE(n.fsync(f));
      }
    }
    EXPECT_EQ(n.read(f, 0, kMiB), m.read(0, kMiB));
  });
}

TEST_P(EachMode, HeadersAndAppendsOfOpenFilesReadNothing) {
  World w(6, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    Model m;
    const auto change = [&](std::uint64_t at, std::size_t size) {
      const Bytes data = w.random_bytes(size);
      n.device.fail_reads(1);
      const auto placed = n.io.write(f, at, data, false);
      n.device.fail_reads(0);
      if (placed) m.write(at, data);
      return placed.has_value();
    };
    ASSERT_TRUE(change(0, 20'000));
    for (int i = 0; i < 10; ++i) {
      ASSERT_TRUE(n.fsync(f));
      ASSERT_TRUE(change(8, 12));
      ASSERT_TRUE(change(f->size(), 1000));
    }
    EXPECT_EQ(n.read(f, 0, kMiB), m.read(0, kMiB));
    ASSERT_TRUE(n.fsync(f));
    EXPECT_FALSE(change(5000, 12));  // such a part needs the rest of its block
    EXPECT_EQ(n.read(f, 0, kMiB), m.read(0, kMiB));
  });
}

TEST_P(EachMode, TruncateThenWriteNeverShowsAnEmptyFile) {
  World w(5, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, w.random_bytes(100 * kKiB));
    ASSERT_TRUE(n.fsync(f));
    ASSERT_TRUE(n.io.truncate(f, 0));
    EXPECT_EQ(f->size(), 0u);
    EXPECT_EQ(f->rec().size, 100 * kKiB);
    EXPECT_EQ(n.io.blocks512(*f), 0u);
    EXPECT_EQ(n.read(f, 0, 10), Bytes());
    n.write(f, 0, w.random_bytes(5));
    const auto steps = n.stream.last_appended();
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(n.stream.last_appended().v, steps.v + 1);
    EXPECT_EQ(f->rec().size, 5u);
    EXPECT_EQ(f->rec().extents.size(), 1u);
  });
}

// The old file was in many pieces: all of it still goes with the new bytes, in one step.
TEST_P(EachMode, ACutOfManyPiecesGoesWithWhatFollowsIt) {
  World w(5, GetParam(), kGiB, 256 * kMiB);
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    for (std::uint64_t i = 0; i < 700; ++i)
      n.write(f, 2 * i * kBlockBytes, Bytes(kBlockBytes, std::byte{1}));
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(w.extents(kIno).size(), 700u);
    ASSERT_TRUE(n.io.truncate(f, 0));
    n.write(f, 0, w.random_bytes(5));
    const auto steps = n.stream.last_appended();
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(n.stream.last_appended().v, steps.v + 1);
    EXPECT_EQ(f->rec().size, 5u);
  });
}

// Others run while the steps of a publication are appended one by one, and may cut the file again.
TEST_P(EachMode, ATruncateBetweenTwoStepsOfAPublicationLosesNothingBelowIt) {
  World w(6, GetParam());
  w.step_changes = 1;
  on_node(w, [&](Node& n) {
    for (std::uint64_t second : {50u, 100u, 20u, 150u}) {
      SCOPED_TRACE(second);
      auto f = n.create(Ino{Family{1}, static_cast<std::uint32_t>(second)});
      for (std::uint64_t i = 0; i < 20; ++i)
        n.write(f, 3 * i * kBlockBytes, Bytes(kBlockBytes, std::byte{1}));
      ASSERT_TRUE(n.fsync(f));
      ASSERT_TRUE(n.io.truncate(f, 0));
      const Bytes data = w.random_bytes(100 * kBlockBytes);
      n.write(f, 0, data);
      bool flushed = false;
      rt::Condition changed;
      const StepNo before = n.stream.last_appended();
      n.group.spawn([&] {
        EXPECT_TRUE(n.io.flush(f));
        flushed = true;
        changed.notify_all();
      });
      while (n.stream.last_appended() < StepNo{before.v + 3}) rt::yield();
      ASSERT_FALSE(flushed);
      ASSERT_TRUE(n.io.truncate(f, second * kBlockBytes));
      Bytes expected = data;
      expected.resize(second * kBlockBytes);
      EXPECT_EQ(n.read(f, 0, kMiB), expected);
      changed.wait([&] { return flushed; });
      EXPECT_EQ(n.read(f, 0, kMiB), expected);
      ASSERT_TRUE(n.fsync(f));
      EXPECT_EQ(n.read(f, 0, kMiB), expected);
      EXPECT_EQ(w.findings(), "");
    }
  });
}

// What is on its way when the file is cut must not carry the cut: the new data is not there yet.
TEST_P(EachMode, RewritingInALoopNeverShowsAnEmptyFile) {
  for (std::uint64_t seed = 200; seed < 205; ++seed) {
    SCOPED_TRACE(seed);
    World w(seed, GetParam());
    on_node(w, [&](Node& n) {
      auto f = n.create(kIno);
      n.write(f, 0, Bytes(30'000, std::byte{1}));
      ASSERT_TRUE(n.fsync(f));
      bool done = false;
      rt::Group group(w.runtime);
      group.spawn([&] {
        for (int i = 0; i < 150; ++i) {
          ASSERT_TRUE(n.io.truncate(f, 0));
          n.write(f, 0, Bytes(1 + w.random(60'000), std::byte{2}));
          rt::sleep_for(Nanos(w.random(700'000)));
        }
        done = true;
      });
      for (int k = 0; k < 2; ++k)
        group.spawn([&] {
          while (!done) {
            EXPECT_TRUE(n.io.flush(f));
            EXPECT_GT(f->rec().size, 0u);
            rt::sleep_for(Nanos(w.random(500'000)));
          }
        });
      group.wait();
    });
  }
}

TEST_P(EachMode, GrowthShowsZeros) {
  World w(6, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    Bytes data = w.random_bytes(3 * kBlockBytes);
    n.write(f, 0, data);
    ASSERT_TRUE(n.fsync(f));
    ASSERT_TRUE(n.io.truncate(f, 5000));
    ASSERT_TRUE(n.fsync(f));
    ASSERT_TRUE(n.io.truncate(f, 3 * kBlockBytes));
    Bytes want(3 * kBlockBytes);
    std::copy_n(data.begin(), 5000, want.begin());
    EXPECT_EQ(n.read(f, 0, kMiB), want);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(w.published(kIno).read(0, kMiB), want);
    ASSERT_TRUE(n.io.truncate(f, 4500));
    n.write(f, 9000, Bytes(1, std::byte{7}));
    want.assign(9001, std::byte{0});
    std::copy_n(data.begin(), 4500, want.begin());
    want[9000] = std::byte{7};
    EXPECT_EQ(n.read(f, 0, kMiB), want);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(w.published(kIno).read(0, kMiB), want);
  });
}

TEST_P(EachMode, HolesCostNothing) {
  World w(7, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    EXPECT_EQ(n.io.truncate(f, kMaxFileBytes + 1).error(), Reason::kFileTooBig);
    ASSERT_TRUE(n.io.truncate(f, kMaxFileBytes));
    EXPECT_EQ(n.read(f, kMaxFileBytes - 3, 10), Bytes(3));
    EXPECT_EQ(n.io.write(f, kMaxFileBytes, Bytes(1), false).error(), Reason::kFileTooBig);
    EXPECT_EQ(n.io.write(f, kMaxFileBytes - 1, Bytes(2), false).error(), Reason::kFileTooBig);
    n.write(f, kMaxFileBytes - 1, Bytes(1, std::byte{9}));
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(f->rec().size, kMaxFileBytes);
    EXPECT_EQ(n.io.blocks512(*f), 8u);
    EXPECT_EQ(n.read(f, kMaxFileBytes - 2, 10), (Bytes{std::byte{0}, std::byte{9}}));
    EXPECT_EQ(*n.io.seek(f, 0, SeekWhat::kData), (kMaxFileBytes - 1) / kBlockBytes * kBlockBytes);
    EXPECT_EQ(*n.io.seek(f, 0, SeekWhat::kHole), 0u);
    EXPECT_EQ(*n.io.seek(f, kMaxFileBytes - 1, SeekWhat::kHole), kMaxFileBytes);
    EXPECT_EQ(n.io.seek(f, kMaxFileBytes, SeekWhat::kData).error(), Reason::kNoSuchOffset);
  });
}

TEST_P(EachMode, FewExtentsStandFarOut) {
  World w(17, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    std::uint64_t written = 0;
    for (std::uint64_t at = std::uint64_t{1} << 58;; at += 2 * kBlockBytes) {
      const auto r = n.io.write(f, at, Bytes(1), false);
      if (!r) {
        EXPECT_EQ(r.error(), Reason::kFileTooBig);
        break;
      }
      ASSERT_LT(++written, 5000u);
      if (written % 500 == 0) {
        ASSERT_TRUE(n.fsync(f));
      }
    }
    EXPECT_GE(written, 4000u);  // the block with the end may count twice while it is dirty
    EXPECT_LE(written, 4096u);
    ASSERT_TRUE(n.fsync(f));
    n.write(f, 0, Bytes(10));  // elsewhere it goes on
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(n.io.blocks512(*f), (written + 1) * 8);
  });
}

// A failed write-back of the block with the end must not let the file grow over what stands behind.
TEST_P(EachMode, AFailedAppendPublishesNoByteThatNobodyWrote) {
  World w(18, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, w.random_bytes(5000));
    ASSERT_TRUE(n.fsync(f));
    n.device.fail_writes(1);
    n.write(f, 5000, w.random_bytes(20'000));
    EXPECT_EQ(n.fsync(f).error(), Reason::kIo);
    EXPECT_EQ(f->rec().size, 5000u);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(f->rec().size, 25'000u);
  });
}

// Past the deadline another node may have the file: a write that had been waiting for its turn
// until then must not begin, and the node that lives after all writes it later.
TEST(FileIo, NothingIsWrittenInPlaceAfterTheDeadline) {
  World w(20, meta::Overwrite::kInPlace);
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, w.random_bytes(20'000));
    ASSERT_TRUE(n.fsync(f));
    n.device.set_options({.turn = 50ms});
    std::vector<Time> written;
    w.disk.on_write([&](const auto&, auto, auto) { written.push_back(rt::now()); });
    w.deadline = rt::now() + 20ms;
    const Bytes fresh = w.random_bytes(20'000);
    n.write(f, 0, fresh);
    std::optional<Result<void>> result;
    rt::Condition ended;
    n.group.spawn([&] {
      result = n.fsync(f);
      ended.notify_all();
    });
    rt::sleep_for(1s);
    EXPECT_TRUE(written.empty());
    EXPECT_FALSE(result);
    const Time proven = rt::now();
    w.deadline = proven + 10s;
    ended.wait([&] { return result.has_value(); });
    EXPECT_TRUE(*result);
    ASSERT_FALSE(written.empty());
    EXPECT_GE(written.front(), proven);
    EXPECT_EQ(n.read(f, 0, 20'000), fresh);
    w.disk.on_write({});
  });
}

// Both of two who wait for the same failed write-back hear of it.
TEST_P(EachMode, EachOfTwoFlushesHearsOfAFailure) {
  World w(19, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, w.random_bytes(20'000));
    n.device.fail_writes(1);
    std::vector<Result<void>> results;
    rt::Condition ended;
    for (int i = 0; i < 2; ++i)
      n.group.spawn([&] {
        results.push_back(n.io.flush(f));
        ended.notify_all();
      });
    ended.wait([&] { return results.size() == 2; });
    for (const auto& r : results) EXPECT_EQ(r.error(), Reason::kIo);
    ASSERT_TRUE(n.fsync(f));
  });
}

// The caller's step carries all of it: nothing of a file goes before its name does.
TEST_P(EachMode, DeletionOfAnIdleFileIsOneStep) {
  World w(20, GetParam());
  on_node(w, [&](Node& n) {
    auto small = n.create(kIno);
    n.write(small, 0, Bytes(3 * kBlockBytes));
    ASSERT_TRUE(n.fsync(small));
    EXPECT_FALSE(n.io.deletion_may_block(*small));
    const StepNo before = n.stream.last_appended();
    Transaction txn({w.keys, n.stream});
    small->mark_gone();
    ASSERT_TRUE(n.io.add_deletion(small, txn));
    EXPECT_EQ(n.stream.last_appended(), before);
    txn.commit();
    ASSERT_TRUE(n.stream.sync());
  });
}

TEST_P(EachMode, SeekSeesDirtyAndPublishedData) {
  World w(8, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 2 * kBlockBytes, w.random_bytes(kBlockBytes));
    ASSERT_TRUE(n.fsync(f));
    n.write(f, 5 * kBlockBytes + 10, w.random_bytes(10));
    EXPECT_EQ(*n.io.seek(f, 0, SeekWhat::kData), 2 * kBlockBytes);
    EXPECT_EQ(*n.io.seek(f, 2 * kBlockBytes + 5, SeekWhat::kData), 2 * kBlockBytes + 5);
    EXPECT_EQ(*n.io.seek(f, 2 * kBlockBytes, SeekWhat::kHole), 3 * kBlockBytes);
    EXPECT_EQ(*n.io.seek(f, 3 * kBlockBytes, SeekWhat::kData), 5 * kBlockBytes);
    EXPECT_EQ(*n.io.seek(f, 5 * kBlockBytes, SeekWhat::kHole), f->size());
    EXPECT_EQ(n.io.blocks512(*f), 16u);
  });
}

TEST_P(EachMode, ManyExtentsGoOutsideAndComeBack) {
  World w(9, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    Model m;
    const auto put = [&](std::uint64_t block) {
      const Bytes data = w.random_bytes(kBlockBytes);
      n.write(f, block * kBlockBytes, data);
      m.write(block * kBlockBytes, data);
    };
    // 200 blocks with holes between them, over five chunks of 64 MiB.
    for (std::uint64_t i = 0; i < 200; ++i) {
      put(i * 400);
      if (i % 20 == 19) {
        ASSERT_TRUE(n.fsync(f));
      }
      EXPECT_EQ(f->rec().external_extents, (i + 1) / 20 * 20 > 64) << i;
    }
    EXPECT_TRUE(f->rec().extents.empty());
    EXPECT_EQ(n.io.blocks512(*f), 1600u);
    n.io.drop(*f);
    EXPECT_FALSE(f->data);
    auto g = n.load(kIno);
    EXPECT_FALSE(g->data);
    for (std::uint64_t i = 0; i < 200; ++i)
      ASSERT_EQ(n.read(g, i * 400 * kBlockBytes, 9000), m.read(i * 400 * kBlockBytes, 9000)) << i;
    for (std::uint64_t b : {400u, 80'000u - 400u, 7u}) {
      const Bytes data = w.random_bytes(5000);
      n.write(g, b * kBlockBytes + 1, data);
      m.write(b * kBlockBytes + 1, data);
    }
    ASSERT_TRUE(n.fsync(g));
    EXPECT_EQ(w.findings(), "");
    ASSERT_TRUE(n.io.truncate(g, 8000 * kBlockBytes + 10));
    m.truncate(8000 * kBlockBytes + 10);
    ASSERT_TRUE(n.fsync(g));
    EXPECT_FALSE(g->rec().external_extents);
    EXPECT_LE(g->rec().extents.size(), 32u);
    for (std::uint64_t b = 0; b < 8001; b += 100)
      ASSERT_EQ(n.read(g, b * kBlockBytes, 9000), m.read(b * kBlockBytes, 9000)) << b;
  });
}

TEST_P(EachMode, DeletionFreesEverything) {
  World w(10, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    for (std::uint64_t i = 0; i < 100; ++i) n.write(f, i * 300 * kBlockBytes, Bytes(10'000));
    ASSERT_TRUE(n.fsync(f));
    n.write(f, 0, Bytes(10'000));
    ASSERT_TRUE(n.io.truncate(f, 90 * 300 * kBlockBytes));
    Transaction txn({w.keys, n.stream});
    f->mark_gone();
    ASSERT_TRUE(n.io.add_deletion(f, txn));
    txn.commit();
    ASSERT_TRUE(n.stream.sync());
    EXPECT_EQ(n.io.dirty_bytes(), 0u);
    EXPECT_EQ(n.space.reserved_blocks(), 0u);
    for (const auto& kv : w.server.dump()) {
      EXPECT_FALSE(w.keys.parse_inode(kv.key));
      EXPECT_FALSE(w.keys.parse_extents(kv.key));
    }
  });
}

TEST(FileIo, DeletionOfAFileThatNeedsManySteps) {
  World w(11, meta::Overwrite::kRedirect, kGiB, 256 * kMiB);
  on_node(
      w,
      [&](Node& n) {
        auto f = n.create(kIno);
        auto g = n.create(Ino{Family{1}, 2});
        // Two files grown in turns: small pieces in many map chunks.
        for (std::uint64_t i = 0; i < 300; ++i) {
          n.write(f, i * 256 * kKiB, Bytes(256 * kKiB, std::byte{1}));
          ASSERT_TRUE(n.io.flush(f));
          n.write(g, i * 512 * kKiB, Bytes(512 * kKiB, std::byte{2}));
          ASSERT_TRUE(n.io.flush(g));
        }
        EXPECT_TRUE(f->rec().external_extents);
        for (const InodeRef& inode : {f, g}) {
          Transaction txn({w.keys, n.stream});
          ASSERT_TRUE(n.io.add_deletion(inode, txn));
          txn.commit();
          ASSERT_TRUE(n.stream.sync());
          EXPECT_EQ(w.findings(), "");
        }
      },
      8 * kMiB);
}

// A database that is never written in place ends up all over the device. What goes of it goes in
// few steps, and others run between them.
TEST(FileIo, AFileInThousandsOfPiecesGoesInFewSteps) {
  constexpr std::uint64_t kBlocks = 20'000;
  World w(12, meta::Overwrite::kRedirect, kGiB, 256 * kMiB);
  on_node(
      w,
      [&](Node& n) {
        auto f = n.create(kIno);
        Model m;
        std::vector<std::uint64_t> order(kBlocks);
        for (std::uint64_t i = 0; i < kBlocks; ++i) order[i] = i;
        for (std::uint64_t i = kBlocks - 1; i > 0; --i) std::swap(order[i], order[w.random(i + 1)]);
        for (std::uint64_t i = 0; i < kBlocks; ++i) {
          const Bytes data(kBlockBytes, static_cast<std::byte>(1 + order[i] % 250));
          n.write(f, order[i] * kBlockBytes, data);
          m.write(order[i] * kBlockBytes, data);
          if (i % 500 == 499) {
            ASSERT_TRUE(n.io.flush(f));
          }
        }
        ASSERT_TRUE(n.fsync(f));
        EXPECT_GT(w.extents(kIno).size(), kBlocks * 9 / 10);

        std::size_t bytes = 0;
        w.server.set_observer([&](const meta::WatchEvent& e) { bytes += e.kv.value.size(); });
        bool done = false;
        std::uint64_t most_at_once = 0;
        const StepNo before = n.stream.last_appended();
        StepNo seen = before;
        // The scheduler picks a fiber at random, so a single observer could miss a yield.
        for (int i = 0; i < 64; ++i)
          n.group.spawn([&] {
            for (; !done; rt::yield()) {
              const StepNo last = std::exchange(seen, n.stream.last_appended());
              most_at_once = std::max(most_at_once, seen.v - last.v);
            }
          });
        ASSERT_TRUE(n.io.truncate(f, 5'000 * kBlockBytes + 10));
        m.truncate(5'000 * kBlockBytes + 10);
        ASSERT_TRUE(n.fsync(f));
        EXPECT_LT(n.stream.last_appended().v - before.v, 20u);
        EXPECT_EQ(w.findings(), "");
        EXPECT_EQ(w.extents(kIno).back().file_end(), 5'001u);
        for (std::uint64_t b : {0u, 4'000u, 4'999u, 5'000u, 5'001u})
          ASSERT_EQ(n.read(f, b * kBlockBytes, 9000), m.read(b * kBlockBytes, 9000)) << b;

        Transaction txn({w.keys, n.stream});
        ASSERT_TRUE(n.io.add_deletion(f, txn));
        txn.commit();
        ASSERT_TRUE(n.stream.sync());
        done = true;
        rt::sleep_for(1ms);
        w.server.set_observer({});
        EXPECT_LT(bytes, 2'000'000u);
        EXPECT_LE(most_at_once, 2u);
      },
      64 * kMiB);
}

TEST_P(EachMode, FullDeviceIsReportedByWrite) {
  World w(12, GetParam(), 16 * kMiB);
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    std::uint64_t at = 0;
    Result<std::uint64_t> r = std::uint64_t{0};
    while ((r = n.io.write(f, at, Bytes(64 * kKiB, std::byte{1}), false))) at += 64 * kKiB;
    EXPECT_EQ(r.error(), Reason::kNoSpace);
    EXPECT_EQ(at, 14 * kMiB - 64 * kKiB);  // less the reserve and the identity block
    ASSERT_TRUE(n.fsync(f));
    // In place needs no space; truncating gives it back, also before the cut is published.
    if (GetParam() == meta::Overwrite::kInPlace) n.write(f, 0, Bytes(at, std::byte{2}));
    ASSERT_TRUE(n.io.truncate(f, 1000));
    n.write(f, 1000, Bytes(8 * kMiB, std::byte{3}));
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(n.read(f, 5000, 1), Bytes(1, std::byte{3}));
  });
}

TEST_P(EachMode, DeviceErrorIsReportedAndNothingIsLost) {
  World w(13, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    Model m;
    const Bytes data = w.random_bytes(3 * kMiB / 2);
    n.write(f, 0, data);
    m.write(0, data);
    n.device.fail_writes(100);
    EXPECT_EQ(n.fsync(f).error(), Reason::kIo);
    EXPECT_TRUE(n.io.is_dirty(*f));
    EXPECT_EQ(f->rec().size, 0u);
    EXPECT_EQ(n.read(f, 0, 2 * kMiB), m.read(0, 2 * kMiB));
    n.device.fail_writes(0);
    EXPECT_TRUE(n.fsync(f));
    EXPECT_EQ(w.published(kIno).read(0, 2 * kMiB), m.read(0, 2 * kMiB));
    n.write(f, 100, Bytes(5 * kMiB / 4));  // more than one request, so that a flush follows
    m.write(100, Bytes(5 * kMiB / 4));
    n.device.fail_flushes(1);
    EXPECT_EQ(n.fsync(f).error(), Reason::kIo);
    EXPECT_TRUE(n.fsync(f));
    EXPECT_EQ(w.published(kIno).read(0, 2 * kMiB), m.read(0, 2 * kMiB));
  });
}

TEST_P(EachMode, BackgroundErrorReachesTheNextFlushOnce) {
  World w(14, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, Bytes(10'000, std::byte{1}));
    n.device.fail_writes(1);
    rt::sleep_for(5s);
    EXPECT_FALSE(n.io.is_dirty(*f));
    EXPECT_EQ(f->rec().size, 10'000u);
    EXPECT_EQ(n.io.flush(f).error(), Reason::kIo);
    EXPECT_TRUE(n.io.flush(f));
  });
}

TEST_P(EachMode, ManySmallFilesShareRequestsAndFlush) {
  World w(15, GetParam());
  on_node(
      w,
      [&](Node& n) {
        unsigned writes = 0;
        w.disk.on_write([&](const std::string&, std::uint64_t, std::uint64_t) { ++writes; });
        std::vector<InodeRef> files;
        for (std::uint32_t i = 1; i <= 500; ++i) {
          files.push_back(n.create(Ino{Family{1}, i}));
          n.write(files.back(), 0, Bytes(4000, static_cast<std::byte>(i)));
          n.closed.insert(files.back()->ino);
        }
        rt::sleep_for(2s);
        EXPECT_LE(writes, 12u);
        std::uint64_t next = files[0]->rec().extents.at(0).device_block;
        for (std::uint32_t i = 0; i < 500; ++i) {
          EXPECT_FALSE(n.io.is_dirty(*files[i]));
          EXPECT_EQ(files[i]->rec().extents.at(0).device_block, next++);  // side by side
          EXPECT_EQ(n.read(files[i], 0, 5000), Bytes(4000, static_cast<std::byte>(i + 1)));
          EXPECT_EQ(files[i]->data, nullptr);
        }
      },
      64 * kMiB);
}

TEST_P(EachMode, AnAttributeStepDoesNotPublishASize) {
  World w(16, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, Bytes(5000, std::byte{1}));
    Transaction chmod({w.keys, n.stream});
    chmod.edit(*f).mode = 0100600;
    chmod.commit();
    ASSERT_TRUE(n.stream.sync());
    EXPECT_EQ(w.published(kIno).size, 0u);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(n.load(kIno)->rec().mode, 0100600u);
    EXPECT_EQ(w.published(kIno).size, 5000u);
  });
}

TEST_P(EachMode, WritersWaitWhenTooMuchIsDirty) {
  World w(17, GetParam());
  on_node(
      w,
      [&](Node& n) {
        rt::Group writers(w.runtime);
        for (std::uint32_t i = 1; i <= 4; ++i)
          writers.spawn([&, i] {
            auto f = n.create(Ino{Family{1}, i});
            for (std::uint64_t k = 0; k < 40; ++k) {
              n.write(f, k * 50'000, Bytes(50'000, static_cast<std::byte>(i)));
              EXPECT_LE(n.io.dirty_bytes(), 256 * kKiB + 4 * 64 * kKiB);
            }
            EXPECT_EQ(n.read(f, 0, 3 * kMiB), Bytes(2'000'000, static_cast<std::byte>(i)));
          });
        writers.wait();
      },
      256 * kKiB);
}

// A family that is being released: background write-back must keep off, and the writer that the
// release waits for must still get room.
TEST_P(EachMode, WriterOfAReleasedFamilyMakesItsOwnRoom) {
  World w(18, GetParam());
  on_node(
      w,
      [&](Node& n) {
        n.releasing = true;
        auto f = n.create(kIno);
        for (std::uint64_t k = 0; k < 20; ++k) n.write(f, k * 40'000, Bytes(40'000, std::byte{1}));
        EXPECT_EQ(f->size(), 800'000u);
        n.releasing = false;
      },
      128 * kKiB);
}

// A file whose blocks lie between another's, each a piece of its own.
InodeRef scattered(World& w, Node& n, Bytes& data, std::uint64_t blocks) {
  auto f = n.create(kIno), other = n.create(Ino{Family{1}, 2});
  data = w.random_bytes(blocks * kBlockBytes - 100);
  for (std::uint64_t b = 0; b < blocks; ++b) {
    const auto at = data.begin() + static_cast<std::ptrdiff_t>(b * kBlockBytes);
    n.write(f, b * kBlockBytes, {at, std::min(at + kBlockBytes, data.end())});
    EXPECT_TRUE(n.fsync(f));
    n.write(other, b * kBlockBytes, Bytes(kBlockBytes));
    EXPECT_TRUE(n.fsync(other));
  }
  return f;
}

TEST_P(EachMode, WhatIsScatteredIsMovedIntoOnePiece) {
  World w(31, GetParam());
  on_node(w, [&](Node& n) {
    Bytes data;
    auto f = scattered(w, n, data, 40);
    ASSERT_EQ(f->rec().extents.size(), 40u);
    const WallTime mtime = f->rec().mtime, ctime = f->rec().ctime;
    const std::uint64_t free = n.space.totals()->free_blocks;
    rt::sleep_for(10ms);
    EXPECT_TRUE(*n.io.scattered(f, 10, 20));
    EXPECT_EQ(*n.io.relocate(f, 10, 20), 10u);
    EXPECT_EQ(f->rec().extents.size(), 31u);
    EXPECT_FALSE(*n.io.scattered(f, 10, 20));
    EXPECT_TRUE(*n.io.scattered(f, 0, 1000));
    EXPECT_EQ(*n.io.relocate(f, 0, 1000), 40u);
    ASSERT_EQ(f->rec().extents.size(), 1u);
    const meta::Extent one = f->rec().extents[0];
    EXPECT_EQ(one.blocks, 40u);
    EXPECT_FALSE(*n.io.scattered(f, 0, 1000));
    const auto none = [](block::DeviceRange) { return block::DeviceRange{}; };
    EXPECT_EQ(*n.io.relocate(f, 0, 1000, none), 0u);
    EXPECT_EQ(f->rec().extents[0], one);
    EXPECT_EQ(*n.io.relocate(f, 0, 1000), 40u);
    EXPECT_NE(f->rec().extents[0], one);
    EXPECT_EQ(std::pair(f->rec().mtime, f->rec().ctime), std::pair(mtime, ctime));
    EXPECT_EQ(f->size(), data.size());
    EXPECT_EQ(n.read(f, 0, 1 << 20), data);
    ASSERT_TRUE(n.stream.sync());
    EXPECT_EQ(w.published(kIno).read(0, 1 << 20), data);
    EXPECT_EQ(n.space.totals()->free_blocks, free);
  });
}

TEST_P(EachMode, AWriterWinsAgainstTheMover) {
  World w(32, GetParam());
  on_node(w, [&](Node& n) {
    Bytes data;
    auto f = scattered(w, n, data, 40);
    rt::Group writers(w.runtime, "writers");
    writers.spawn([&] {
      for (int i = 0; i < 200; ++i) {
        const std::uint64_t at = w.random(data.size() - 5000);
        const Bytes some = w.random_bytes(1 + w.random(5000));
        std::copy(some.begin(), some.end(), data.begin() + static_cast<std::ptrdiff_t>(at));
        n.write(f, at, some);
        rt::sleep_for(Nanos(w.random(200'000)));
      }
    });
    for (int i = 0; i < 50; ++i) {
      EXPECT_TRUE(n.io.relocate(f, 0, 40));
      rt::sleep_for(Nanos(w.random(200'000)));
    }
    writers.wait();
    EXPECT_EQ(n.read(f, 0, 1 << 20), data);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(w.published(kIno).read(0, 1 << 20), data);
  });
}

// Wherever the node dies, the bytes are there, and no block is lost or shared.
TEST_P(EachMode, ACrashOfTheMoverLosesNothing) {
  std::set<std::size_t> pieces;
  for (std::uint64_t i = 0; i < 60; ++i) {
    World w(100 + i, GetParam());
    w.run([&] {
      Bytes data;
      {
        Node n(w, 1, {});
        InodeRef f;
        n.in_node([&] { f = scattered(w, n, data, 8); });
        n.group.spawn([&] { (void)n.io.relocate(f, 0, 8); });
        rt::sleep_for(i < 30 ? Nanos(i * 50'000)
                             : Nanos((i - 30) * 3'000'000));  // the commit is late
        n.crash();
      }
      Node n(w, 2, {Epoch{1}});
      n.in_node([&] {
        const InodeRef f = n.load(kIno);
        pieces.insert(f->rec().extents.size());
        EXPECT_EQ(n.read(f, 0, 1 << 20), data);
      });
      n.stop();
      EXPECT_EQ(w.findings(), "");
    });
  }
  EXPECT_EQ(pieces, (std::set<std::size_t>{1, 8}));  // all of it, or nothing
}

TEST_P(EachMode, ReadersSeeWholeWrites) {
  for (std::uint64_t seed = 100; seed < 110; ++seed) {
    World w(seed, GetParam());
    SCOPED_TRACE(seed);
    on_node(w, [&](Node& n) {
      auto f = n.create(kIno);
      constexpr std::size_t kSize = 40'000;
      n.write(f, 1000, Bytes(kSize, std::byte{1}));
      ASSERT_TRUE(n.fsync(f));
      bool done = false;
      rt::Group group(w.runtime);
      group.spawn([&] {
        for (int i = 2; i < 60; ++i) {
          n.write(f, 1000, Bytes(kSize, static_cast<std::byte>(i)));
          rt::sleep_for(Nanos(w.random(2'000'000)));
        }
        done = true;
      });
      group.spawn([&] {
        while (!done) {
          EXPECT_TRUE(n.io.flush(f));
          rt::sleep_for(Nanos(w.random(3'000'000)));
        }
      });
      for (int r = 0; r < 2; ++r)
        group.spawn([&] {
          while (!done) {
            const Bytes got = n.read(f, 1000, kSize);
            ASSERT_EQ(got.size(), kSize);
            EXPECT_EQ(got, Bytes(kSize, got[0]));
            rt::sleep_for(Nanos(w.random(500'000)));
          }
        });
      group.wait();
    });
  }
}

}  // namespace
}  // namespace etcfs::fs::test
