// Three nodes on a full device, in both overwrite modes.
#include <array>

#include "block/overwrite_reserve.h"
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

using What = Allocation::What;
constexpr std::uint64_t kDevice = 64 * kMiB;
constexpr std::uint64_t kReserve = 2 * kMiB;
constexpr std::uint64_t kCapacity = kDevice - kBlockBytes - kReserve;
static_assert(block::overwrite_reserve_blocks(kDevice / kBlockBytes) == kReserve / kBlockBytes);

Ino ino(std::uint32_t index) { return {Family{1}, index}; }

InodeRef preallocate(Node& node, std::uint32_t index, std::uint64_t bytes) {
  InodeRef file = node.create(ino(index));
  node.allocate(file, {What::kReserve, 0, bytes, false});
  EXPECT_TRUE(node.fsync(file));
  return file;
}

void expect_full(Node& node, std::uint32_t index) {
  const auto written = node.io.write(node.create(ino(index)), 0, Bytes(1), false);
  ASSERT_FALSE(written);
  EXPECT_EQ(written.error(), Reason::kNoSpace);
}

void overwrite(Node& node, const InodeRef& file, std::size_t piece) {
  const Bytes data = node.world.random_bytes(piece);
  const std::uint64_t pieces = file->size() / piece;
  for (std::uint64_t i = 0; i < pieces; ++i) node.write(file, i * piece, data);
  ASSERT_TRUE(node.fsync(file));
  const Model stored = node.world.published(file->ino);
  for (std::uint64_t i = 0; i < pieces; ++i) ASSERT_EQ(stored.read(i * piece, piece), data);
}

class FullDevice : public ::testing::TestWithParam<meta::Overwrite> {
 protected:
  static void on_nodes(const std::function<void(Node&, Node&, Node&)>& body) {
    World w(70, GetParam(), kDevice);
    w.run([&] {
      Node a(w, 1, {}, 32 * kMiB, "a");
      Node b(w, 1, {}, 32 * kMiB, "b");
      Node c(w, 1, {}, 32 * kMiB, "c");
      for (Node* node : {&a, &b, &c})
        node->space.set_members([] {
          return std::map<NodeName, Epoch>{{"a", Epoch{1}}, {"b", Epoch{1}}, {"c", Epoch{1}}};
        });
      body(a, b, c);
      for (Node* node : {&a, &b, &c}) node->stop();
      EXPECT_EQ(w.findings(), "");
    });
  }
};
INSTANTIATE_TEST_SUITE_P(FileIo, FullDevice,
                         ::testing::Values(meta::Overwrite::kInPlace, meta::Overwrite::kRedirect),
                         [](const auto& p) {
                           return p.param == meta::Overwrite::kInPlace ? "InPlace" : "Redirect";
                         });

TEST_P(FullDevice, PreallocationDoesNotKeepFreeBlocksFromOtherNodes) {
  on_nodes([](Node& a, Node& b, Node& c) {
    const InodeRef file = preallocate(a, 1, kCapacity);
    for (std::uint64_t at = 0; at < kDevice; at += 4 * kMiB)
      a.allocate(file, {What::kPunch, at + kBlockBytes, 4 * kMiB - kBlockBytes, true});
    preallocate(b, 2, kCapacity - 16 * kBlockBytes);
    expect_full(c, 3);
    EXPECT_EQ(c.space.totals()->available_blocks, 0U);
    EXPECT_EQ(c.space.totals()->free_blocks, kReserve / kBlockBytes);
    for (std::uint64_t at = 0; at < kDevice; at += 4 * kMiB) a.write(file, at, Bytes(kBlockBytes));
  });
}

TEST_P(FullDevice, AllNodesOverwriteAtOnceAndGrowthNeverGetsTheReserve) {
  on_nodes([](Node& a, Node& b, Node& c) {
    for (std::uint32_t i = 1; i <= 6; ++i) preallocate(a, i, 5 * kMiB);
    preallocate(a, 7, kCapacity - 30 * kMiB);
    const std::array nodes{&a, &b, &c};
    rt::Group writers(a.world.runtime, "writers");
    for (std::uint32_t i = 1; i <= 6; ++i)
      writers.spawn([&node = *nodes[i % 3], i] {
        const InodeRef file = node.load(ino(i));
        for (std::uint32_t round = 1; round <= 3; ++round) {
          overwrite(node, file, i % 2 == 0 ? kMiB - 1 : 30'000);
          expect_full(node, 10 * i + round);
        }
      });
    writers.wait();
  });
}

TEST_P(FullDevice, ANodeThatNeverStopsOverwritingSharesItsArenas) {
  on_nodes([](Node& a, Node& b, Node&) {
    const InodeRef busy = preallocate(a, 1, kCapacity - kMiB);
    bool done = false;
    rt::Group writer(a.world.runtime, "writer");
    writer.spawn([&] {
      for (; !done; rt::sleep_for(200us))
        a.write(busy, a.world.random(1000) * kBlockBytes, Bytes(kBlockBytes));
    });
    rt::sleep_for(300ms);
    const Time begin = rt::now();
    preallocate(b, 2, kMiB);
    EXPECT_LT(rt::now() - begin, 1s);  // simulated time: no timeout was needed
    done = true;
    writer.wait();
  });
}

TEST_P(FullDevice, ATruncateOnANodeWithoutArenasMakesRoomAtOnce) {
  on_nodes([](Node& a, Node& b, Node&) {
    preallocate(a, 1, kCapacity);
    ASSERT_EQ(b.space.owned_arenas(), 0U);
    ASSERT_TRUE(b.io.truncate(b.load(ino(1)), 0));
    preallocate(a, 2, kCapacity);
  });
}

TEST_P(FullDevice, PartialBlocksCanBeTruncatedPunchedAndZeroed) {
  on_nodes([](Node& a, Node& b, Node&) {
    const InodeRef first = preallocate(a, 1, kBlockBytes);
    a.write(first, 0, Bytes(kBlockBytes, std::byte{1}));
    ASSERT_TRUE(a.fsync(first));
    preallocate(a, 2, kCapacity - kBlockBytes);
    const InodeRef file = b.load(ino(1));
    ASSERT_TRUE(b.io.truncate(file, 21));
    ASSERT_TRUE(b.io.truncate(file, 9000));
    ASSERT_TRUE(b.fsync(file));
    b.allocate(file, {What::kPunch, 0, 10, true});
    ASSERT_TRUE(b.fsync(file));
    b.allocate(file, {What::kZero, 10, 10, true});
    ASSERT_TRUE(b.fsync(file));
    Bytes expected(9000);
    expected[20] = std::byte{1};
    EXPECT_EQ(b.world.published(ino(1)).read(0, kMiB), expected);
  });
}

TEST_P(FullDevice, WithoutAReservePreallocatedBlocksAreWrittenByTakingTheirArena) {
  on_nodes([](Node& a, Node& b, Node&) {
    preallocate(a, 1, 4 * kMiB);
    a.space.continue_epoch(1);  // restored data may use the last block
    preallocate(a, 2, kCapacity + kReserve - 4 * kMiB);
    a.space.restored();
    ASSERT_EQ(a.space.totals()->free_blocks, 0U);
    overwrite(b, b.load(ino(1)), kMiB);
    const bool overwritten = static_cast<bool>(a.io.write(a.load(ino(1)), 0, Bytes(1), false));
    EXPECT_EQ(overwritten, GetParam() == meta::Overwrite::kInPlace);
  });
}

}  // namespace
}  // namespace etcfs::fs::test
