// The kernel sends RELEASE after close() has returned, and may give the next open file the lock
// owner id of the closed one.
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

constexpr std::uint64_t kReusedOwner = 7, kProcessOwner = 1;

constexpr fs::LockRequest reused_flock() {
  return {.kind = fs::LockRequest::Kind::kFlock,
          .type = fs::LockRequest::Type::kWrite,
          .owner = kReusedOwner};
}

constexpr fs::LockRequest reused_range(std::uint64_t start, std::uint64_t end) {
  return {.type = fs::LockRequest::Type::kWrite, .start = start, .end = end, .owner = kReusedOwner};
}

void send_flush(Mount& node, const File& file) {
  EXPECT_EQ(
      node.call("flush", [&] { return node.fs().flush(file.ino, file.handle, kProcessOwner); }), 0);
}

void send_release(Mount& node, const File& file, std::uint64_t flock_owner) {
  EXPECT_EQ(
      node.call("release", [&] { return node.fs().release(file.ino, file.handle, flock_owner); }),
      0);
}

// Node a has locked f and closed it, and has opened it again before the RELEASE.
struct Reopened {
  Reopened(Cluster& cluster, const fs::LockRequest& old_lock)
      : a(cluster.mount("a")), b(cluster.mount("b")) {
    a.put("f", "");
    closed = a.open("f", O_RDWR);
    EXPECT_EQ(a.lock(closed, old_lock), 0);
    send_flush(a, closed);
    file = a.open("f", O_RDWR);
    other = b.open("f", O_RDWR);
  }
  Mount &a, &b;
  File closed, file, other;
};

TEST(ReusedOwner, ALateReleaseKeepsTheNewFlock) {
  scenario({}, [](Cluster& cluster) {
    Reopened s(cluster, reused_flock());
    ASSERT_EQ(s.a.lock(s.file, reused_flock()), 0);
    send_release(s.a, s.closed, kReusedOwner);
    EXPECT_EQ(s.b.lock(s.other, reused_flock()), EAGAIN);
    send_release(s.a, s.file, kReusedOwner);
    EXPECT_EQ(s.b.lock(s.other, reused_flock()), 0);
  });
}

TEST(ReusedOwner, ALateReleaseDropsOnlyTheOldRanges) {
  scenario({}, [](Cluster& cluster) {
    Reopened s(cluster, reused_range(0, 29));
    ASSERT_EQ(s.a.lock(s.file, reused_range(10, 19)), 0);
    send_release(s.a, s.closed, 0);
    EXPECT_EQ(s.b.lock(s.other, reused_range(0, 9)), 0);
    EXPECT_EQ(s.b.lock(s.other, reused_range(10, 10)), EAGAIN);
    EXPECT_EQ(s.b.lock(s.other, reused_range(19, 19)), EAGAIN);
    EXPECT_EQ(s.b.lock(s.other, reused_range(20, 29)), 0);
  });
}

TEST(ReusedOwner, ALateReleaseDropsALockOfTheOtherKind) {
  for (const bool was_flock : {false, true})
    scenario({}, [&](Cluster& cluster) {
      const fs::LockRequest old_lock = was_flock ? reused_flock() : reused_range(0, 9);
      const fs::LockRequest new_lock = was_flock ? reused_range(0, 9) : reused_flock();
      Reopened s(cluster, old_lock);
      ASSERT_EQ(s.a.lock(s.file, new_lock), 0);
      send_release(s.a, s.closed, was_flock ? kReusedOwner : 0);
      EXPECT_EQ(s.b.lock(s.other, old_lock), 0);
      EXPECT_EQ(s.b.lock(s.other, new_lock), EAGAIN);
    });
}

TEST(ReusedOwner, ALateReleaseDropsARangeThatTheNewDescriptorHasNotGot) {
  for (const bool wait : {false, true})
    scenario({}, [&](Cluster& cluster) {
      fs::LockRequest shared = reused_range(0, 0);
      shared.type = fs::LockRequest::Type::kRead;
      Reopened s(cluster, shared);
      ASSERT_EQ(s.b.lock(s.other, shared), 0);
      std::optional<int> result;
      s.a.spawn([&] { result = s.a.lock(s.file, reused_range(0, 0), wait); });
      rt::sleep_for(1s);
      send_release(s.a, s.closed, 0);
      EXPECT_EQ(s.b.lock(s.other, reused_range(0, 0)), 0);
      EXPECT_EQ(result, wait ? std::nullopt : std::optional(EAGAIN));
      send_release(s.b, s.other, 0);
      rt::sleep_for(1s);
      EXPECT_EQ(result, wait ? 0 : EAGAIN);
    });
}

// Each node locks one of two files in bursts, so that the lists move between memory, their keys and
// a master. One node's etcd is slow.
void lock_beside_releases(std::uint64_t seed) {
  SCOPED_TRACE(seed);
  scenario({.seed = seed}, [&](Cluster& cluster) {
    const std::vector<Mount*> nodes{&cluster.mount("a"), &cluster.mount("b"), &cluster.mount("c")};
    ASSERT_EQ(nodes[0]->mkdir("d"), 0);
    const std::vector<std::string> names{"d/s0", "d/s1"};
    for (const std::string& name : names) nodes[0]->put(name, "0");
    nodes[0]->kv().set_options({.request_delay = Nanos(random_below(200'000'000))});
    std::map<std::string, int> holders;
    int running = 0;
    const bool flock = seed % 2 != 0;
    const auto session = [&](Mount& node) {
      const std::string& name = names[random_below(names.size())];
      const File file = node.open(name, O_RDWR);
      ASSERT_EQ(node.lock(file, flock ? reused_flock() : reused_range(0, 9), /*wait=*/true), 0);
      EXPECT_EQ(++holders[name], 1);
      EXPECT_EQ(node.write(file, 0, node.read(file, 0, 1)), 0);
      rt::sleep_for(1ms);
      send_flush(node, file);
      --holders[name];
      ++running;
      node.spawn([&, file] {
        send_release(node, file, flock ? kReusedOwner : 0);
        --running;
      });
    };
    const Time begin = rt::now();
    for (Mount* node : nodes) {
      ++running;
      node->spawn([&, node] {
        for (Time start = begin; start < begin + 30s; start += 13s) {
          rt::sleep_until(start);
          for (; rt::now() < start + 700ms; rt::sleep_for(Nanos(random_below(5'000'000))))
            session(*node);
        }
        --running;
      });
    }
    while (running > 0) rt::sleep_for(100ms);
  });
}

TEST(ReusedOwner, ALockDoesNotOvertakeTheUnlockOfARelease) {
  for (std::uint64_t seed = 1; seed <= 100; ++seed) lock_beside_releases(seed);
}

}  // namespace
}  // namespace etcfs::sim
