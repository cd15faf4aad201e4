#include "fs/filesystem.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

// The daemon's side of a LOOKUP. The kernel has the reply once inodes().get() is called.
Ino reply_to_lookup(Mount& node, const std::string& path) {
  const Ino ino = node.stat(path).ino;
  node.fs().add_reference(ino, kRootIno);
  node.kernel().inodes().on_forget([&node](Ino i, std::uint64_t n) { node.fs().forget(i, n); });
  return ino;
}

bool exists_after(Nanos delay, Mount& node, Ino ino) {
  rt::sleep_for(delay);
  const auto attributes = node.fs().getattr(ino);
  EXPECT_TRUE(attributes || attributes.error() == Reason::kStale);
  return static_cast<bool>(attributes);
}

TEST(InodeLifetime, AFileLastsUntilItsLastUserLeaves) {
  on_one_and_two_nodes([](Mount& user, Mount& remover) {
    remover.put("f", "old");
    const Ino ino = reply_to_lookup(user, "f");
    user.kernel().inodes().get(ino);
    rt::sleep_for(5s);
    ASSERT_EQ(remover.unlink("f"), 0);
    ASSERT_TRUE(exists_after(10s, user, ino));
    const File file{ino, user.fs().open({}, ino, O_RDONLY)->handle};
    EXPECT_EQ(user.read(file, 0, 9), "old");
    rt::sleep_for(5s);
    user.close(file);
    EXPECT_TRUE(exists_after(10s, user, ino));
    user.kernel().inodes().put(ino);
    EXPECT_FALSE(exists_after(3s, user, ino));
  });
}

TEST(InodeLifetime, AReplyInFlightProtectsAFileOnEveryKernel) {
  for (const bool prunes : {true, false})
    scenario({}, [prunes](Cluster& cluster) {
      Mount& user = cluster.mount("a");
      Mount& remover = cluster.mount("b");
      user.kernel().inodes().set_prunes(prunes);
      remover.put("f", "old");
      const Ino ino = reply_to_lookup(user, "f");
      ASSERT_EQ(remover.unlink("f"), 0);
      EXPECT_TRUE(exists_after(500ms, user, ino));
      user.kernel().inodes().get(ino);
      user.kernel().inodes().put(ino);
      EXPECT_FALSE(exists_after(5s, user, ino));
    });
}

TEST(InodeLifetime, ACachedNameDoesNotDelayDeletion) {
  scenario({}, [](Cluster& cluster) {
    Mount& user = cluster.mount("a");
    Mount& remover = cluster.mount("b");
    remover.put("f", "old");
    const Ino ino = reply_to_lookup(user, "f");
    user.kernel().inodes().get(ino);
    user.kernel().inodes().put(ino);
    ASSERT_EQ(remover.unlink("f"), 0);
    EXPECT_FALSE(exists_after(0s, remover, ino));
  });
}

TEST(InodeLifetime, TheDeathOfTheUsersNodeFreesTheFile) {
  scenario({}, [](Cluster& cluster) {
    Mount& user = cluster.mount("a");
    Mount& remover = cluster.mount("b");
    remover.put("f", "old");
    const Ino ino = reply_to_lookup(user, "f");
    user.kernel().inodes().get(ino);
    ASSERT_EQ(remover.unlink("f"), 0);
    EXPECT_TRUE(exists_after(10s, remover, ino));
    user.crash();
    EXPECT_FALSE(exists_after(10s, remover, ino));
  });
}

}  // namespace
}  // namespace etcfs::sim
