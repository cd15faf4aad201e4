// Rounds that the number of segments limits. With the bed's 2 MiB of dirty data, that is 32.
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

constexpr Ino kScatteredFile{Family{1}, 1};

TEST(WritebackRounds, AWriterOfLowBlocksDoesNotKeepAHighOneDirty) {
  World w(2, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    const InodeRef file = n.create(kScatteredFile);
    n.write(file, 1000 * kBlockBytes, w.random_bytes(kBlockBytes));
    for (std::uint64_t i = 0; i < 500; ++i, rt::sleep_for(1ms))
      n.write(file, i % 50 * 2 * kBlockBytes, w.random_bytes(kBlockBytes));
    EXPECT_EQ(w.published(kScatteredFile).size, 1001 * kBlockBytes);
  });
}

TEST(WritebackRounds, AFlushStoresAllSegmentsInSeveralRounds) {
  World w(2, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    const InodeRef file = n.create(kScatteredFile);
    for (std::uint64_t i = 0; i < 100; ++i)
      n.write(file, 2 * i * kBlockBytes, w.random_bytes(kBlockBytes));
    const StepNo before = n.stream.last_appended();
    ASSERT_TRUE(n.fsync(file));
    EXPECT_GE(n.stream.last_appended().v - before.v, 4U);
    EXPECT_EQ(w.extents(kScatteredFile).size(), 100U);
    EXPECT_EQ(n.io.dirty_bytes(), 0U);
  });
}

}  // namespace
}  // namespace etcfs::fs::test
