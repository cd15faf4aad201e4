// Attribute leases save round trips, and no change returns while one shows the state before it.
#include <sys/stat.h>

#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

std::uint64_t lease_hits() { return metrics::value(metrics::Counter::kLeasedAnswers); }

// The serving node gives leases as long as its commits have taken. Then etcd becomes fast, so that
// a change would fit into a lease.
void with_long_leases(const std::function<void(Served&, Mount& third)>& script) {
  ClusterOptions options = forwarding_options(1);
  options.configure = [forced = options.configure](daemon::NodeConfig& config) {
    forced(config);
    config.locks.sharing.attribute_lease = 5ms;
  };
  scenario(options, [&](Cluster& cluster) {
    Served s(cluster);
    Mount& third = cluster.mount("c");
    third.chdir("d");
    s.server->kv().set_options({.latency_min = 4ms, .latency_max = 4ms});
    for (int i = 0; i < 40; ++i, rt::sleep_for(20ms))
      for (Mount* mount : {s.sender, &third}) {
        ASSERT_EQ(mount->create("warm", O_WRONLY), 0);
        ASSERT_EQ(mount->unlink("warm"), 0);
      }
    rt::sleep_for(100ms);
    for (Mount* mount : {s.server, s.sender, &third})
      mount->kv().set_options({.latency_min = 20us, .latency_max = 20us});
    cluster.network().latency = 20us;
    script(s, third);
  });
}

fs::Attr attributes_on(Mount& mount, Ino ino) {
  fs::Attr attributes;
  const auto getattr = [&]() -> Result<void> {
    ETCFS_TRY(const fs::AttrReply reply, mount.fs().getattr(ino));
    attributes = reply.attr;
    return {};
  };
  EXPECT_EQ(mount.call("getattr", getattr), 0);
  return attributes;
}

fs::Attr entry_on(Mount& mount, Ino directory, std::string_view name) {
  fs::Attr attributes;
  const auto lookup = [&]() -> Result<void> {
    ETCFS_TRY(const fs::Entry entry, mount.fs().lookup({}, directory, name));
    attributes = entry.attr;
    return {};
  };
  EXPECT_EQ(mount.call("lookup", lookup), 0);
  return attributes;
}

// Leaves the sender with a fresh lease.
fs::Attr lease(Served& s, Ino ino) {
  (void)attributes_on(*s.sender, ino);
  const std::uint64_t hits = lease_hits(), trips = forwarded();
  const fs::Attr attributes = attributes_on(*s.sender, ino);
  EXPECT_EQ(lease_hits(), hits + 1);
  EXPECT_EQ(forwarded(), trips);
  return attributes;
}

int set_mode(Mount& mount, Ino ino, std::uint32_t mode) {
  return request(mount, "chmod", [&](const fs::Caller& caller) -> Result<void> {
    ETCFS_CHECK(mount.fs().setattr(caller, ino, {.mode = mode}));
    return {};
  });
}

TEST(AttributeLeases, AChangeOnTheServingNodeWaits) {
  for (const char* name : {"old", ""})
    with_long_leases([name](Served& s, Mount&) {
      const Ino ino = s.server->stat(name).ino;
      (void)lease(s, ino);
      ASSERT_EQ(set_mode(*s.server, ino, 0700), 0);
      EXPECT_EQ(attributes_on(*s.sender, ino).mode & 07777, 0700U);
    });
}

TEST(AttributeLeases, AForwardedChangeWaits) {
  with_long_leases([](Served& s, Mount& third) {
    const fs::Attr before = lease(s, s.directory);
    ASSERT_EQ(third.mknod("new", S_IFREG | 0644), 0);
    EXPECT_FALSE(attributes_on(*s.sender, s.directory).mtime == before.mtime);
  });
}

TEST(AttributeLeases, ALoanWaitsUnlessItGoesToTheHolder) {
  for (const bool own : {false, true})
    with_long_leases([own](Served& s, Mount& third) {
      const Ino file = s.server->stat("old").ino;
      (void)lease(s, file);
      const Time begin = rt::now();
      ASSERT_EQ(set_mode(own ? *s.sender : third, file, 0700), 0);
      EXPECT_EQ(rt::now() - begin < 2ms, own);
      EXPECT_EQ(attributes_on(*s.sender, file).mode & 07777, 0700U);
    });
}

TEST(AttributeLeases, ALoanEndsTheBorrowersOwn) {
  with_long_leases([](Served& s, Mount&) {
    const Ino file = entry_on(*s.sender, s.directory, "old").ino;
    const std::uint64_t hits = lease_hits();
    (void)entry_on(*s.sender, s.directory, "old");
    ASSERT_EQ(lease_hits(), hits + 1);
    ASSERT_EQ(set_mode(*s.sender, file, 0700), 0);
    EXPECT_EQ(entry_on(*s.sender, s.directory, "old").mode & 07777, 0700U);
  });
}

// An extended attribute needs the lock. The sender does not hear that the service has ended.
TEST(AttributeLeases, AReleaseWaits) {
  with_long_leases([](Served& s, Mount& third) {
    s.cluster.network().on_frame = [&](const auto& from, const auto& to, const peer::Frame& frame) {
      const bool notice = from == s.server->host().name() && to == s.sender->host().name() &&
                          frame.type != peer::FrameType::kReply;
      return notice ? SimFrameFault::kLose : SimFrameFault::kNone;
    };
    const auto mark = [&](const fs::Caller& caller) {
      return third.fs().setxattr(caller, s.directory, "user.mark", "1", {});
    };
    bool done = false;
    WallTime changed;
    third.spawn([&] {
      EXPECT_EQ(request(third, "setxattr", mark), 0);
      changed = attributes_on(third, s.directory).ctime;
      done = true;
    });
    for (; !done; rt::sleep_for(20us)) (void)attributes_on(*s.sender, s.directory);
    EXPECT_TRUE(attributes_on(*s.sender, s.directory).ctime == changed);
    s.cluster.network().on_frame = {};
  });
}

TEST(AttributeLeases, NoneShowsAnUncommittedChange) {
  with_long_leases([](Served& s, Mount&) {
    s.server->kv().set_options({.latency_min = 20ms, .latency_max = 20ms});
    ASSERT_EQ(set_mode(*s.server, s.directory, 0700), 0);
    const meta::CommitStream& stream = s.server->node().stream();
    const StepNo change = stream.last_appended();
    (void)entry_on(*s.sender, s.directory, "old");  // its reply could carry the directory's lease
    ASSERT_LT(stream.last_committed(), change);
    EXPECT_EQ(attributes_on(*s.sender, s.directory).mode & 07777, 0700U);
    EXPECT_GE(stream.last_committed(), change);
  });
}

}  // namespace
}  // namespace etcfs::sim
