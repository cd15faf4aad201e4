// The x/ records of fragmented files: the cost of a change, and the conversion of chunk records.
#include "fs/file/extents/extent_store.h"
#include "meta/commit_batch.h"
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

constexpr Ino kLaidOutFile{Family{1}, 1};
constexpr std::uint64_t kRangesSeed = 2, kChunksSeed = 1;  // World sets the feature for even seeds

struct Records {
  std::size_t chunks = 0, ranges = 0, largest_range = 0;
};

Records records_in(World& w) {
  Records found;
  for (const meta::KeyValue& kv : w.server.dump()) {
    if (!w.keys.parse_extents(kv.key)) continue;
    const bool is_range = meta::record_start(kv.key).is_range;
    ++(is_range ? found.ranges : found.chunks);
    if (is_range)
      found.largest_range = std::max(found.largest_range, meta::decode_extents(kv.value)->size());
  }
  return found;
}

// Preallocates single blocks with holes between them, which makes extents without device I/O.
InodeRef scattered(Node& n, std::uint64_t extents, std::uint64_t stride = 2) {
  InodeRef file = n.create(kLaidOutFile);
  for (std::uint64_t i = 0; i < extents; ++i)
    n.allocate(file, {.offset = i * stride * kBlockBytes, .length = kBlockBytes});
  EXPECT_TRUE(n.fsync(file));
  return file;
}

void upgrade(World& w, Node& n) {
  w.super.incompatible_features |= meta::kFeatureExtentRanges;
  w.put(w.keys.super(), meta::encode(w.super));
  n.space.set_features(w.super.incompatible_features);
}

TEST(ExtentRecords, ASyncedWriteStoresAtMost3500Bytes) {
  for (const auto& [extents, stride] :
       {std::pair{1U, 2U}, {60U, 2U}, {60U, 40'000U}, {3000U, 2U}, {3000U, 40'000U}}) {
    World w(kRangesSeed, meta::Overwrite::kRedirect);
    on_node(w, [&w, extents = extents, stride = stride](Node& n) {
      const InodeRef file = scattered(n, extents, stride);
      std::size_t bytes = 0;
      w.server.set_observer([&](const meta::WatchEvent& e) {
        bytes += meta::CommitBatch::cost(meta::Mutation{e.kv.key, e.kv.value});
      });
      for (int i = 0; i < 200; ++i) {
        bytes = 0;
        n.write(file, w.random(std::uint64_t{extents} * stride) * kBlockBytes, Bytes(kBlockBytes));
        EXPECT_TRUE(n.fsync(file));
        EXPECT_GT(bytes, 0U);
        EXPECT_LE(bytes, 3500U) << extents << " extents, stride " << stride;
      }
      w.server.set_observer({});
      EXPECT_LE(records_in(w).ranges, 1 + w.extents(kLaidOutFile).size() / 16);
    });
  }
}

TEST(ExtentRecords, SmallRecordsAreMerged) {
  World w(kRangesSeed, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    const InodeRef file = scattered(n, 2000);
    EXPECT_EQ(records_in(w).ranges, 42U);
    for (std::uint64_t block = 2; block < 4000; block += 40)
      n.allocate(file, {Allocation::What::kPunch, block * kBlockBytes, 37 * kBlockBytes, true});
    ASSERT_TRUE(n.fsync(file));
    EXPECT_EQ(w.extents(kLaidOutFile).size(), 100U);
    EXPECT_LE(records_in(w).ranges, 8U);
  });
}

TEST(ExtentRecords, AChunkIsConvertedByItsFirstChangeAfterAnUpgrade) {
  World w(kChunksSeed, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    const InodeRef file = scattered(n, 1);
    for (std::uint64_t i = 1; i < 6100; ++i) n.write(file, 2 * i * kBlockBytes, Bytes(kBlockBytes));
    n.write(file, 20'000 * kBlockBytes, Bytes(kBlockBytes));
    ASSERT_TRUE(n.fsync(file));
    EXPECT_EQ(records_in(w).chunks, 2U);
    EXPECT_EQ(records_in(w).ranges, 0U);

    upgrade(w, n);
    std::vector<meta::Extent> expected = w.extents(kLaidOutFile);
    expected.erase(expected.begin() + 5);
    std::set<Revision> commits;  // a crash can leave any of them as the last
    w.server.set_observer([&](const meta::WatchEvent& e) {
      if (!e.kv.key.starts_with(w.keys.all("x")) || !commits.insert(e.kv.mod_revision).second)
        return;
      EXPECT_EQ(w.findings(), "");
      EXPECT_TRUE(w.extents(kLaidOutFile) == expected);
    });
    n.allocate(file, {Allocation::What::kPunch, 10 * kBlockBytes, kBlockBytes, true});
    ASSERT_TRUE(n.fsync(file));
    w.server.set_observer({});
    EXPECT_GE(commits.size(), 2U);
    EXPECT_EQ(records_in(w).chunks, 1U);
    EXPECT_LE(records_in(w).largest_range, meta::kRecordExtents);

    n.io.drop(*file);
    const InodeRef loaded = n.load(kLaidOutFile);
    EXPECT_TRUE(n.io.committed_extents(loaded).value() == expected);
    ASSERT_TRUE(n.io.truncate(loaded, 0));
    ASSERT_TRUE(n.fsync(loaded));
    EXPECT_EQ(records_in(w).chunks + records_in(w).ranges, 0U);
  });
}

