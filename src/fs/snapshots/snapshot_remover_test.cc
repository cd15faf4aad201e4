#include "fs/snapshots/snapshot_remover.h"

#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

struct Jobs {
  Fs& fs;
  const volume::Catalog catalog{fs.kv, fs.keys, [] { return Result<void>(); }};
  JobBoard board{
      {fs.kv, fs.keys, fs.guard, fs.stream, fs.lifecycle, fs.reader, fs.guarded, catalog}};
  const PinStore pins{
      {fs.kv, fs.guard, fs.stream, fs.reader, fs.limits, catalog, fs.guarded, board}};
  const SnapshotRemover remover{
      {fs.stream, fs.space, fs.device, fs.limits, catalog, fs.guarded, board, pins}};
};

// etcfsctl restore writes such parts.
TEST(SnapshotRemover, FreesAManifestPartThatExceedsOneTransaction) {
  const auto body = [](Fs& fs) {
    Jobs jobs{fs};
    auto& [unused, catalog, board, pins, remover] = jobs;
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

TEST(SnapshotRemover, ASettleJobTakesOverTheArenasOfTheOneThatItReplaces) {
  with_fs([](Fs& fs) {
    using Arenas = std::set<ArenaNo>;
    Jobs jobs{fs};
    const SnapshotId id = meta::kFirstSnapshot;
    const auto after = [&](Revision since, std::optional<Arenas> arenas) {
      meta::Job replaced = jobs.board.new_job();
      replaced.since = since;
      replaced.arenas = std::move(arenas);
      fs.world.put(jobs.catalog.keys().job(JobKind::kSettle, id), meta::encode(replaced));
      EXPECT_TRUE(jobs.board.acknowledge(jobs.board.read(JobKind::kSettle, id)->value().modified));
      return *jobs.remover.arenas_to_settle(id, {ArenaNo{1}});
    };
    EXPECT_EQ(*jobs.remover.arenas_to_settle(id, {ArenaNo{1}}), Arenas{ArenaNo{1}});
    EXPECT_EQ(after(Revision{1}, Arenas{ArenaNo{2}}), (Arenas{ArenaNo{1}, ArenaNo{2}}));
    EXPECT_EQ(after(Revision{}, Arenas{ArenaNo{3}}), (Arenas{ArenaNo{1}, ArenaNo{3}}));
    EXPECT_EQ(after(Revision{}, std::nullopt), std::nullopt);
  });
}

TEST(PinStore, RemovesItsOwnPinsAmongFewOrManyOthers) {
  const auto body = [](Fs& fs) {
    Jobs jobs{fs};
    auto& [unused, catalog, board, pins, remover] = jobs;
    const SnapshotId id = meta::kFirstSnapshot, other{id.v - 1};
    const std::string value = meta::encode_pins(std::vector<meta::DeviceRange>{{1, 1}});
    const std::set arenas{ArenaNo{0}, ArenaNo{599}, ArenaNo{4095}, ArenaNo{4096}, ArenaNo{8191}};
    for (const ArenaNo n : arenas) fs.world.put(catalog.keys().pin(n, id, 0), value);
    for (ArenaNo n{0}; n.v < 600; ++n.v) fs.world.put(catalog.keys().pin(n, other, 0), value);
    fs.world.put(catalog.keys().job(JobKind::kRelease, id), meta::encode(board.new_job()));

    EXPECT_EQ(*pins.remove(board.read(JobKind::kRelease, id)->value(), {}), arenas);
    EXPECT_EQ(catalog.list(fs.keys.all("pin"))->size(), 600U);
  };
  with_fs(body, {}, 128 * kGiB);
}

}  // namespace
}  // namespace etcfs::fs::test
