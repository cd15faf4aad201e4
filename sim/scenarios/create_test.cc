// Tests of src/fs/namespace/create.cc.
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

TEST(Create, StoresTypeModeAndOwner) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    ASSERT_EQ(a.mkdir("d", 0777), 0);
    ASSERT_EQ(a.mknod("d/null", S_IFCHR | 0666, 0x103), 0);
    a.set_user(1000, 100);
    ASSERT_EQ(a.create("d/f"), 0);
    EXPECT_EQ(b.stat("d/null").mode, S_IFCHR | 0666U);
    EXPECT_EQ(b.stat("d/null").rdev, 0x103U);
    const fs::Attr file = b.stat("d/f");
    EXPECT_EQ(file.mode, S_IFREG | 0644U);
    EXPECT_EQ(file.uid, 1000U);
    EXPECT_EQ(file.gid, 100U);
    EXPECT_EQ(file.nlink, 1U);
  });
}

TEST(Create, HonorsOpenFlagsIfTheFileExists) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    a.put("f", "data");
    EXPECT_EQ(b.create("f", O_RDWR | O_EXCL), EEXIST);
    EXPECT_EQ(b.create("f", O_RDWR), 0);
    EXPECT_EQ(a.get("f"), "data");
    EXPECT_EQ(b.create("f", O_RDWR | O_TRUNC), 0);
    EXPECT_EQ(a.get("f"), "");
  });
}

TEST(Create, OneOfTwoExclusiveCreatesWins) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    rt::Future<int> other;
    a.spawn([&] { other.set(a.create("f")); });
    const int error = b.create("f");
    EXPECT_EQ((std::set{error, other.get()}), (std::set{0, EEXIST}));
  });
}

TEST(Mkdir, InheritsTheGroupOfASetgidParent) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    a.set_user(0, 50);
    ASSERT_EQ(a.mkdir("p", 02777), 0);
    b.set_user(1000, 100);
    ASSERT_EQ(b.mkdir("p/d", 0750), 0);
    EXPECT_EQ(a.stat("p/d").mode, S_IFDIR | 02750U);
    EXPECT_EQ(a.stat("p/d").gid, 50U);
    EXPECT_EQ(a.stat("p").nlink, 3U);
    EXPECT_EQ(a.mkdir("p/d"), EEXIST);
  });
}

TEST(Symlink, StoresTargetsOfUpTo4095Bytes) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    const std::string longest(4095, 't');
    EXPECT_EQ(a.symlink("", "l"), ENOENT);
    EXPECT_EQ(a.symlink(longest + "t", "l"), ENAMETOOLONG);
    ASSERT_EQ(a.symlink(longest, "l"), 0);
    EXPECT_EQ(b.readlink("l"), longest);
    EXPECT_EQ(b.stat("l").size, 4095U);
  });
}

}  // namespace
}  // namespace etcfs::sim
