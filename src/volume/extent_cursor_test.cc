#include "volume/extent_cursor.h"

#include <gtest/gtest.h>
#include <sys/stat.h>

#include <algorithm>

#include "meta/schema/features.h"
#include "tests/fixtures/tables.h"
#include "volume/extent_splitter.h"
#include "volume/pins.h"

namespace etcfs::volume {
namespace {

using ExtentRecords = std::vector<std::pair<meta::RecordStart, std::string>>;

// A manifest with one file's records between those of two others.
struct StoredImage {
  static constexpr Ino kIno{Family{10}, 2};

  explicit StoredImage(const ExtentRecords& records) {
    std::string bytes;
    ManifestWriter writer(tables::sink_to(bytes));
    const auto add = [&writer](Ino ino, meta::RecordStart start, const std::string& value) {
      EXPECT_TRUE(writer.add(meta::extents_key(manifest_keys(), ino, start), value));
    };
    EXPECT_TRUE(writer.add_inode(kIno, inode));
    add(Ino{kIno.v - 1}, {}, "not read");
    for (const auto& [start, value] : records) add(kIno, start, value);
    add(Ino{kIno.v + 1}, {}, "not read");
    EXPECT_TRUE(writer.finish());
    const auto counting = [this, source = tables::source_of(bytes)](auto offset, auto length) {
      ++reads;
      return source(offset, length);
    };
    manifest = *Manifest::open(counting, bytes.size());
    reads = 0;
  }
  ExtentCursor cursor() const { return {*manifest, kIno, inode}; }

  const meta::Inode inode{.mode = S_IFREG, .external_extents = true};
  int reads = 0;
  std::unique_ptr<Manifest> manifest;
};

ExtentRecords comb_records(std::uint64_t extents) {
  meta::Inode inode;
  for (std::uint64_t n = 0; n < extents; ++n) inode.extents.push_back({2 * n, n + 1, 1});
  return split_extents(inode, meta::kFeatureExtentRanges);
}

// Runs `work` in a fiber, and `between` each time that it has yielded.
void run_interleaved(const std::function<void()>& work, const std::function<void()>& between) {
  rt::Runtime runtime;
  rt::Group group(runtime);
  bool done = false;
  group.spawn([&] {
    work();
    done = true;
  });
  group.spawn([&] {
    while (!done) {
      between();
      rt::yield_to_all();
    }
    runtime.stop();
  });
  runtime.run();
}

TEST(ExtentCursor, FindsWhatASearchOfAllExtentsFinds) {
  tables::Random random(1);
  const auto length = [&random] { return random() % 30 == 0 ? random() % 50'000 : random() % 3; };
  std::vector<meta::Extent> all{{20'000, 1, 1}};
  while (all.size() < 600) all.push_back({all.back().file_end() + length(), 1, 1 + length()});
  for (const std::uint64_t features : {std::uint64_t{0}, meta::kFeatureExtentRanges}) {
    meta::Inode inode{.extents = all};
    StoredImage image(split_extents(inode, features));
    ExtentCursor reused = image.cursor();
    const auto expect = [&](std::uint64_t block) {
      const auto right = std::ranges::upper_bound(all, block, {}, &meta::Extent::file_end);
      ExtentCursor fresh = image.cursor();
      for (const meta::Extent* found : {*reused.find(block), *fresh.find(block)})
        ASSERT_EQ(found ? *found : meta::Extent{}, right == all.end() ? meta::Extent{} : *right)
            << block;
    };
    for (const meta::Extent& e : all)
      for (const auto block : {e.file_block, e.file_block - 1, e.file_end() - 1, e.file_end(),
                               random() % all.back().file_end()})
        expect(block);
    expect(0);
    expect(std::uint64_t{1} << 51);
  }
}

TEST(ExtentCursor, AFileMayHaveNoRecord) {
  StoredImage image(ExtentRecords{});
  EXPECT_EQ(*image.cursor().find(0), nullptr);
  EXPECT_EQ(*image.cursor().find(100'000), nullptr);
}

TEST(ExtentCursor, OverlappingRecordsAreDamage) {
  ExtentRecords records = comb_records(200);
  records[2].second = records[1].second;
  EXPECT_EQ(StoredImage(records).manifest->inode(StoredImage::kIno).error(), Reason::kCorrupt);
}

TEST(ExtentCursor, ReadsOnePageOfALargeFile) {
  StoredImage image(comb_records(30'000));
  EXPECT_EQ((*image.cursor().find(30'001))->device_block, 15'002U);
  EXPECT_EQ(image.reads, 1);
}

TEST(ExtentCursor, AScanYields) {
  StoredImage image(comb_records(10'000));
  std::size_t visited = 0, before = 0;
  const auto count = [&visited](const meta::Extent&) {
    ++visited;
    return Result<void>();
  };
  const auto check = [&] {
    EXPECT_LE(visited - std::exchange(before, visited), rt::Pacer::kSliceUnits);
  };
  run_interleaved([&] { EXPECT_TRUE(image.cursor().for_each(count)); }, check);
  check();
  EXPECT_EQ(visited, 10'000U);
}

TEST(ExtentSplitter, HoldsOneRecord) {
  std::size_t records = 0;
  ExtentSplitter splitter(meta::kFeatureExtentRanges, [&](meta::RecordStart, const std::string&) {
    ++records;
    return Result<void>();
  });
  for (std::uint64_t n = 0; n < 480; ++n) {
    ASSERT_TRUE(splitter.add({3 * n, 1, 2}));
    ASSERT_EQ(records, n < meta::kInlineExtents ? 0 : n / meta::kRecordExtents);
  }
  meta::Inode inode;
  ASSERT_TRUE(splitter.finish(inode));
  EXPECT_EQ(records, 10U);
  EXPECT_EQ(inode.external_blocks, 960U);
}

TEST(PinRecords, YieldAfterEachFragmentedPart) {
  constexpr std::uint64_t kArena = 2 * rt::Pacer::kSliceUnits;
  block::BlockSet blocks;
  for (std::uint64_t block = 0; block < 3 * kArena; block += 2) blocks.add({block, 1});
  const meta::VolumeKeys keys(manifest_keys());
  int yields = 0;
  run_interleaved(
      [&] { EXPECT_EQ(pin_records(keys, kArena, meta::kFirstSnapshot, blocks).size(), 3U); },
      [&yields] { ++yields; });
  EXPECT_EQ(yields, 3);
}

}  // namespace
}  // namespace etcfs::volume
