// Tests of src/fs/namespace/unlink.cc.
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

TEST(Unlink, RemovesOneName) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    a.put("f", "data");
    ASSERT_EQ(a.link("f", "g"), 0);
    ASSERT_EQ(b.unlink("f"), 0);
    EXPECT_EQ(a.list(""), NameList{"g"});
    EXPECT_EQ(a.stat("g").nlink, 1U);
    EXPECT_EQ(a.unlink("f"), ENOENT);
  });
}

TEST(Unlink, OpenFileStaysUsable) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    a.put("f", "data");
    const File file = a.open("f", O_RDWR);
    ASSERT_EQ(b.unlink("f"), 0);
    rt::sleep_for(10s);
    EXPECT_EQ(a.write(file, 4, "base"), 0);
    EXPECT_EQ(a.read(file, 0, 100), "database");
    EXPECT_EQ(a.fstat(file).nlink, 0U);
    a.close(file);
  });
}

TEST(Unlink, StickyDirectoryProtectsFilesOfOtherUsers) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    ASSERT_EQ(a.mkdir("tmp", 01777), 0);
    a.set_user(1000, 1000);
    ASSERT_EQ(a.create("tmp/f"), 0);
    b.set_user(1001, 1000);
    EXPECT_EQ(b.unlink("tmp/f"), EPERM);
    b.set_user(1000, 1000);
    EXPECT_EQ(b.unlink("tmp/f"), 0);
  });
}

TEST(Rmdir, RemovesOnlyEmptyDirectories) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    for (const char* path : {"p", "p/d"}) ASSERT_EQ(a.mkdir(path), 0);
    ASSERT_EQ(a.create("p/d/f"), 0);
    EXPECT_EQ(b.rmdir("p/d"), ENOTEMPTY);
    EXPECT_EQ(b.rmdir("p/d/f"), ENOTDIR);
    ASSERT_EQ(a.unlink("p/d/f"), 0);
    EXPECT_EQ(b.unlink("p/d"), EISDIR);
    EXPECT_EQ(b.rmdir("p/d"), 0);
    EXPECT_EQ(a.rmdir("p/d"), ENOENT);
    EXPECT_EQ(a.stat("p").nlink, 2U);
  });
}

}  // namespace
}  // namespace etcfs::sim
