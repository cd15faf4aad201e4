#include <dirent.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include "meta/schema/features.h"
#include "tests/fixtures/tables.h"
#include "volume/changes/applier.h"
#include "volume/changes/writer.h"

namespace etcfs::volume {
namespace {

// A root with directories, each of which has files. A block's content is its number at the source.
struct SourceTree {
  using Blocks = std::map<std::uint64_t, std::uint64_t>;  // by file block
  struct File {
    std::string name;
    std::uint32_t uid = 0;
    Blocks blocks;
  };
  std::map<std::uint64_t, std::map<std::uint32_t, File>> directories;  // by family, and by index
  std::uint64_t root = 10, next_family = 20, next_block = 1;
  std::uint32_t next_index = 1;

  void change(tables::Random& random) {
    if (directories.empty() || random() % 20 == 0) directories[next_family += 1 + random() % 3];
    const auto pick = [&random](auto& map) {
      return std::next(map.begin(), static_cast<long>(random() % map.size()));
    };
    const auto directory = pick(directories);
    auto& files = directory->second;
    if (random() % 100 == 0) return void(directories.erase(directory));
    if (files.empty() || random() % 3 == 0) files[next_index++];
    const auto file = pick(files);
    const auto action = random() % 6;
    if (action == 0) return void(files.erase(file));
    if (action == 1) file->second.name = std::to_string(random() % 100);
    if (action == 2) ++file->second.uid;
    Blocks& blocks = file->second.blocks;
    if (action == 3) blocks.erase(blocks.lower_bound(random() % 300), blocks.end());
    for (auto count = action < 4 ? 0 : random() % 10 == 0 ? 100 : 1; count > 0; --count)
      for (auto at = random() % 300, end = at + random() % 4; at <= end; ++at)
        blocks[at] = next_block++;
  }

  // As a rollback does.
  void renumber() {
    root = next_family += 10;
    for (auto& [family, files] : std::exchange(directories, {}))
      directories[++next_family] = std::move(files);
  }

  std::string manifest() const {
    tables::Records entries, extents;
    std::map<Ino, meta::Inode> inodes;
    const auto add = [&](Ino parent, const std::string& name, Ino ino, meta::Inode inode) {
      inode.volume = Family{root};
      if (parent != Ino{})
        entries[manifest_keys().dirent(parent, name)] =
            meta::encode(meta::Dirent{ino, IFTODT(inode.mode), meta::kFirstCookie});
      for (auto& [start, value] : split_extents(inode))
        extents[meta::extents_key(manifest_keys(), ino, start)] = value;
      inodes[ino] = std::move(inode);
    };
    const Ino top(Family{root}, 0);
    add({}, {}, top, {.mode = S_IFDIR, .nlink = 2, .birth_family = top.family()});
    for (std::size_t rank = 0; const auto& [family, files] : directories) {
      const Ino home(Family{family}, 0);
      add(top, std::to_string(rank++), home,
          {.mode = S_IFDIR, .nlink = 2, .parent = top, .birth_family = home.family()});
      for (const auto& [index, file] : files)
        add(home, file.name + "-" + std::to_string(index), Ino(home.family(), index),
            {.mode = S_IFREG, .uid = file.uid, .nlink = 1, .extents = extents_of(file.blocks)});
    }
    std::string bytes;
    ManifestWriter writer(tables::sink_to(bytes));
    for (const auto& [key, value] : entries) EXPECT_TRUE(writer.add(key, value));
    for (const auto& [ino, inode] : inodes) EXPECT_TRUE(writer.add_inode(ino, inode));
    for (const auto& [key, value] : extents) EXPECT_TRUE(writer.add(key, value));
    EXPECT_TRUE(writer.finish());
    return bytes;
  }

