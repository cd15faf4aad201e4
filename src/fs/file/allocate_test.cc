// fallocate: exact states. Random sequences with crashes are in file_random_test.cc.
#include <algorithm>

#include "fs/file/extent_map.h"
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

using What = Allocation::What;
constexpr Ino kIno{Family{1}, 1}, kOther{Family{1}, 2};

class Allocate : public ::testing::TestWithParam<meta::Overwrite> {};
INSTANTIATE_TEST_SUITE_P(FileIo, Allocate,
                         ::testing::Values(meta::Overwrite::kInPlace, meta::Overwrite::kRedirect),
                         [](const auto& p) {
                           return p.param == meta::Overwrite::kInPlace ? "InPlace" : "Redirect";
                         });

// Takes all free space of the device but the last blocks that no whole write fits into.
void fill_device(World& w, Node& n, const InodeRef& file) {
  std::uint64_t at = 0;
  for (std::size_t piece = kMiB; piece >= kBlockBytes; piece /= 16)
    while (true) {
      const auto r = n.io.write(file, at, w.random_bytes(piece), false);
      if (!r) {
        ASSERT_EQ(r.error(), Reason::kNoSpace);
        break;
      }
      at += piece;
    }
  ASSERT_TRUE(n.fsync(file));
}

TEST_P(Allocate, ReservedBlocksReadAsZerosAndTakeBytesWhereTheyAre) {
  World w(60, GetParam(), 32 * kMiB);
  on_node(w, [&](Node& n) {
    auto junk = n.create(kOther);
    n.write(junk, 0, w.random_bytes(28 * kMiB));  // stands in the blocks that follow
    ASSERT_TRUE(n.fsync(junk));
    ASSERT_TRUE(n.io.truncate(junk, 0));
    ASSERT_TRUE(n.fsync(junk));

    auto f = n.create(kIno);
    std::uint64_t written = 0;
    w.disk.on_write(
        [&](const std::string&, std::uint64_t, std::uint64_t blocks) { written += blocks; });
    n.allocate(f, {What::kReserve, 0, 20 * kMiB, false});
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(written, 0u);
    EXPECT_EQ(f->size(), 20 * kMiB);
    EXPECT_EQ(n.io.blocks512(*f), 20 * kMiB / 512);
    EXPECT_EQ(n.io.seek(f, 0, SeekWhat::kData).error(), Reason::kNoSuchOffset);
    EXPECT_EQ(*n.io.seek(f, 5, SeekWhat::kHole), 5u);
    EXPECT_EQ(n.read(f, 0, 20 * kMiB), Bytes(20 * kMiB));
    const Extents before = f->rec().extents;
    ASSERT_LE(before.size(), 2u);  // two arenas
    ASSERT_TRUE(std::all_of(before.begin(), before.end(), [](auto& e) { return e.unwritten(); }));

    const Bytes data = w.random_bytes(10'000);
    n.write(f, kMiB + 100, data);
    EXPECT_EQ(*n.io.seek(f, 0, SeekWhat::kData), kMiB);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(written, 3u);
    const MapRun run = map_at(f->rec().extents, 256, 300);
    EXPECT_EQ(run.kind, MapRun::Kind::kData);
    EXPECT_EQ(run.blocks, 3u);
    EXPECT_EQ(run.device_block, map_at(before, 256, 300).device_block);
    EXPECT_EQ(n.io.blocks512(*f), 20 * kMiB / 512);
    Model m;
    m.truncate(20 * kMiB);
    m.write(kMiB + 100, data);
    EXPECT_EQ(n.read(f, 0, 20 * kMiB), m.read(0, 20 * kMiB));
    EXPECT_EQ(w.published(kIno).read(0, 20 * kMiB), m.read(0, 20 * kMiB));
  });
}

TEST_P(Allocate, WhatIsReservedCanBeWrittenOnAFullDevice) {
  World w(61, GetParam(), 32 * kMiB);
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno), other = n.create(kOther);
    n.allocate(f, {What::kReserve, 0, 8 * kMiB, true});
    EXPECT_EQ(f->size(), 0u);
    fill_device(w, n, other);
    EXPECT_EQ(n.io.allocate(f, {What::kReserve, 0, 9 * kMiB, true}).error(), Reason::kNoSpace);
    const Bytes data = w.random_bytes(8 * kMiB);
    for (std::size_t at = 0; at < data.size(); at += kMiB)
      n.write(f, at,
              Bytes(data.begin() + static_cast<std::ptrdiff_t>(at),
                    data.begin() + static_cast<std::ptrdiff_t>(at + kMiB)));
    EXPECT_EQ(n.io.write(f, 8 * kMiB, Bytes(kBlockBytes), false).error(), Reason::kNoSpace);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(w.published(kIno).read(0, 9 * kMiB), data);
    // What a punch gives back serves others.
    n.allocate(f, {What::kPunch, 100, 2 * kMiB, true});
    n.write(other, other->size(), w.random_bytes(kMiB));
  });
}

