// Names and directories between nodes, scene by scene: what the kernel is told, and what it does
// with it.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <set>

#include "sim/advisory_bed.h"

namespace etcfs::sim {
namespace {

using advisory::Bed;
using advisory::Machine;

const fs::Caller kUser{.uid = 1000, .gid = 1000};

std::size_t listed(Machine& m, Ino directory) {
  std::set<std::string> names;
  const auto open = m.fs().opendir(directory);
  EXPECT_TRUE(open);
  std::uint64_t offset = 0;
  for (std::size_t before = 1; before != names.size() || offset == 0;) {
    before = names.size();
    std::size_t room = 100;
    const auto done =
        m.fs().readdir(directory, open->handle, offset, true, [&](const fs::DirItem& item) {
          if (room-- == 0) return false;
          names.emplace(item.name);
          offset = item.next_offset;
          return true;
        });
    EXPECT_TRUE(done);
  }
  EXPECT_TRUE(m.fs().releasedir(directory, open->handle));
  return names.size() - 2;
}

// The kernel believed the name absent, so it has looked at nobody's right to the file.
TEST(Names, CreateOpensNoFileThatTheCallerMayNot) {
  advisory::run([](Bed& bed) {
    Machine& a = bed.boot("a");
    bed.in(a, [&] {
      const auto secret = a.fs().create({}, kRootIno, "secret", 0600, O_RDWR);
      ASSERT_TRUE(secret);
      const Ino file = secret->entry.ino;
      const std::vector<std::byte> data(10, std::byte{1});
      ASSERT_TRUE(a.fs().write({}, file, secret->open.handle, 0, data, {}));
      for (int flags : {O_RDWR, O_RDONLY, O_RDWR | O_TRUNC, O_RDONLY | O_TRUNC})
        EXPECT_EQ(a.fs().create(kUser, kRootIno, "secret", 0644, flags).error(), Reason::kStale);
      EXPECT_EQ(a.fs().getattr(file)->attr.size, 10u);
      ASSERT_TRUE(a.fs().create(kUser, kRootIno, "own", 0600, O_RDWR));
      EXPECT_TRUE(a.fs().create(kUser, kRootIno, "own", 0600, O_RDWR | O_TRUNC));
      EXPECT_TRUE(a.fs().create({}, kRootIno, "secret", 0600, O_RDWR | O_TRUNC));
      EXPECT_EQ(a.fs().getattr(file)->attr.size, 0u);
    });
  });
}

// The kernel goes by what a LOOKUP has said when it decides who may change the mode.
TEST(Names, ADirectoryOfAnotherNodesHasItsOwner) {
  advisory::run([](Bed& bed) {
    Machine &a = bed.boot("a"), &b = bed.boot("b");
    bed.in(b, [&] {
      ASSERT_TRUE(b.fs().mkdir(kUser, kRootIno, "d", 0750));
      ASSERT_TRUE(b.node().stream().sync());
    });
    bed.in(a, [&] {
      const auto found = a.fs().lookup(kUser, kRootIno, "d");
      ASSERT_TRUE(found);
      EXPECT_EQ(found->attr.uid, 1000u);
      EXPECT_EQ(found->attr.gid, 1000u);
      EXPECT_EQ(found->attr.mode, S_IFDIR | 0750u);
    });
  });
}

TEST(Names, ADirectoryLargerThanTheBudgetIsListed) {
  advisory::run([](Bed& bed) {
    const auto small = [](daemon::NodeConfig& config) {
      config.fs.cached_inodes = 50;
      config.fs.load_page = 2;
      config.locks.load_limit = 2;
    };
    Machine& b = bed.boot("b");
    Ino directory;
    bed.in(b, [&] {
      directory = b.fs().mkdir({}, kRootIno, "d", 0755)->ino;
      for (int i = 0; i < 1000; ++i) {
        const auto made = b.fs().create({}, directory, "f" + std::to_string(i), 0644, O_RDWR);
        ASSERT_TRUE(made);
        ASSERT_TRUE(b.fs().release(made->entry.ino, made->open.handle, 0));
      }
    });
    Machine& a = bed.boot("a", {}, small);
    bed.in(a, [&] { EXPECT_EQ(listed(a, directory), 1000u); });
  });
}

// Each time it is given up its listing begins anew.
TEST(Names, ADirectoryThatAnotherNodeKeepsChangingIsListed) {
  advisory::run([](Bed& bed) {
    Machine& b = bed.boot("b");
    Ino directory;
    bed.in(b, [&] {
      directory = b.fs().mkdir({}, kRootIno, "d", 0755)->ino;
      for (int i = 0; i < 2000; ++i)
        ASSERT_TRUE(b.fs().symlink({}, directory, "f" + std::to_string(i), "x"));
    });
    Machine& a = bed.boot("a", {}, [](daemon::NodeConfig& config) {
      config.fs.load_page = 2;
      config.locks.load_limit = 2;
    });
    bool done = false;
    unsigned more = 0;
    b.spawn([&] {
      while (!done) {
        ASSERT_TRUE(b.fs().symlink({}, directory, "more" + std::to_string(more++), "x"));
        rt::sleep_for(2ms);
      }
    });
    const Time begin = rt::now();
    bed.in(a, [&] { EXPECT_GE(listed(a, directory), 2000u); });
    EXPECT_LT(rt::now() - begin, 15s);
    done = true;
    EXPECT_GT(more, 10u);  // the writer gets a turn after each interrupted load
    rt::sleep_for(1s);
  });
}

// A node that was fenced finds another filesystem under the name.
TEST(Names, ANodeGoesOnWithItsOwnFilesystemOnly) {
  advisory::run([](Bed& bed) {
    Machine a(bed.etcd, bed.disk, bed.network, "a");
    a.begin_process(
        {.configure = [](daemon::NodeConfig& config) { config.uuid = std::string(16, 'v'); }});
    bed.in(a, [&] { EXPECT_EQ(a.start_node().error(), Reason::kWrongDevice); });
  });
}

}  // namespace
}  // namespace etcfs::sim
