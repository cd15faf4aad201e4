#include "volume/manifest.h"

#include <fmt/format.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <algorithm>

#include "tests/fixtures/tables.h"

namespace etcfs::volume {
namespace {

using tables::Records;

Records numbered(int count, std::size_t value_bytes) {
  Records records;
  for (int i = 0; i < count; ++i)
    records[fmt::format("k/{:02}/{:02}", i / 100, i % 100)] =
        std::string(value_bytes, static_cast<char>(i));
  return records;
}

std::unique_ptr<TableReader> open_table(const Records& records) {
  const std::string bytes = tables::write(records);
  return *TableReader::open(tables::source_of(bytes), bytes.size());
}

TEST(Table, ReturnsWhatWasWritten) {
  const Records extremes{
      {std::string(1, '\0'), ""},
      {std::string(kMaxTableKeyBytes, 'k'), std::string(kMaxTableValueBytes, 'v')},
      {"\xff", "\xff"}};
  for (const Records& records : {Records(), numbered(1, 0), numbered(3000, 500), extremes}) {
    EXPECT_EQ(*tables::read(tables::write(records)), records);
    const auto reader = open_table(records);
    EXPECT_EQ(reader->records(), records.size());
    for (const auto& [key, value] : records) {
      ASSERT_EQ(*reader->find(key), value);
      ASSERT_EQ(*reader->find(key + '!'), std::nullopt);
    }
    EXPECT_EQ(*reader->find("k/"), std::nullopt);
  }
}

TEST(Table, TakesEachPartFromACopyInWhichItIsIntact) {
  const std::string bytes = tables::write(numbered(300, 500));
  const ByteSource failing = [](auto...) -> Result<std::string> { return Reason::kMedia; };
  const auto copy_of = [&](const std::string& first, const std::string& second) {
    std::string copied;
    const auto reader = TableReader::open(
        ByteSources{failing, tables::source_of(first), tables::source_of(second)}, bytes.size());
    return reader && (*reader)->copy_to(tables::sink_to(copied)) ? copied : "";
  };
  for (const std::size_t place : {std::size_t{40'000}, bytes.size() - 60, bytes.size() - 1}) {
    std::string first = bytes, second = bytes;
    first[place] ^= 1;
    second[0] ^= 1;
    EXPECT_EQ(copy_of(first, second), bytes);
    EXPECT_EQ(copy_of(second, first), bytes);
    EXPECT_EQ(copy_of(first, first), "");
  }
}

TEST(Table, ScansAPrefixFromAnyPosition) {
  const auto reader = open_table(numbered(500, 1000));  // a prefix spans several pages
  for (std::uint64_t from = 0; from <= 501; ++from) {
    std::uint64_t next = std::max<std::uint64_t>(from, 200);
    const auto visit = [&next](const TableReader::Record& record) -> Result<bool> {
      EXPECT_EQ(record.key, fmt::format("k/02/{:02}", next - 200));
      EXPECT_EQ(record.position, next++);
      return true;
    };
    ASSERT_TRUE(reader->scan("k/02/", visit, from));
    ASSERT_EQ(next, std::max<std::uint64_t>(from, 300));
  }
  int visits = 0;
  EXPECT_TRUE(reader->scan("k/", [&](const auto&) -> Result<bool> { return ++visits < 40; }));
  EXPECT_EQ(visits, 40);
  EXPECT_EQ(reader->scan("", [](const auto&) -> Result<bool> { return Reason::kBusy; }).error(),
            Reason::kBusy);
}

TEST(Table, RefusesBadRecordsAndReportsItsSinksError) {
  TableWriter writer([](std::string_view) -> Result<void> { return Reason::kNoSpace; });
  EXPECT_EQ(writer.add("", "").error(), Reason::kInvalid);
  ASSERT_TRUE(writer.add("b", ""));
  EXPECT_EQ(writer.add("b", "").error(), Reason::kInvalid);
  EXPECT_EQ(writer.add("a", "").error(), Reason::kInvalid);
  EXPECT_EQ(writer.add(std::string(kMaxTableKeyBytes + 1, 'c'), "").error(), Reason::kTooBig);
  EXPECT_EQ(writer.add("c", std::string(kMaxTableValueBytes + 1, 'v')).error(), Reason::kTooBig);
  EXPECT_EQ(writer.finish().error(), Reason::kNoSpace);
}

// Two pages of mostly keys and lengths.
std::string fuzzed_table() {
  Records records = numbered(60, 1);
  records["k/00/30"] = std::string(32 * kKiB, 'v');
  return tables::write(records);
}

TEST(Table, DetectsAllDamage) {
  tables::Random random(1);
  for (const std::string& table : {fuzzed_table(), tables::write(numbered(20, 1))})
    for (int i = 0; i < 1000; ++i) {
      const auto read = tables::read(tables::damaged(table, random));
      ASSERT_FALSE(read) << i;
      ASSERT_EQ(read.error(), Reason::kCorrupt) << i;
    }
}

// The fixture checks the order of the keys and the bounds of each read.
TEST(Table, SurvivesForgedChecksums) {
  tables::Random random(2);
  int accepted = 0, refused = 0;
  for (const std::string& table : {fuzzed_table(), tables::write(numbered(20, 1))})
    for (int i = 0; i < 1500; ++i) {
      const auto read = tables::read(tables::with_forged_bytes(table, random));
      ASSERT_TRUE(read || read.error() == Reason::kCorrupt) << i;
      ++(read ? accepted : refused);
    }
  EXPECT_GT(accepted, 100);
  EXPECT_GT(refused, 100);
}

constexpr Ino kTop{Family{7}, 0}, kSmall{Family{7}, 1}, kLarge{Family{7}, 2}, kHole{Family{9}, 1};

meta::Inode fragmented(std::uint64_t extents) {
  meta::Inode inode{.mode = S_IFREG | 0644, .nlink = 1};
  for (std::uint64_t i = 0; i < extents; ++i) inode.extents.push_back({500 * i, 10 + 2 * i, 1});
  return inode;
}

std::string sample_manifest() {
  const meta::Keys& keys = manifest_keys();
  std::string bytes;
  ManifestWriter writer(tables::sink_to(bytes));
  for (const auto& [name, ino] : {std::pair{"hole", kHole}, {"large", kLarge}, {"small", kSmall}})
    EXPECT_TRUE(writer.add(keys.dirent(kTop, name), meta::encode(meta::Dirent{ino, 8, 16})));
  meta::Inode large = fragmented(100);
  const auto chunks = split_extents(large);
  EXPECT_TRUE(writer.add_inode(kTop, {.mode = S_IFDIR | 0755, .birth_family = Family{12}}));
  EXPECT_TRUE(writer.add_inode(kSmall, fragmented(2)));
  EXPECT_TRUE(writer.add_inode(kLarge, large));
  EXPECT_TRUE(writer.add_inode(kHole, large));
  for (const auto& [chunk, value] : chunks)
    EXPECT_TRUE(writer.add(meta::extents_key(keys, kLarge, chunk), value));
  EXPECT_TRUE(writer.finish());
  return bytes;
}

Result<std::unique_ptr<Manifest>> parse_manifest(const std::string& bytes) {
  return Manifest::open(tables::source_of(bytes), bytes.size());
}

TEST(Manifest, FindsInodesWithAllTheirExtents) {
  const auto manifest = *parse_manifest(sample_manifest());
  EXPECT_EQ(manifest->root(), kTop);
  EXPECT_EQ(manifest->families(), (std::vector{Family{7}, Family{9}, Family{12}}));
  EXPECT_EQ(*manifest->rank(Family{12}), 2U);
  EXPECT_EQ(manifest->rank(Family{8}).error(), Reason::kCorrupt);
  const meta::Inode large = manifest->inode(kLarge)->value();
  EXPECT_EQ(large.extents, fragmented(100).extents);
  EXPECT_FALSE(large.external_extents);
  EXPECT_FALSE(manifest->inode(Ino(Family{7}, 3))->has_value());
  std::map<Ino, std::size_t> extents;
  ASSERT_TRUE(manifest->for_each_inode([&](Ino ino, const meta::Inode& inode) {
    extents[ino] = inode.extents.size();
    return Result<void>();
  }));
  EXPECT_EQ(extents,
            (std::map<Ino, std::size_t>{{kTop, 0}, {kSmall, 2}, {kLarge, 100}, {kHole, 0}}));
}

TEST(Manifest, FindsEntriesAndResumesAListing) {
  const auto manifest = *parse_manifest(sample_manifest());
  EXPECT_EQ(manifest->entry(kTop, "large")->value().ino, kLarge);
  EXPECT_FALSE(manifest->entry(kTop, "larg")->has_value());
  std::string names;
  const auto collect = [&names](const Manifest::Entry& entry) -> Result<bool> {
    names += fmt::format("{}@{} ", entry.name, entry.position);
    return true;
  };
  ASSERT_TRUE(manifest->list(kTop, collect, 1));
  ASSERT_TRUE(manifest->list(Ino(Family{9}, 0), collect));
  EXPECT_EQ(names, "large@1 small@2 ");
}

TEST(Manifest, StoresMoreFamiliesThanOneRecordHolds) {
  std::string bytes;
  ManifestWriter writer(tables::sink_to(bytes));
  for (Family family{1}; family.v <= 5000; ++family.v)
    ASSERT_TRUE(writer.add_inode({family, 0}, {.mode = S_IFDIR, .birth_family = family}));
  ASSERT_TRUE(writer.finish());
  EXPECT_EQ(*(*parse_manifest(bytes))->rank(Family{5000}), 4999U);
  EXPECT_EQ(parse_manifest(tables::write({{"a", "b"}})).error(), Reason::kCorrupt);
}

TEST(Manifest, SplitsOnlyExtentsThatDoNotFitTheInode) {
  meta::Inode inode = fragmented(meta::kInlineExtents);
  EXPECT_TRUE(split_extents(inode).empty());
  EXPECT_EQ(inode.extents.size(), meta::kInlineExtents);
  inode = fragmented(100);
  const auto chunks = split_extents(inode);
  EXPECT_TRUE(inode.external_extents && inode.extents.empty());
  ASSERT_EQ(chunks.size(), 4U);
  for (const auto& [chunk, value] : chunks) {
    const std::vector<meta::Extent> extents = *meta::decode_extents(value);
    for (const meta::Extent& extent : extents)
      EXPECT_EQ(meta::RecordStart::of_chunk(extent.file_block), chunk);
  }
}

Result<void> read_everything(const std::string& bytes) {
  ETCFS_TRY(const auto manifest, parse_manifest(bytes));
  EXPECT_TRUE(std::ranges::is_sorted(manifest->families()));
  EXPECT_LT(manifest->families().back(), meta::kFirstViewFamily);
  ETCFS_CHECK(manifest->for_each_entry([&](const Manifest::Entry& entry) -> Result<bool> {
    ETCFS_TRY(const auto again, manifest->entry(entry.directory, entry.name));
    EXPECT_TRUE(again && again->ino == entry.dirent.ino);
    ETCFS_CHECK(manifest->inode(entry.dirent.ino));
    return true;
  }));
  return manifest->for_each_inode([](Ino, const meta::Inode& inode) {
    for (std::size_t i = 1; i < inode.extents.size(); ++i)
      EXPECT_GE(inode.extents[i].file_block, inode.extents[i - 1].file_end());
    return Result<void>();
  });
}

TEST(Manifest, DetectsAllDamageAndSurvivesForgedChecksums) {
  const std::string manifest = sample_manifest();
  tables::Random random(3);
  int accepted = 0;
  for (int i = 0; i < 3000; ++i) {
    ASSERT_FALSE(read_everything(tables::damaged(manifest, random))) << i;
    const Result<void> read = read_everything(tables::forged(manifest, random));
    ASSERT_TRUE(read || read.error() == Reason::kCorrupt) << i;
    accepted += read.has_value();
  }
  EXPECT_GT(accepted, 100);
  EXPECT_LT(accepted, 2900);
}

}  // namespace
}  // namespace etcfs::volume
