// A mapped file as shared memory, with the locks of SQLite's WAL index.
#include "daemon/node.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

struct WalUser {
  using Type = fs::LockRequest::Type;

  explicit WalUser(Mount& mount) : node(mount), index(mount.open("shm", O_RDWR | O_CREAT)) {
    node.kernel().on_writeback([&mount](Ino ino, std::uint64_t offset, const std::string& bytes) {
      EXPECT_EQ(mount.write({ino}, offset, bytes, {.writeback = true}), 0);
    });
    EXPECT_EQ(node.truncate(index, kBlockBytes), 0);
    lock(Type::kRead, 128);
  }
  void lock(Type type, std::uint64_t byte) {
    EXPECT_EQ(node.lock(index, {.type = type, .start = byte, .end = byte, .owner = 1}), 0);
  }
  void commit(Type end = Type::kUnlock) {
    const File wal = node.open("wal", O_RDWR | O_CREAT);
    lock(Type::kWrite, 120);
    EXPECT_EQ(node.write(wal, 0, "frame"), 0);
    const std::string page = node.read({index.ino, index.handle}, 0, kBlockBytes);
    node.kernel().took_pages(index.ino, 0, page, false);
    EXPECT_TRUE(node.kernel().store(index.ino, 0, std::string(kBlockBytes, 'i')));
    lock(end, 120);
  }

  Mount& node;
  const File index;
};

TEST(SharedMemory, StoresBeforeAnUnlockSurviveTheNode) {
  for (const bool in_place : {false, true})
    for (const auto end : {WalUser::Type::kUnlock, WalUser::Type::kRead})
      scenario({.in_place = in_place, .operation_limit = 60s}, [end](Cluster& cluster) {
        WalUser a(cluster.mount("a"));
        const WalUser b(cluster.mount("b"));
        a.commit(end);
        a.node.crash();
        EXPECT_EQ(b.node.read(b.index, 0, 2), "ii");
        EXPECT_EQ(b.node.get("wal"), "frame");
      });
}

TEST(SharedMemory, AnUnlockSyncsNothingWhileOneNodeUsesTheFile) {
  scenario({}, [](Cluster& cluster) {
    cluster.mount("b");
    WalUser a(cluster.mount("a"));
    a.commit();
    EXPECT_EQ(a.node.fs().stats().dirty_bytes, kBlockBytes);  // of the WAL
    a.node.kernel().clean_pages(a.index.ino, 0, 0);
  });
}

}  // namespace
}  // namespace etcfs::sim
