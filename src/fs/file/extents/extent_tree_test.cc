// Files whose extent records are only partly in memory.
#include "fs/file/extents/extent_store.h"
#include "meta/commit_batch.h"
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

constexpr Ino kAgedFile{Family{1}, 1};

// Creates a file of unwritten single blocks, without device I/O. They come from `spread` times as
// many blocks of the device.
InodeRef aged_file(Node& n, const std::vector<std::uint64_t>& blocks, std::uint64_t spread = 1) {
  EXPECT_TRUE(n.space.reserve(blocks.size() * spread));
  std::vector<std::uint64_t> places;
  for (const block::DeviceRange r : n.space.allocate(blocks.size() * spread, 0))
    for (std::uint64_t b = r.block; b < r.end(); b += spread) {
      const std::uint64_t used = places.size() < blocks.size() ? 1 : 0;
      if (used != 0) places.push_back(b);
      const block::DeviceRange rest{b + used, std::min(spread, r.end() - b) - used};
      if (rest.blocks > 0) n.space.abandon({&rest, 1});
    }
  std::vector<MapChange> changes;
  for (std::size_t i = 0; i < blocks.size(); ++i)
    changes.push_back({blocks[i], 1, places[i * 7919 % places.size()], false, /*unwritten=*/true});
  const InodeRef file = n.create(kAgedFile);
  const DataUse data(file);
  FragmentedRanges fragmented(SIZE_MAX);
  LazyGroup fibers("aged");
  ExtentStore({n.kv, {n.world.keys, n.stream}, n.space, n, fragmented, fibers, SIZE_MAX})
      .commit(*file, {.changes = changes, .size = (blocks.back() + 1) * kBlockBytes});
  EXPECT_TRUE(n.stream.sync());
  return n.load(kAgedFile);
}

std::vector<std::uint64_t> every(std::uint64_t stride, std::uint64_t count) {
  std::vector<std::uint64_t> blocks(count);
  for (std::uint64_t i = 0; i < count; ++i) blocks[i] = i * stride;
  return blocks;
}

