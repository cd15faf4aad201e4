// Allocation clusters on one node. file_random_test.cc adds crashes and device errors.
#include <fmt/format.h>

#include "fs/file/buffer/uncommitted_writes.h"
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

using What = Allocation::What;

constexpr Ino kImage{Family{1}, 1};
constexpr std::uint64_t kCluster = 16, kClusterBytes = kCluster * kBlockBytes;
constexpr std::uint64_t kImageBytes = 17 * kMiB + 5000;

struct Image {
  explicit Image(Node& on) : n(on) {
    EXPECT_TRUE(n.io.truncate(file, kImageBytes));
    model.size = kImageBytes;
  }
  void write(std::uint64_t offset, std::size_t bytes = kBlockBytes) {
    const Bytes data = n.world.random_bytes(bytes);
    n.write(file, offset, data);
    model.write(offset, data);
  }
  void allocate(Allocation::What what, std::uint64_t offset, std::uint64_t length) {
    n.allocate(file, {what, offset, length, true});
    model.allocate({what, offset, length, true});
  }
  // The stored extents as "FIRST+BLOCKS", with a "u" if they are unwritten.
  std::string layout() {
    EXPECT_TRUE(n.fsync(file));
    const Model stored = n.world.published(kImage);
    for (const Model* side : {&stored, &std::as_const(model)})
      for (const auto& [b, bytes] : side->blocks)
        EXPECT_TRUE(stored.read(b * kBlockBytes, kBlockBytes) ==
                    model.read(b * kBlockBytes, kBlockBytes))
            << "block " << b;
    std::string text;
    for (const meta::Extent& e : n.world.extents(kImage))
      text += fmt::format("{}{}+{}{}", text.empty() ? "" : " ", e.file_block, e.blocks,
                          e.unwritten() ? "u" : "");
    return text;
  }

  Node& n;
  const InodeRef file = n.create(kImage);
  Model model;
};

void with_image(const std::function<void(Image&)>& body) {
  World w(2, meta::Overwrite::kInPlace);
  w.clusters.outside_volumes = kCluster;
  on_node(w, [&](Node& n) {
    Image image(n);
    body(image);
  });
}

TEST(Clusters, AWriteIntoAHoleTakesItsClustersUpToTheEndOfTheFile) {
  with_image([](Image& image) {
    image.write(3 * kClusterBytes - 10, 20);
    image.write(17 * kMiB, 1);
    EXPECT_EQ(image.layout(), "32+32 4352+2");
    const auto before = image.n.world.extents(kImage);
    image.write(2 * kClusterBytes);
    image.layout();
    EXPECT_TRUE(image.n.world.extents(kImage) == before);
  });
}

TEST(Clusters, AFileOfUpTo16MiBHasNone) {
  with_image([](Image& image) {
    ASSERT_TRUE(image.n.io.truncate(image.file, 16 * kMiB));
    image.write(kBlockBytes);
    EXPECT_EQ(image.layout(), "1+1");
  });
}

TEST(Clusters, PreallocatedBlocksAreFilledWhereTheyAre) {
  with_image([](Image& image) {
    image.allocate(What::kReserve, 5000, 2 * kClusterBytes);
    EXPECT_EQ(image.layout(), "0+48u");
    const std::uint64_t place = image.n.world.extents(kImage).at(0).device_block;
    image.write(kClusterBytes + 5000, 10);
    EXPECT_EQ(image.layout(), "0+16u 16+16 32+16u");
    EXPECT_EQ(image.n.world.extents(kImage).at(1).device_block, place + kCluster);
    image.allocate(What::kZero, 0, 8192);
    image.allocate(What::kPunch, 2 * kClusterBytes, 8192);
    EXPECT_EQ(image.layout(), "0+16u 16+16 34+14u");
  });
}