TEST_P(Allocate, WhatIsReservedCanBeWrittenWithEtcdAtItsCeiling) {
  World w(69, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.allocate(f, {What::kReserve, 0, 200 * kBlockBytes, false});
    ASSERT_TRUE(n.fsync(f));
    n.metadata_full = true;
    EXPECT_EQ(n.io.allocate(f, {What::kReserve, 0, kMiB, false}).error(), Reason::kMetadataFull);
    Model m;
    m.truncate(200 * kBlockBytes);
    for (std::uint64_t b = 0; b < 200; b += 2) {
      const Bytes data = w.random_bytes(kBlockBytes);
      n.write(f, b * kBlockBytes, data);
      m.write(b * kBlockBytes, data);
    }
    ASSERT_TRUE(n.fsync(f));
    EXPECT_TRUE(f->rec().external_extents);  // 200 extents now
    EXPECT_EQ(w.published(kIno).read(0, kMiB), m.read(0, kMiB));
  });
}

TEST_P(Allocate, TheReplayAfterARestartIgnoresEtcdsCeiling) {
  World w(69, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    for (std::uint64_t b = 0; b < 400; b += 2) n.write(f, b * kBlockBytes, w.random_bytes(1));
    ASSERT_TRUE(n.fsync(f));
    n.metadata_full = true;
    const Bytes data = w.random_bytes(kBlockBytes);
    EXPECT_EQ(n.io.write(f, kGiB, data, false).error(), Reason::kMetadataFull);
    n.space.continue_epoch(1);
    EXPECT_TRUE(n.io.write(f, kGiB, data, false));
    n.space.restored();
    EXPECT_EQ(n.io.write(f, 2 * kGiB, data, false).error(), Reason::kMetadataFull);
  });
}

// The arena of the reserved blocks is nobody's meanwhile, and has no free block that one would
// claim it for.
TEST_P(Allocate, AReservationOutlivesItsNode) {
  World w(62, GetParam(), 32 * kMiB);
  w.run([&] {
    for (std::uint64_t epoch : {1, 2}) {
      Node n(w, epoch, {});
      n.in_node([&] {
        if (epoch == 1) {
          auto f = n.create(kIno);
          n.allocate(f, {What::kReserve, 0, 16 * kMiB, false});
          ASSERT_TRUE(n.fsync(f));
          ASSERT_EQ(f->rec().extents.size(), 1u);
          return;
        }
        auto f = n.load(kIno);
        fill_device(w, n, n.create(kOther));
        const Bytes data = w.random_bytes(4 * kMiB);
        n.write(f, kMiB, data);
        ASSERT_TRUE(n.fsync(f));
        EXPECT_EQ(w.published(kIno).read(kMiB, 4 * kMiB), data);
      });
      n.stop();
      EXPECT_EQ(w.findings(), "");
    }
  });
}

// Reserved blocks are written in place once: the next bytes may come while the first are on their
// way into etcd.
TEST(Allocated, WithRedirectWhatIsPublishedIsNeverWrittenAgain) {
  World w(68, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.allocate(f, {What::kReserve, 0, 64 * kBlockBytes, false});
    ASSERT_TRUE(n.stream.sync());
    sim::SimDeviceOptions slow;
    slow.latency_max = 20ms;  // so that writes are under way while others are published
    n.device.set_options(slow);
    std::uint64_t writes = 0;
    w.disk.on_write([&](const std::string&, std::uint64_t block, std::uint64_t blocks) {
      ++writes;
      for (const meta::Extent& e : w.extents(kIno))
        EXPECT_TRUE(e.unwritten() || block + blocks <= e.device_block ||
                    e.device_block + e.blocks <= block)
            << "block " << block;
    });
    rt::Group others(w.runtime, "flushes");
    for (int i = 0; i < 300; ++i) {
      n.write(f, w.random(64 * kBlockBytes - 3000), w.random_bytes(3000));
      others.spawn([&] { EXPECT_TRUE(n.fsync(f)); });
      rt::sleep_for(Nanos(w.random(5'000'000)));
    }
    others.wait();
    EXPECT_GT(writes, 100u);
  });
}

TEST_P(Allocate, ZeroedBlocksStayAndAreUnwrittenInEtcdBeforeTheAnswer) {
  World w(63, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, w.random_bytes(10 * kBlockBytes));
    ASSERT_TRUE(n.fsync(f));
    const std::uint64_t place = f->rec().extents.at(0).device_block;
    n.allocate(f, {What::kZero, 2 * kBlockBytes, 5 * kBlockBytes, true});
    EXPECT_EQ(w.published(kIno).read(2 * kBlockBytes, 5 * kBlockBytes), Bytes(5 * kBlockBytes));
    const MapRun run = map_at(f->rec().extents, 2, 10);
    EXPECT_EQ(run.kind, MapRun::Kind::kUnwritten);
    EXPECT_EQ(run.blocks, 5u);
    EXPECT_EQ(run.device_block, place + 2);
  });
}

