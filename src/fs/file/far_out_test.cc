// From 256 PiB on all pieces of a file stand in one record, which must not get large: on a device
// whose free blocks lie singly, and where etcd takes no further records.
#include <algorithm>

#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

constexpr Ino kIno{Family{1}, 1};
constexpr std::uint64_t kFar = std::uint64_t{1} << 58;
constexpr std::size_t kMost = 4096, kOneWrite = kMiB / kBlockBytes;

// Every second of so many blocks is free afterwards, and nothing else of what this node owns.
std::vector<block::DeviceRange> riddle(block::Space& space, std::uint64_t blocks) {
  std::vector<block::DeviceRange> kept, free;
  EXPECT_TRUE(space.reserve(blocks));
  for (const block::DeviceRange& r : space.allocate(blocks, 0))
    for (std::uint64_t b = r.block; b < r.end(); ++b) (b % 2 ? kept : free).push_back({b, 1});
  space.abandon(free);
  return kept;
}

std::size_t far_pieces(World& w) {
  const std::vector<meta::Extent> all = w.extents(kIno);
  return static_cast<std::size_t>(std::count_if(all.begin(), all.end(), [](const meta::Extent& e) {
    return e.file_block >= kFar >> kBlockShift;
  }));
}

TEST(FarOut, WritesIntoSingleFreeBlocks) {
  World w(2, meta::Overwrite::kRedirect, 256 * kMiB, 256 * kMiB);
  on_node(w, [&](Node& n) {
    const InodeRef f = n.create(kIno);
    const auto kept = riddle(n.space, 60'000);
    const Bytes data(kMiB, std::byte{1});
    std::uint64_t written = 0;
    while (const auto r = n.io.write(f, kFar + written, data, false)) {
      written += kMiB;
      ASSERT_LT(written, 64 * kMiB);
    }
    EXPECT_EQ(n.io.write(f, kFar + written, data, false).error(), Reason::kFileTooBig);
    ASSERT_TRUE(n.fsync(f));
    EXPECT_GE(far_pieces(w), kMost);
    EXPECT_LE(far_pieces(w), kMost + kOneWrite);
    EXPECT_EQ(n.read(f, kFar, kMiB), data);
    n.space.abandon(kept);
  });
}

TEST(FarOut, ReservesSingleFreeBlocks) {
  World w(2, meta::Overwrite::kRedirect, 256 * kMiB, 256 * kMiB);
  on_node(w, [&](Node& n) {
    const InodeRef f = n.create(kIno);
    const auto kept = riddle(n.space, 60'000);
    const auto free = n.space.totals()->free_blocks;
    const auto r = n.io.allocate(
        f, {.what = Allocation::What::kReserve, .offset = kFar, .length = 20'000 * kBlockBytes});
    EXPECT_EQ(r.error(), Reason::kFileTooBig);
    ASSERT_TRUE(n.stream.sync());
    EXPECT_LE(far_pieces(w), kMost);
    // What the file has not taken is free.
    EXPECT_EQ(n.space.totals()->free_blocks, free - FileIo::mapped_blocks(*f));
    n.space.abandon(kept);
  });
}

TEST(FarOut, OverwritingNeedsNoRecord) {
  World w(2, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    const InodeRef f = n.create(kIno);
    for (std::uint64_t i = 1; i < 100; ++i) n.write(f, 2 * i * kBlockBytes, Bytes(kBlockBytes));
    n.write(f, kFar, Bytes(kBlockBytes));
    ASSERT_TRUE(n.fsync(f));
    n.metadata_full = true;
    EXPECT_TRUE(n.io.write(f, 2 * kBlockBytes, Bytes(kBlockBytes, std::byte{1}), false));
    EXPECT_TRUE(n.io.write(f, kFar, Bytes(kBlockBytes, std::byte{1}), false));
    n.metadata_full = false;
  });
}

}  // namespace
}  // namespace etcfs::fs::test
