// Tests of src/fs/namespace/link.cc.
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

TEST(Link, NamesShareOneInode) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    ASSERT_EQ(a.mkdir("d"), 0);
    a.put("f", "old");
    ASSERT_EQ(b.link("f", "d/g"), 0);
    EXPECT_EQ(a.stat("d/g").ino, a.stat("f").ino);
    EXPECT_EQ(a.stat("f").nlink, 2U);
    b.put("d/g", "new");
    EXPECT_EQ(a.get("f"), "new");
  });
}

TEST(Link, FileOutlivesTheDirectoryItWasCreatedIn) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    ASSERT_EQ(a.mkdir("d"), 0);
    a.put("d/f", "data");
    ASSERT_EQ(a.link("d/f", "g"), 0);
    ASSERT_EQ(a.unlink("d/f"), 0);
    ASSERT_EQ(a.rmdir("d"), 0);
    EXPECT_EQ(b.get("g"), "data");
    EXPECT_EQ(b.stat("g").nlink, 1U);
  });
}

TEST(Link, ErrorsChangeNothing) {
  on_one_and_two_nodes([](Mount& a, Mount& b) {
    ASSERT_EQ(a.mkdir("d"), 0);
    ASSERT_EQ(a.create("f"), 0);
    EXPECT_EQ(b.link("f", "d"), EEXIST);
    EXPECT_EQ(b.link("d", "e"), EPERM);
    EXPECT_EQ(b.link("f", std::string(256, 'n')), ENAMETOOLONG);
    EXPECT_EQ(a.stat("f").nlink, 1U);
    EXPECT_EQ(a.list(""), (NameList{"d", "f"}));
  });
}

}  // namespace
}  // namespace etcfs::sim
