#include "fs/snapshots/snapshot_views.h"

#include <gtest/gtest.h>
#include <sys/stat.h>

#include "meta/schema/features.h"
#include "tests/fixtures/tables.h"

namespace etcfs::fs {
namespace {

// Of a file with 100 runs of five blocks. With checksums, each block is an extent.
FileSummary summary_of_runs(bool checksums, std::uint64_t features) {
  const Ino ino(Family{10}, 1);
  meta::Inode inode{.mode = S_IFREG, .nlink = 1, .size = 5'000'000, .ctime = {7, 8}};
  const meta::Checksums sums(meta::SumKind::kXxh3, std::vector<std::uint32_t>{1});
  for (std::uint64_t n = 0; n < 100; ++n) {
    if (!checksums) inode.extents.push_back({6 * n, 1 + 10 * n, 5});
    for (std::uint64_t i = 0; checksums && i < 5; ++i)
      inode.extents.push_back({6 * n + i, 1 + 10 * n + i, 1, 0, sums});
  }
  const auto records = volume::split_extents(inode, features);
  std::string bytes;
  volume::ManifestWriter writer(tables::sink_to(bytes));
  EXPECT_TRUE(writer.add_inode(ino, inode));
  for (const auto& [start, value] : records)
    EXPECT_TRUE(writer.add(meta::extents_key(volume::manifest_keys(), ino, start), value));
  EXPECT_TRUE(writer.finish());
  SnapshotView view(meta::kFirstSnapshot, meta::kFirstSnapshot, {},
                    *volume::Manifest::open(tables::source_of(bytes), bytes.size()));
  const Ino shown = *view.shown(ino);
  const auto cached = *view.inode(shown);
  EXPECT_TRUE(cached->extents.empty());
  return *view.summarize(shown, *cached);
}

// Backup programs store these numbers.
TEST(SnapshotView, AFileHasTheReleasedInodeNumberHoweverItsExtentsAreStored) {
  for (const bool checksums : {false, true})
    for (const std::uint64_t features : {std::uint64_t{0}, meta::kFeatureExtentRanges}) {
      const FileSummary summary = summary_of_runs(checksums, features);
      EXPECT_EQ(summary.st_ino.v, Ino(meta::kFirstViewFamily, 0).v | 0x112665ec44a1a9c2U);
      EXPECT_EQ(summary.blocks, 500U);
    }
}

}  // namespace
}  // namespace etcfs::fs