  static std::vector<meta::Extent> extents_of(const Blocks& blocks) {
    std::vector<meta::Extent> extents;
    for (const auto& [at, block] : blocks) {
      if (extents.empty() || extents.back().file_end() != at ||
          extents.back().device_block + extents.back().blocks != block)
        extents.push_back({at, block});
      ++extents.back().blocks;
    }
    return extents;
  }
};

std::unique_ptr<Manifest> open_manifest(const std::string& bytes) {
  return bytes.empty() ? nullptr : *Manifest::open(tables::source_of(bytes), bytes.size());
}

// Its entries and inodes, with the contents of blocks in the place of their numbers.
tables::Records logical(const std::string& bytes, const std::vector<std::uint64_t>* device) {
  tables::Records records = *tables::read(bytes);
  std::erase_if(records,
                [](const auto& r) { return r.first.starts_with(manifest_keys().all("x")); });
  EXPECT_TRUE(open_manifest(bytes)->for_each_inode([&](Ino ino, meta::Inode inode) {
    SourceTree::Blocks blocks;
    for (const meta::Extent& e : inode.extents)
      for (std::uint64_t i = 0; i < e.blocks; ++i)
        blocks[e.file_block + i] = device ? device->at(e.device_block + i) : e.device_block + i;
    inode.extents = SourceTree::extents_of(blocks);
    records[manifest_keys().inode(ino)] = meta::encode(inode);
    return Result<void>();
  }));
  return records;
}

struct Replica {
  std::string base, copy;  // the manifests of the common snapshot
  std::vector<std::uint64_t> device;
  std::string changes;
  std::deque<meta::Extent> data;
  std::uint64_t features = 0;
  std::function<Result<void>(std::uint64_t)> on_progress;
  bool cloned = false;

  WrittenChanges send(const std::string& manifest) {
    changes.clear();
    data.clear();
    WrittenChanges written = *write_changes(open_manifest(base).get(), *open_manifest(manifest),
                                            tables::sink_to(changes), cloned);
    std::uint64_t count = 0;
    for (const auto& [ino, e] : written.data)
      for (std::uint64_t block = e.device_block; block < e.device_block + e.blocks; ++block) {
        if (count++ % 7 == 0) {
          device.push_back(0);
          data.push_back({count - 1, device.size()});
        }
        device.push_back(block);
        ++data.back().blocks;
      }
    return written;
  }

  Result<std::string> apply(const std::string& table) const {
    ETCFS_TRY(const auto reader, TableReader::open(tables::source_of(table), table.size()));
    std::string result;
    ManifestWriter writer(tables::sink_to(result));
    ETCFS_CHECK(apply_changes(
        {open_manifest(copy).get(), reader.get(), data, on_progress, features}, writer));
    ETCFS_CHECK(writer.finish());
    return result;
  }