TEST(ExtentTree, AFirstWriteReadsABoundedPartOfTheMap) {
  for (const std::uint64_t stride : {2, 300}) {
    constexpr std::uint64_t kExtents = 100'000;
    World w(2, meta::Overwrite::kRedirect, kGiB, 256 * kMiB);
    on_node(w, [&](Node& n) {
      const InodeRef file = aged_file(n, every(stride, kExtents));
      const std::uint64_t before = w.server.bytes_read();
      n.write(file, (kExtents / 2 * stride + 1) * kBlockBytes, Bytes(kBlockBytes));
      ASSERT_TRUE(n.fsync(file));
      EXPECT_LT(w.server.bytes_read() - before, 300 * kKiB);
      EXPECT_LT(published(*file).size(), 20'000U);
      EXPECT_EQ(n.io.blocks512(*file), 8 * (kExtents + 1));
    });
  }
}

TEST(ExtentTree, AWriteFarIntoAHoleFindsItsRecord) {
  World w(2, meta::Overwrite::kRedirect, kGiB, 256 * kMiB);
  on_node(w, [&](Node& n) {
    std::vector<std::uint64_t> blocks = every(2, 100'000);
    blocks.push_back(std::uint64_t{1} << 34);
    const InodeRef file = aged_file(n, blocks);
    n.write(file, kBlockBytes << 33, Bytes(kBlockBytes));
    ASSERT_TRUE(n.fsync(file));
    EXPECT_LT(published(*file).size(), 40'000U);
    EXPECT_EQ(w.extents(kAgedFile).at(100'000).file_block, std::uint64_t{1} << 33);
  });
}

// Each fiber has its own part of the file, and loads while the others have uncommitted changes.
class PartialChanges {
 public:
  static constexpr std::uint64_t kStride = 5000, kExtents = 3000, kBlocks = kStride * kExtents;

  explicit PartialChanges(Node& node) : n_(node), w_(node.world) {
    const std::vector<std::uint64_t> blocks = every(kStride, kExtents);
    mapped_ = {blocks.begin(), blocks.end()};
    file_ = aged_file(n_, blocks);
    model_.size = file_->size();
  }

  bool round() {  // returns whether the map has stayed incomplete
    fan_out(n_.group, 3, 3, [this](std::size_t part) {
      for (std::uint64_t i = w_.random(3); i > 0; --i)
        change(part * kBlocks / 3 + w_.random(kBlocks / 4));
    });
    if (w_.random(4) == 0) {
      model_.truncate((kBlocks - w_.random(kBlocks / 8)) * kBlockBytes);
      EXPECT_TRUE(n_.io.truncate(file_, model_.size));
      mapped_.erase(mapped_.lower_bound(blocks_of(model_.size)), mapped_.end());
    }
    EXPECT_TRUE(n_.fsync(file_));
    n_.io.wait_for_writeback();
    const bool partial = !published(*file_).complete();
    file_ = n_.load(kAgedFile);
    EXPECT_EQ(n_.io.blocks512(*file_), 8 * mapped_.size());
    return partial;
  }

  void verify() {
    std::set<std::uint64_t> stored;
    for (const meta::Extent& e : w_.extents(kAgedFile))
      for (std::uint64_t b = e.file_block; b < e.file_end(); ++b) stored.insert(b);
    EXPECT_TRUE(stored == mapped_);
    for (const auto& [b, bytes] : model_.blocks)
      ASSERT_EQ(n_.read(file_, b * kBlockBytes, 16), model_.read(b * kBlockBytes, 16));
  }

 private:
  void change(std::uint64_t at) {
    if (w_.random(3) == 0) {
      const std::uint64_t end = at + 1 + w_.random(120 * kStride);
      n_.allocate(file_,
                  {Allocation::What::kPunch, at * kBlockBytes, (end - at) * kBlockBytes, true});
      mapped_.erase(mapped_.lower_bound(at), mapped_.lower_bound(end));
      model_.blocks.erase(model_.blocks.lower_bound(at), model_.blocks.lower_bound(end));
      return;
    }
    for (std::uint64_t i = w_.random(40); i > 0; --i) {
      const std::uint64_t first = at + w_.random(3000), blocks = w_.random(20) == 0 ? 40 : 1;
      const Bytes data = w_.random_bytes(blocks * kBlockBytes);
      n_.write(file_, first * kBlockBytes, data);
      model_.write(first * kBlockBytes, data);
      for (std::uint64_t b = first; b < first + blocks; ++b) mapped_.insert(b);
    }
    EXPECT_TRUE(n_.io.flush(file_));
  }

  Node& n_;
  World& w_;
  InodeRef file_;
  Model model_;
  std::set<std::uint64_t> mapped_;
};

TEST(ExtentTree, RandomChangesOfAPartlyLoadedFileMatchTheModel) {
  for (std::uint64_t seed = 1; seed <= 6; ++seed) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    World w(seed, meta::Overwrite::kRedirect);
    on_node(w, [&](Node& n) {
      PartialChanges changes(n);
      int partial = 0;
      for (int round = 0; round < 40; ++round) {
        if (round == 10) {
          w.super.incompatible_features |= meta::kFeatureExtentRanges | meta::kFeatureChecksums;
          w.put(w.keys.super(), meta::encode(w.super));
          n.space.set_features(w.super.incompatible_features);
        }
        partial += changes.round() ? 1 : 0;
      }
      EXPECT_GE(partial, 10);
      changes.verify();
    });
  }
}

TEST(ExtentTree, DeletingAFileAllOverTheDeviceSendsAtMostOneMapChunkPerExtent) {
  constexpr std::uint64_t kExtents = 8192;
  World w(2, meta::Overwrite::kRedirect, 80 * kGiB, kGiB);
  on_node(w, [&](Node& n) {
    const InodeRef file = aged_file(n, every(2, kExtents), 2048);
    std::size_t bytes = 0;
    w.server.set_observer([&](const meta::WatchEvent& e) {
      bytes += meta::CommitBatch::cost(meta::Mutation{e.kv.key, e.kv.value});
    });
    ASSERT_TRUE(n.io.truncate(file, 0));
    ASSERT_TRUE(n.fsync(file));
    w.server.set_observer({});
    EXPECT_LT(bytes, 380 * kExtents);
  });
}

TEST(FragmentedRanges, ABusyFileNeedsMoreFragments) {
  World w(1, meta::Overwrite::kRedirect);
  w.run([&] {
    constexpr std::uint64_t kRange = FragmentedRanges::kBlocks;
    Extents extents;
    for (const auto& [range, count] : {std::pair{0U, 10U}, {1U, 40U}, {2U, 300U}, {3U, 5U}})
      for (std::uint64_t i = 0; i < count; ++i) extents.push_back({range * kRange + i, 2 * i, 1});
    FragmentedRanges noted(8);
    const auto write = [&](std::uint64_t range) {
      noted.note(kAgedFile, ExtentView(extents), std::vector{MapChange{range * kRange, 1}});
    };
    const auto due = [&] {
      std::string ranges;
      for (const auto& range : noted.take({rt::now() - 30s, 32, 256}, 10))
        ranges += std::to_string(range.first / kRange);
      return ranges;
    };
    for (std::uint64_t range = 0; range < 4; ++range) write(range);
    EXPECT_EQ(due(), "2");
    noted.postpone({kAgedFile, 2 * kRange});
    write(2);
    EXPECT_EQ(due(), "");
    rt::sleep_for(31s);
    write(3);
    EXPECT_EQ(due(), "12");
    rt::sleep_for(31s);
    EXPECT_EQ(due(), "0");
    noted.note_moved(kAgedFile, ExtentView(extents), 0, kRange);
    EXPECT_EQ(due(), "1") << "the next range, although nothing has changed it";
  });
}

}  // namespace
}  // namespace etcfs::fs::test