TEST_P(Allocate, ALargeReservationIsAFewStepsAndExtents) {
  World w(64, GetParam(), 8 * kGiB, kGiB);
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    const StepNo before = n.stream.last_appended();
    EXPECT_EQ(n.io.allocate(f, {What::kReserve, 0, 9 * kGiB, false}).error(), Reason::kNoSpace);
    EXPECT_LE(n.space.owned_arenas(), 1u);  // the others may need theirs
    n.allocate(f, {What::kReserve, 0, 4 * kGiB, false});
    EXPECT_LE(n.stream.last_appended().v - before.v, 8u);  // 256 chunks of the map, 60 in a step
    EXPECT_LE(f->rec().extents.size(), 5u);
    ASSERT_TRUE(n.fsync(f));
    n.allocate(f, {What::kPunch, 0, 4 * kGiB, true});
    EXPECT_TRUE(f->rec().extents.empty());
    EXPECT_EQ(f->size(), 4 * kGiB);
  });
}

TEST_P(Allocate, TruncateGivesBackWhatIsReservedBehindTheEnd) {
  World w(65, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, w.random_bytes(5000));
    n.allocate(f, {What::kReserve, 0, kMiB, true});
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(n.io.blocks512(*f), kMiB / 512);
    ASSERT_TRUE(n.io.truncate(f, 5000));
    EXPECT_EQ(n.io.blocks512(*f), 16u);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_EQ(meta::count_blocks(f->rec().extents), 2u);
    EXPECT_EQ(n.io.blocks512(*f), 16u);
  });
}

// A file whose cut is not published yet is never seen empty because of a hole punched into its new
// content.
TEST_P(Allocate, ACutGoesOutWithWhatWasWrittenAfterIt) {
  World w(66, GetParam());
  on_node(w, [&](Node& n) {
    auto f = n.create(kIno);
    n.write(f, 0, w.random_bytes(20'000));
    ASSERT_TRUE(n.fsync(f));
    ASSERT_TRUE(n.io.truncate(f, 0));
    const Bytes data = w.random_bytes(20'000);
    n.write(f, 0, data);
    n.allocate(f, {What::kPunch, 2 * kBlockBytes, kBlockBytes, true});
    ASSERT_TRUE(n.stream.sync());
    EXPECT_EQ(w.published(kIno).read(0, 2 * kBlockBytes),
              Bytes(data.begin(), data.begin() + 2 * kBlockBytes));
  });
}

// Bytes before, at and behind each edge of a block and the end of the file; dirty, published, and
// both.
TEST_P(Allocate, ClearsExactlyTheRange) {
  World w(67, GetParam());
  on_node(w, [&](Node& n) {
    std::uint64_t index = 10;
    const auto around = [](std::uint64_t at) { return std::array{at - 1, at, at + 1}; };
    std::vector<std::uint64_t> edges{0, 1, 100};
    for (std::uint64_t block : {1, 2, 3})
      for (std::uint64_t at : around(block * kBlockBytes)) edges.push_back(at);
    for (std::uint64_t size : around(3 * kBlockBytes))
      for (std::uint64_t from : edges)
        for (std::uint64_t to : edges) {
          if (to <= from) continue;
          const What what = index % 2 ? What::kPunch : What::kZero;
          const bool keep = what == What::kPunch || index % 4 == 0;
          SCOPED_TRACE(::testing::Message() << (keep ? "keep " : "") << (what == What::kZero)
                                            << " [" << from << ", " << to << ") of " << size);
          auto f = n.create(Ino{Family{1}, static_cast<std::uint32_t>(index++)});
          Model m;
          const Bytes data = w.random_bytes(size);
          n.write(f, 0, data);
          m.write(0, data);
          if (index % 3 > 0) {
            ASSERT_TRUE(n.fsync(f));
          }
          if (index % 3 > 1) {
            n.write(f, kBlockBytes, Bytes(10, std::byte{7}));
            m.write(kBlockBytes, Bytes(10, std::byte{7}));
          }
          const Allocation asked{what, from, to - from, keep};
          n.allocate(f, asked);
          m.allocate(asked);
          ASSERT_EQ(f->size(), m.size);
          ASSERT_EQ(n.read(f, 0, 6 * kBlockBytes), m.read(0, 6 * kBlockBytes));
          ASSERT_TRUE(n.io.truncate(f, 5 * kBlockBytes));  // zeros behind the end
          m.truncate(5 * kBlockBytes);
          ASSERT_TRUE(n.fsync(f));
          ASSERT_EQ(n.read(f, 0, 6 * kBlockBytes), m.read(0, 6 * kBlockBytes));
          ASSERT_EQ(w.published(f->ino).read(0, 6 * kBlockBytes), m.read(0, 6 * kBlockBytes));
        }
  });
}

}  // namespace
}  // namespace etcfs::fs::test