TEST(Clusters, APunchFreesWholeClustersAndZeroesTheRest) {
  with_image([](Image& image) {
    image.write(0, 4 * kClusterBytes);
    EXPECT_EQ(image.layout(), "0+64");
    image.allocate(What::kPunch, 10'000, 3 * kClusterBytes);
    EXPECT_EQ(image.layout(), "0+16 48+16");
    image.allocate(What::kPunch, kClusterBytes + 8192, 8192);
    image.allocate(What::kZero, 3 * kClusterBytes + 16'384, 8192);
    EXPECT_EQ(image.layout(), "0+16 48+16");
    image.allocate(What::kPunch, 0, 10'000);
    EXPECT_EQ(image.layout(), "48+16") << "only zeros were left of the first";
  });
}

// The first round needs two requests, and therefore a flush, during which the second could begin.
TEST(Clusters, OverlappingWritebacksSplitNone) {
  with_image([](Image& image) {
    image.write(0);
    image.layout();
    image.n.device.set_options({.latency_min = 10ms, .latency_max = 10ms});
    fan_out(image.n.group, 2, 2, [&](std::size_t writer) {
      rt::sleep_for(writer * 5ms);
      for (const std::uint64_t cluster : {0, 2})
        image.write(cluster * kClusterBytes + (1 + writer) * 2 * kBlockBytes);
      EXPECT_TRUE(image.n.fsync(image.file, true));
    });
    EXPECT_EQ(image.layout(), "0+16 32+16");
  });
}

TEST(Clusters, ManySyncingWritersSplitNone) {
  with_image([](Image& image) {
    fan_out(image.n.group, 8, 8, [&](std::size_t writer) {
      for (std::uint64_t cluster = 0; cluster < 100; cluster += 2) {
        rt::sleep_for(Nanos(image.n.world.random(300'000)));
        image.write(cluster * kClusterBytes + writer * 2 * kBlockBytes);
        EXPECT_TRUE(image.n.fsync(image.file, true));
      }
    });
    EXPECT_EQ(std::ranges::count(image.layout(), '+'), 50);
  });
}

TEST(Clusters, AFullDeviceTakesExactWrites) {
  with_image([](Image& image) {
    const InodeRef filler = image.n.create(Ino{Family{1}, 2});
    const std::uint64_t available = image.n.space.totals()->available_blocks;
    image.n.allocate(filler, {What::kReserve, 0, (available - 3) * kBlockBytes});
    for (const std::uint64_t block : {5, 25, 45}) image.write(block * kBlockBytes);
    EXPECT_EQ(image.layout(), "5+1 25+1 45+1");
    image.allocate(What::kPunch, 25 * kBlockBytes, kBlockBytes);
    EXPECT_EQ(image.layout(), "5+1 45+1");
  });
}

TEST(Clusters, ASuspendedNodePadsNothing) {
  with_image([](Image& image) {
    image.allocate(What::kReserve, 0, kClusterBytes);
    image.n.world.deadline = rt::now();
    image.write(0);
    EXPECT_EQ(image.n.io.dirty_bytes(), kBlockBytes);
    image.n.world.deadline = Time::max();
  });
}

// What a rejoin would repeat if the node were fenced after `body`.
std::string repeated_after(const std::function<void(Image&)>& body) {
  World w(2, meta::Overwrite::kInPlace);
  w.clusters.outside_volumes = kCluster;
  std::string repeated;
  w.run([&] {
    Node n(w, 1, {});
    n.in_node([&] {
      Image image(n);
      body(image);
      n.stream.fence_now();
      n.io.discard_unwritten(*image.file);
      for (const UncommittedWrite& write : n.io.take_uncommitted()) {
        if (write.allocation) repeated += fmt::format("punch {} ", write.allocation->length);
        for (const LegacySegment& s : write.file.segments)
          repeated += fmt::format("{}{}+{} ", write.clears ? "clear " : "", s.first, s.blocks);
      }
    });
  });
  return repeated;
}

TEST(Clusters, ARejoinRepeatsNoPadding) {
  const auto write_twice = [](Image& image) {
    image.write(3 * kBlockBytes);
    image.write(9 * kBlockBytes + 1, 1);
    EXPECT_EQ(image.n.io.dirty_bytes(), kClusterBytes);
  };
  EXPECT_EQ(repeated_after(write_twice), "3+1 9+1 ");
}

TEST(Clusters, ARejoinKnowsWhatAPunchHasDone) {
  const auto punch = [](std::uint64_t halves, Image& image) {
    image.write(0, kClusterBytes);
    EXPECT_EQ(image.layout(), "0+16");
    for (std::uint64_t half = 0; half < halves; ++half)
      image.allocate(What::kPunch, half * kClusterBytes / 2, kClusterBytes / 2);
  };
  EXPECT_EQ(repeated_after(std::bind_front(punch, 1)), "clear 0+8 ");
  EXPECT_EQ(repeated_after(std::bind_front(punch, 2)), "punch 65536 ");
}

}  // namespace
}  // namespace etcfs::fs::test
