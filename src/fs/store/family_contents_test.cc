#include "fs/store/family_contents.h"

#include <gtest/gtest.h>

#include "sim/fakes/sim_kv.h"

namespace etcfs::fs {
namespace {

using cluster::FileModes;
using cluster::LockModes;
using enum meta::LockMode;

class FamilyContentsTest : public testing::Test {
 protected:
  static constexpr Family kFamily{7};

  // A directory with 19 files and two entries, between two other families.
  FamilyContentsTest() {
    meta::Txn txn;
    const auto put = [&](const std::string& key, const std::string& value) {
      txn.success.emplace_back(meta::PutOp{key, value});
    };
    for (Family family : {Family{6}, kFamily, Family{8}}) {
      for (std::uint32_t i = 0; i < 20; ++i) put(keys_.inode(Ino{family, i}), std::to_string(i));
      for (const char* name : {"a", "b"}) put(keys_.dirent(Ino{family, 0}, name), name);
      put(keys_.hold(Ino{family, 5}, "z"), "hold");
      put(keys_.plock(Ino{family, 5}), "plock");
    }
    EXPECT_TRUE(server_.txn(txn).done());
  }

  cluster::GrantData read(const LockModes& before, const LockModes& after,
                          std::int64_t limit = 100) {
    cluster::GrantData data;
    for (const auto& [tag, range] : loader_.reads(kFamily, before, after, limit))
      data.ranges.push_back({tag, *server_.range(range, {})});
    return data;
  }

  static std::string values(const std::vector<meta::KeyValue>& records) {
    std::string text;
    for (const auto& record : records) text += record.value + ';';
    return text;
  }

  rt::Runtime runtime_{{.simulated = true}};
  sim::SimKvServer server_{runtime_};
  const meta::Keys keys_{"t"};
  const FamilyContentsLoader loader_{keys_};
};

TEST_F(FamilyContentsTest, WholeFamilyTakesOneReadOfEachKind) {
  const auto data = read({}, {kExclusive, kExclusive});
  EXPECT_EQ(data.ranges.size(), 4u);
  const auto got = FamilyContents::from(data);
  EXPECT_EQ(got.inodes.size(), 20u);
  EXPECT_EQ(values(got.entries), "a;b;");
  EXPECT_EQ(values(got.holds), "hold;");
  EXPECT_EQ(values(got.plocks), ";");
  EXPECT_FALSE(got.inodes_more || got.entries_more);
  EXPECT_EQ(got.at, server_.revision());
}

TEST_F(FamilyContentsTest, ReadsOnlyWhatIsNewlyCovered) {
  const auto all = [&](const LockModes& before, const LockModes& after) {
    const auto got = FamilyContents::from(read(before, after));
    return values(got.inodes) + values(got.entries) + values(got.holds);
  };
  EXPECT_EQ(all({}, {kShared, kNone}), "0;a;b;");
  EXPECT_EQ(all({}, {kShared, FileModes::one(5, kShared)}), "0;5;a;b;hold;");
  EXPECT_EQ(all({kShared, kNone}, {kShared, FileModes::range(0, 2, kShared)}), "1;2;hold;");
  EXPECT_EQ(all({kShared, kShared}, {kExclusive, kShared}), "");
  EXPECT_EQ(all({kShared, kShared}, {kShared, kExclusive}), "hold;");
  EXPECT_TRUE(loader_.reads(kRenameFamily, {}, {kExclusive, kExclusive}, 100).empty());
}

TEST_F(FamilyContentsTest, ManyRangesBecomeOneRead) {
  FileModes odd;
  for (std::uint32_t i = 1; i <= 17; i += 2) odd = merge(odd, FileModes::one(i, kShared));
  const auto data = read({}, {kNone, odd});
  EXPECT_EQ(data.ranges.size(), 3u);
  EXPECT_EQ(FamilyContents::from(data).inodes.size(), 17u);
}

TEST_F(FamilyContentsTest, UnreadRecordsAreNotTakenForAbsent) {
  auto data = read({}, {kShared, kShared}, 1);
  const auto limited = FamilyContents::from(data);
  EXPECT_TRUE(limited.inodes_more && limited.entries_more);
  for (auto& range : data.ranges) range.reply.reset();
  const auto malformed = FamilyContents::from(data);
  EXPECT_TRUE(malformed.inodes_more && malformed.entries_more);
  EXPECT_TRUE(FamilyContents::from({.partial = true}).inodes_more);
}

}  // namespace
}  // namespace etcfs::fs