  WrittenChanges update(const SourceTree& tree) {
    const std::string manifest = tree.manifest();
    WrittenChanges written = send(manifest);
    copy = *apply(changes);
    base = manifest;
    EXPECT_EQ(logical(copy, &device), logical(base, nullptr));
    return written;
  }
};

TEST(Changes, ACopyFollowsItsSourceAndGetsEachBlockOnce) {
  for (unsigned seed = 1; seed <= 4; ++seed) {
    SCOPED_TRACE(seed);
    tables::Random random(seed);
    SourceTree tree;
    Replica replica;
    replica.features = seed > 2 ? meta::kFeatureExtentRanges : 0;
    for (int round = 0; round < 8; ++round) {
      if (round % 3 == 2 && seed % 2 == 0) tree.directories.erase(tree.directories.begin());
      if (round % 3 == 2) tree.renumber();
      for (int n = round == 0 && seed == 1 ? 3000 : 100; n > 0; --n) tree.change(random);
      replica.update(tree);
    }
    std::erase(replica.device, 0);
    EXPECT_EQ(std::set(replica.device.begin(), replica.device.end()).size(), replica.device.size());
  }
}

TEST(Changes, NewNumbersAndUntouchedExtentsAreNotSent) {
  SourceTree tree;
  for (std::uint64_t at = 0; at < 10'000; ++at) tree.directories[30][1].blocks[at] = 2 * at + 1;
  tree.directories[35][2].blocks[0] = 2;
  Replica replica;
  replica.update(tree);
  tree.renumber();
  EXPECT_EQ(replica.update(tree).inodes, 0U);
  tree.directories.begin()->second[1].blocks[5000] = 4;
  const WrittenChanges written = replica.update(tree);
  EXPECT_EQ(written.data_blocks, 1U);
  EXPECT_EQ(written.data.at(0).second.device_block, 4U);
  EXPECT_EQ(written.inodes, 1U);
  EXPECT_LT(written.bytes, 300U);
}

TEST(Changes, OneLargeFileIsAppliedInSlices) {
  SourceTree tree;
  SourceTree::Blocks& blocks = tree.directories[30][1].blocks;
  for (std::uint64_t at = 0; at < 3 * rt::Pacer::kSliceUnits; ++at) blocks[2 * at] = at + 1;
  Replica replica;
  int slices = 0;
  replica.on_progress = [&slices](std::uint64_t) {
    ++slices;
    return Result<void>();
  };
  replica.update(tree);
  EXPECT_EQ(slices, 3);
  EXPECT_EQ(replica.update(tree).inodes, 0U);
  EXPECT_EQ(slices, 6);
  std::swap(blocks[10], blocks[5000]);
  EXPECT_EQ(replica.update(tree).data_blocks, 0U);
  EXPECT_EQ(slices, 9);
}

TEST(Changes, ACloneMayHaveTheNumberOfItsSource) {
  SourceTree tree;
  tree.directories[30][1].blocks[0] = 1;
  Replica replica;
  replica.update(tree);
  tree.next_family = tree.root - 10;
  tree.renumber();
  ASSERT_EQ(tree.root, SourceTree().root);
  replica.cloned = true;
  EXPECT_EQ(replica.update(tree).inodes, 0U);
}

TEST(Changes, AnInconsistentResultIsRefused) {
  SourceTree tree;
  tree.directories[30][1].blocks[0] = 1;
  tree.directories[30][2].blocks[0] = 2;
  Replica replica;
  replica.update(tree);
  const meta::Keys& keys = manifest_keys();
  const Ino top(Family{tree.root}, 0), home(Family{30}, 0), first(Family{30}, 1);
  const std::string file = meta::encode(meta::Inode{.mode = S_IFREG, .nlink = 1});
  const std::string to_home = meta::encode(meta::Dirent{home, DT_DIR, meta::kFirstCookie});
  const auto refusal = [&](const tables::Records& records) {
    return replica.apply(tables::write(records)).message();
  };
  const auto piece = [&](std::string_view source, std::uint64_t block, std::uint32_t flags) {
    return refusal({{keys.inode(first), file},
                    {keys.inode(first) + "/0/" + std::string(source),
                     meta::encode_extents(std::vector{meta::Extent{0, block, 1, flags}})}});
  };
  EXPECT_EQ(piece("0", 2, 0), "a file refers to data that is missing");
  EXPECT_EQ(piece("1e000001", 1, meta::Extent::kBorrowed), "a file refers to data that is missing");
  EXPECT_EQ(piece("1e000002", 0, meta::Extent::kBorrowed), "a block is used twice");
  EXPECT_EQ(refusal({{keys.inode(first), ""}}), "inode 503316481 has an entry, but does not exist");
  EXPECT_EQ(refusal({{keys.dirent(home, "-1"), ""}}), "inode 503316481 has 0 entries and 1 links");
  EXPECT_EQ(refusal({{keys.dirent(top, "0"), ""}, {keys.dirent(top, ".snapshots"), to_home}}),
            "inode 167772160 has an entry with a reserved name");
  const meta::Inode own{.mode = S_IFDIR, .nlink = 2, .parent = home, .birth_family = Family{30}};
  EXPECT_EQ(refusal({{keys.dirent(top, "0"), ""},
                     {keys.dirent(home, "loop"), to_home},
                     {keys.inode(home), meta::encode(own)}}),
            "inode 503316480 is its own ancestor");
}

TEST(Changes, ForgedOnesReachNoOtherBlocks) {
  tables::Random random(1);
  SourceTree tree;
  Replica replica;
  for (int n = 0; n < 15; ++n) tree.change(random);
  replica.update(tree);
  tree.renumber();
  for (int n = 0; n < 15; ++n) tree.change(random);
  replica.send(tree.manifest());
  int accepted = 0;
  for (int n = 0; n < 500; ++n) {
    const Result<std::string> result = replica.apply(tables::forged(replica.changes, random));
    if (!result) continue;
    ++accepted;
    EXPECT_TRUE(open_manifest(*result)->for_each_inode([&](Ino, const meta::Inode& inode) {
      for (const meta::Extent& e : inode.extents)
        for (std::uint64_t i = 0; i < e.blocks; ++i)
          EXPECT_NE(replica.device.at(e.device_block + i), 0U);
      return Result<void>();
    }));
  }
  EXPECT_GT(accepted, 0);
}

}  // namespace
}  // namespace etcfs::volume
