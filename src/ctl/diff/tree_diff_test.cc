// tests/e2e/test_recovery.py covers the kinds of changes on real snapshots.
#include "ctl/diff/tree_diff.h"

#include <dirent.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include "sim/fakes/sim_device.h"

namespace etcfs::ctl::diff {
namespace {

constexpr Ino kDiffRoot(Family{10}, 0);

// A root with the symbolic links "a" and "b", which have these indices.
std::unique_ptr<volume::Manifest> two_links(std::uint32_t a, std::uint32_t b) {
  std::string bytes;
  volume::ManifestWriter writer([&bytes](std::string_view more) -> Result<void> {
    bytes += more;
    return {};
  });
  for (const auto& [name, index] : {std::pair("a", a), std::pair("b", b)})
    EXPECT_TRUE(
        writer.add(volume::manifest_keys().dirent(kDiffRoot, name),
                   encode(meta::Dirent{Ino(kDiffRoot.family(), index), DT_LNK, 16 + index})));
  EXPECT_TRUE(writer.add_inode(
      kDiffRoot,
      {.mode = S_IFDIR, .nlink = 2, .parent = kDiffRoot, .birth_family = kDiffRoot.family()}));
  for (const std::uint32_t index : {1, 2})
    EXPECT_TRUE(writer.add_inode(Ino(kDiffRoot.family(), index),
                                 {.mode = S_IFLNK, .nlink = 1, .symlink = index == a ? "A" : "B"}));
  EXPECT_TRUE(writer.finish());
  const auto source = [bytes](std::uint64_t offset, std::size_t length) -> Result<std::string> {
    return bytes.substr(offset, length);
  };
  return volume::Manifest::open(source, bytes.size()).value();
}

TEST(CompareTrees, InodeNumbersOfAnotherFilesystemMeanNothing) {
  rt::Runtime runtime({.simulated = true});
  sim::SimDisk disk(runtime, kMiB);
  sim::SimDevice device(disk, "a");
  const auto before = two_links(1, 2), after = two_links(2, 1);
  const auto changes = [&](const meta::Snapshot& from, const meta::Snapshot& to) {
    return compare_trees(device, {*before, kDiffRoot, from}, {*after, kDiffRoot, to},
                         [](std::uint64_t) { return Result<void>(); })
        .value()
        .size();
  };
  const auto received = [](std::uint64_t transfer) {
    return meta::Snapshot{.numbering = transfer};
  };
  EXPECT_EQ(changes({}, {}), 2U);
  EXPECT_EQ(changes(received(1), received(1)), 2U);
  EXPECT_EQ(changes(received(1), {}), 0U);
  EXPECT_EQ(changes(received(1), received(2)), 0U);
}

}  // namespace
}  // namespace etcfs::ctl::diff
