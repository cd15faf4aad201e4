// A file in the mode in-place that another node has written: its arenas follow the writer.
#include "fs/file/file_data.h"
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

constexpr std::uint64_t kFileBytes = 40 * kMiB;  // in three arenas
constexpr Ino kFirst{Family{1}, 1}, kSecond{Family{1}, 2};

void on_two_nodes(meta::Overwrite mode, const std::function<void(Node&, Node&)>& body) {
  World w(71, mode, 256 * kMiB);
  w.run([&] {
    Node a(w, 1, {}, 32 * kMiB, "a");
    Node b(w, 1, {}, 32 * kMiB, "b");
    body(a, b);
    for (Node* node : {&a, &b}) node->stop();
    EXPECT_EQ(w.findings(), "");
  });
}

void fill(Node& node, Ino ino, std::uint64_t bytes) {
  const InodeRef file = node.create(ino);
  for (std::uint64_t at = 0; at < bytes; at += kMiB) node.write(file, at, Bytes(kMiB));
  ASSERT_TRUE(node.fsync(file));
}

void overwrite_block(Node& node, const InodeRef& file, std::uint64_t offset) {
  const Bytes data = node.world.random_bytes(kBlockBytes);
  node.write(file, offset, data);
  ASSERT_TRUE(node.fsync(file));
  ASSERT_EQ(node.world.published(file->ino).read(offset, kBlockBytes), data);
}

// Overwrites one block in each MiB, and returns the number of extents that this has added.
std::size_t sweep(Node& node, const InodeRef& file, std::uint64_t offset) {
  const std::size_t before = published(*file).size();
  for (std::uint64_t at = offset; at < file->size(); at += kMiB) overwrite_block(node, file, at);
  return published(*file).size() - before;
}

void expect_arenas_to_follow(Node& node) {
  const InodeRef file = node.load(kFirst);
  EXPECT_EQ(sweep(node, file, kBlockBytes), 0U);
}

TEST(MovedFile, ArenasComeFromALiveOwner) {
  on_two_nodes(meta::Overwrite::kInPlace, [](Node& a, Node& b) {
    fill(a, kFirst, kFileBytes);
    rt::sleep_for(1s);
    expect_arenas_to_follow(b);
  });
}

TEST(MovedFile, UnownedArenasAreClaimed) {
  on_two_nodes(meta::Overwrite::kInPlace, [](Node& a, Node& b) {
    fill(a, kFirst, kFileBytes);
    a.space.give_back();
    ASSERT_TRUE(a.stream.sync());
    expect_arenas_to_follow(b);
  });
}

TEST(MovedFile, ArenasStayInTheModeRedirect) {
  on_two_nodes(meta::Overwrite::kRedirect, [](Node& a, Node& b) {
    fill(a, kFirst, kFileBytes);
    const InodeRef file = b.load(kFirst);
    overwrite_block(b, file, kBlockBytes);
    rt::sleep_for(500ms);
    EXPECT_TRUE(a.space.owns({published(*file).at(0, 1).device_block, 1}));
  });
}

TEST(MovedFile, AnArenaThatTwoNodesWantMovesEverMoreRarely) {
  on_two_nodes(meta::Overwrite::kInPlace, [](Node& a, Node& b) {
    fill(a, kFirst, 4 * kMiB);
    fill(a, kSecond, 4 * kMiB);
    const InodeRef first = a.load(kFirst), second = b.load(kSecond);
    const block::DeviceRange shared{published(*first).at(0, 1).device_block, 1};
    unsigned moves = 0;
    bool on_a = true;
    for (std::uint64_t block = 0; block < 600; ++block, rt::sleep_for(100ms)) {
      overwrite_block(a, first, block * kBlockBytes);
      overwrite_block(b, second, block * kBlockBytes);
      if (std::exchange(on_a, a.space.owns(shared)) != a.space.owns(shared)) ++moves;
    }
    EXPECT_GE(moves, 2U);
    EXPECT_LE(moves, 12U);  // each node asks at most after 0, 1, 3, 7, 15 and 31 s
  });
}

}  // namespace
}  // namespace etcfs::fs::test
