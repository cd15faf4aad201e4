// Tests of src/fs/namespace/lookup.cc.
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

TEST(Lookup, FollowsCreationAndRemoval) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    EXPECT_EQ(b.lookup("f"), ENOENT);
    ASSERT_EQ(a.create("f"), 0);
    const Ino first = b.stat("f").ino;
    ASSERT_EQ(a.unlink("f"), 0);
    EXPECT_EQ(b.lookup("f"), ENOENT);
    ASSERT_EQ(a.create("f"), 0);
    EXPECT_NE(b.stat("f").ino, first);
  });
}

TEST(Lookup, NamesAreUpTo255RawBytes) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    const std::string longest(255, '\xff');
    ASSERT_EQ(a.create(longest), 0);
    EXPECT_EQ(b.lookup(longest), 0);
    EXPECT_EQ(b.lookup(longest.substr(1)), ENOENT);
    EXPECT_EQ(b.lookup(longest + "n"), ENAMETOOLONG);
  });
}

// A node keeps the entries of a large directory after releasing it, and reloads only the changes.
TEST(Lookup, SeesChangesToALargeDirectory) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    for (int i = 0; i < 600; i++) ASSERT_EQ(a.create("f" + std::to_string(i)), 0);
    ASSERT_EQ(b.list("").size(), 600U);
    ASSERT_EQ(a.create("added"), 0);
    EXPECT_EQ(b.lookup("added"), 0);
    ASSERT_EQ(a.rename("f1", "moved"), 0);
    EXPECT_EQ(b.lookup("f1"), ENOENT);
    const Ino replacement = a.stat("f2").ino;
    ASSERT_EQ(a.rename("f2", "f3"), 0);
    EXPECT_EQ(b.stat("f3").ino, replacement);
    ASSERT_EQ(b.unlink("f4"), 0);
    ASSERT_EQ(a.create("f4"), 0);
    EXPECT_EQ(b.lookup("f4"), 0);
    EXPECT_EQ(b.list("").size(), 600U);
  });
}

}  // namespace
}  // namespace etcfs::sim