TEST(ExtentRecords, RandomChangesAcrossAnUpgradeMatchTheStoredRecords) {
  for (std::uint64_t seed = 1; seed < 8; seed += 2) {
    World w(seed, meta::Overwrite::kRedirect);
    if (seed == 3) w.step_changes = 3;
    on_node(w, [&](Node& n) {
      InodeRef file = scattered(n, 600, 70);
      for (int round = 0; round < 120; ++round) {
        if (round == 5) upgrade(w, n);
        const std::uint64_t at = w.random(50'000) * kBlockBytes, kind = w.random(12);
        if (kind == 0) {
          n.allocate(file,
                     {Allocation::What::kPunch, at, (1 + w.random(9000)) * kBlockBytes, true});
        } else if (kind == 1) {
          ASSERT_TRUE(n.io.truncate(file, 2 * at));
        } else if (kind == 2) {
          const std::uint64_t blocks512 = n.io.blocks512(*file);
          n.io.drop(*file);
          file = n.load(kLaidOutFile);
          ASSERT_EQ(n.io.blocks512(*file), blocks512);
        }
        for (std::uint64_t i = w.random(40); i > 0; --i)
          n.write(file, at + w.random(300) * kBlockBytes, Bytes(kBlockBytes));
        const Extents in_memory = n.io.committed_extents(file).value();
        ASSERT_TRUE(in_memory == w.extents(kLaidOutFile)) << "seed " << seed << ", round " << round;
        ASSERT_EQ(n.io.blocks512(*file), 8 * meta::count_blocks(in_memory));
      }
    });
  }
}

// The loader stands for another node, which has the lock between this node's changes.
ExtentTree load_and_retain(ExtentLoader& loader, const InodeState& file) {
  ExtentRecords map;
  EXPECT_TRUE(loader.load(file, map, 0, UINT64_MAX));
  ExtentTree tree = map.tree;
  loader.retain(file.ino, map);
  return tree;
}

TEST(ExtentLoader, ReadsOnlyTheChangedRecords) {
  World w(kRangesSeed, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    InodeRef file = scattered(n, 3000);
    ExtentLoader loader({n.kv, w.keys, n.stream, n});
    const auto bytes_to_load = [&] {
      const std::uint64_t before = w.server.bytes_read();
      const ExtentTree map = load_and_retain(loader, *file);
      const std::uint64_t bytes = w.server.bytes_read() - before;
      EXPECT_TRUE(ExtentView(map).copy() == w.extents(kLaidOutFile));
      return bytes;
    };
    const std::uint64_t whole = bytes_to_load();
    EXPECT_EQ(bytes_to_load(), 0U);
    n.write(file, 1001 * kBlockBytes, Bytes(kBlockBytes));
    ASSERT_TRUE(n.fsync(file));
    EXPECT_LT(bytes_to_load(), whole / 20);
    n.allocate(file, {Allocation::What::kPunch, 2000 * kBlockBytes, 500 * kBlockBytes, true});
    ASSERT_TRUE(n.fsync(file));
    EXPECT_LT(bytes_to_load(), whole / 5) << "deleted records cost a listing of the keys";

    n.io.drop(*file);
    file = n.load(kLaidOutFile);
    const std::uint64_t before = w.server.bytes_read();
    ASSERT_TRUE(n.io.read(file, 0, 1));
    EXPECT_EQ(w.server.bytes_read(), before) << "the node's own changes are not read back";
  });
}

