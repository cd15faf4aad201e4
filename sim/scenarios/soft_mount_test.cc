// On a soft mount, an operation that waits too long for etcd fails.
#include "cluster/margin.h"
#include "daemon/node.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

constexpr fs::LockRequest written_range(std::uint64_t start, std::uint64_t end,
                                        std::uint64_t owner) {
  return {.type = fs::LockRequest::Type::kWrite, .start = start, .end = end, .owner = owner};
}

// The node grants the request from its memory while it is suspended, and resumes without a fence.
int lock_while_suspended(Mount& node, const File& file, const fs::LockRequest& request) {
  node.kv().set_partitioned(true);
  const cluster::Membership& membership = node.node().membership();
  rt::sleep_until(membership.deadline() - cluster::suspension_margin(membership.ttl()) + 1ms);
  node.spawn([&node] {
    rt::sleep_for(50ms);
    node.kv().set_partitioned(false);
  });
  const int result = node.lock(file, request);
  rt::sleep_for(5s);
  EXPECT_FALSE(node.node().fenced());
  return result;
}

void with_soft_mount(const std::function<void(Mount&, const File&)>& script) {
  scenario({.configure = [](daemon::NodeConfig& node) { node.fs.soft = node.locks.soft = 10ms; }},
           [&](Cluster& cluster) {
             Mount& node = cluster.mount("a");
             const File file = node.open("f", O_RDWR | O_CREAT);
             ASSERT_EQ(node.lock(file, written_range(0, 9, 1)), 0);
             script(node, file);
           });
}

TEST(SoftMount, ALockRequestThatTimesOutHoldsNothing) {
  with_soft_mount([](Mount& node, const File& file) {
    EXPECT_EQ(lock_while_suspended(node, file, written_range(10, 19, 1)), ETIMEDOUT);
    EXPECT_EQ(node.lock(file, written_range(0, 9, 2)), EAGAIN);
    EXPECT_EQ(node.lock(file, written_range(10, 19, 2)), 0);
  });
}

TEST(SoftMount, ALockRequestThatChangesAHeldRangeWaits) {
  with_soft_mount([](Mount& node, const File& file) {
    EXPECT_EQ(lock_while_suspended(node, file, written_range(0, 19, 1)), 0);
    EXPECT_EQ(node.lock(file, written_range(0, 9, 2)), EAGAIN);
    EXPECT_EQ(node.lock(file, written_range(10, 19, 2)), EAGAIN);
  });
}

}  // namespace
}  // namespace etcfs::sim
