#include "fs/snapshots/snapshot_remover.h"

#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

// etcfsctl restore writes such parts.
TEST(SnapshotRemover, FreesAManifestPartThatExceedsOneTransaction) {
  const auto body = [](Fs& fs) {
    const volume::Catalog catalog(fs.kv, fs.keys, [] { return Result<void>(); });
    JobBoard board(
        {fs.kv, fs.keys, fs.guard, fs.stream, fs.lifecycle, fs.reader, fs.guarded, catalog});
    const PinStore pins(
        {fs.kv, fs.guard, fs.stream, fs.reader, fs.limits, catalog, fs.guarded, board});
    const SnapshotRemover remover(
        {fs.stream, fs.space, fs.device, fs.limits, catalog, fs.guarded, board, pins});
    const std::uint64_t free = fs.space.totals()->free_blocks;
    std::vector<meta::DeviceRange> blocks;
    for (int i = 0; i < 100; ++i) {
      ASSERT_TRUE(fs.space.reserve(meta::kArenaChunkBlocks));
      const auto ranges = fs.space.allocate(meta::kArenaChunkBlocks, 0);
      meta::Step step;
      fs.space.publish(step, ranges);
      fs.stream.append(std::move(step));
      blocks.insert(blocks.end(), ranges.begin(), ranges.end());
    }
    const SnapshotId id = meta::kFirstSnapshot;
    const std::string part = catalog.keys().manifest_part(id, 0);
    fs.world.put(part, meta::encode_freed(blocks));
    fs.world.put(catalog.keys().job(JobKind::kRelease, id), meta::encode(board.new_job()));
    const StoredJob job = board.read(JobKind::kRelease, id)->value();
    ASSERT_TRUE(board.acknowledge(job.modified));

    EXPECT_TRUE(remover.release(job));
    EXPECT_FALSE(fs.stored(part));
    EXPECT_EQ(fs.space.totals()->free_blocks, free);
  };
  with_fs(body, {}, 2 * kGiB);
}

}  // namespace
}  // namespace etcfs::fs::test