TEST(ExtentLoader, FollowsRandomChanges) {
  for (std::uint64_t seed = 1; seed <= 4; ++seed) {
    World w(seed, meta::Overwrite::kRedirect);
    on_node(w, [&](Node& n) {
      const InodeRef file = scattered(n, 600, 70);
      ExtentLoader loader({n.kv, w.keys, n.stream, n});
      for (int round = 0; round < 60; ++round) {
        if (round == 10) upgrade(w, n);
        const std::uint64_t at = w.random(50'000) * kBlockBytes, kind = w.random(6);
        if (kind == 0) {
          n.allocate(file,
                     {Allocation::What::kPunch, at, (1 + w.random(9000)) * kBlockBytes, true});
        } else if (kind == 1) {
          ASSERT_TRUE(n.io.truncate(file, 2 * at));
        }
        for (std::uint64_t i = w.random(60); i > 0; --i)
          n.write(file, at + w.random(300) * kBlockBytes, Bytes(kBlockBytes));
        ASSERT_TRUE(n.fsync(file));
        if (!file->rec().external_extents || w.random(3) == 0) continue;
        const ExtentTree map = load_and_retain(loader, *file);
        const Records stored = records_in(w);
        ASSERT_TRUE(ExtentView(map).copy() == w.extents(kLaidOutFile))
            << "seed " << seed << ", round " << round;
        ASSERT_EQ(map.leaves().size(), stored.chunks + stored.ranges);
      }
    });
  }
}

TEST(RetainedExtents, DropsTheOldestMapsBeyondItsLimit) {
  Extents extents(RetainedExtents::kMaxExtents);
  for (std::uint64_t i = 0; i < extents.size(); ++i) extents[i] = {i, 2 * i + 1, 1};
  ExtentTree tree;
  ASSERT_TRUE(tree.insert({0, true}, std::move(extents)));
  RetainedExtents retained;
  for (std::uint32_t index = 1; index <= 3; ++index) retained.retain(Ino(Family{1}, index), {tree});
  EXPECT_FALSE(retained.take(Ino(Family{1}, 1)));
  EXPECT_TRUE(retained.take(Ino(Family{1}, 2)));
  EXPECT_TRUE(retained.take(Ino(Family{1}, 3)));
}

// Without the merge of the tail, each transaction would free only a few dozen extents.
TEST(ExtentRecords, AFileAllOverTheDeviceIsTruncatedInFewSteps) {
  constexpr std::uint64_t kMaps = 150, kExtents = 6000;
  World w(kRangesSeed, meta::Overwrite::kRedirect, 4 * kGiB, 256 * kMiB);
  on_node(w, [&](Node& n) {
    ASSERT_TRUE(n.space.reserve(kMaps * meta::kArenaChunkBlocks));
    std::vector<block::DeviceRange> kept, free;
    for (const block::DeviceRange& r : n.space.allocate(kMaps * meta::kArenaChunkBlocks, 0))
      for (std::uint64_t b = r.block; b + 100 <= r.end(); b += 100) {
        free.push_back({b, 1});
        kept.push_back(
            {b + 1, std::min<std::uint64_t>(r.end() - b - 1, b + 200 > r.end() ? 199 : 99)});
      }
    ASSERT_GE(free.size(), kExtents);
    const InodeRef file = n.create(kLaidOutFile);
    const DataUse data(file);
    FragmentedRanges fragmented(SIZE_MAX);
    LazyGroup fibers("store");
    ExtentStore store({n.kv, {w.keys, n.stream}, n.space, n, fragmented, fibers, SIZE_MAX});
    std::vector<MapChange> changes;
    for (std::size_t i = 0; i < free.size(); ++i)
      changes.push_back({i, 1, free[i * 7919 % free.size()].block});
    store.commit(*file, {.changes = changes, .size = changes.size() * kBlockBytes});
    ASSERT_TRUE(n.stream.sync());

    const StepNo before = n.stream.last_appended();
    std::set<Revision> commits;
    w.server.set_observer([&](const meta::WatchEvent& e) {
      if (!commits.insert(e.kv.mod_revision).second) return;
      EXPECT_EQ(w.findings(), "");
    });
    data->truncate.add(100 * kBlockBytes);
    store.commit(*file, {.truncate = true, .size = data->truncate.size()});
    ASSERT_TRUE(n.stream.sync());
    w.server.set_observer({});
    EXPECT_LT(n.stream.last_appended().v - before.v, 20U);
    EXPECT_EQ(w.extents(kLaidOutFile).size(), 100U);
    n.space.abandon(kept);
  });
}

TEST(ExtentRecords, AnExtentInTheWrongRecordIsDamage) {
  World w(kRangesSeed, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    n.io.drop(*scattered(n, 96));
    const std::vector<meta::Extent> all = w.extents(kLaidOutFile);
    const auto store = [&](std::ptrdiff_t first_size) {
      const auto middle = all.begin() + first_size;
      w.put(extents_key(w.keys, kLaidOutFile, meta::RecordStart{0, true}),
            meta::encode_extents({all.begin(), middle}));
      w.put(extents_key(w.keys, kLaidOutFile, meta::RecordStart{95, true}),
            meta::encode_extents({middle, all.end()}));
    };
    for (const std::ptrdiff_t first_size : {47, 49}) {
      store(first_size);
      EXPECT_NE(w.findings().find("extents-shape"), std::string::npos);
      const auto read = n.io.read(n.load(kLaidOutFile), 0, 1);
      EXPECT_TRUE(!read && read.error() == Reason::kCorrupt);
    }
    store(48);
  });
}

}  // namespace
}  // namespace etcfs::fs::test
