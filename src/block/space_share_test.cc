// What is left of a full device goes to the node that needs it.
#include <gtest/gtest.h>

#include <cstdio>
#include <memory>
#include <set>

#include "tests/fixtures/space_test_bed.h"

namespace etcfs::block {
namespace {

using namespace test;  // NOLINT

std::size_t share_keys(World& w) {
  return w.server.range({kKeys.all("give"), meta::prefix_end(kKeys.all("give"))}, {})->kvs.size();
}

TEST(SpaceShare, ANodeGetsWhatAnotherDoesNotNeed) {
  World w(31);
  w.run([&] {
    Node a(w, "a"), b(w, "b");
    a.start();
    b.start();
    const std::uint64_t all = w.super.device_blocks - 1;
    ASSERT_TRUE(a.space.reserve(all));  // every arena is a's
    a.space.unreserve(all);
    const Time begun = rt::now();
    ASSERT_TRUE(b.space.reserve(all));
    EXPECT_LT(rt::now() - begun, 1s);
    EXPECT_EQ(a.space.owned_arenas(), 0u);
    EXPECT_EQ(a.space.reserve(1).error(), Reason::kNoSpace);
    rt::sleep_for(1s);
    EXPECT_EQ(share_keys(w), 0u);
    w.check();
  });
}

TEST(SpaceShare, ANodeLeavesWhileItRequestsAnArena) {
  for (Nanos delay = 0ms; delay < 30ms; delay += 250us) {
    World w(33);
    w.run([&] {
      Node a(w, "a"), b(w, "b");
      a.start();
      b.start();
      const auto file = a.take(10);
      a.create(1, file);
      ASSERT_TRUE(a.stream.sync());
      b.space.want_arenas(file, {});
      rt::sleep_for(delay);
      b.space.give_back();
      b.stream.stop();
      const StepNo last = b.stream.last_appended();
      rt::sleep_for(2s);
      EXPECT_EQ(b.stream.last_appended(), last);
      EXPECT_EQ(b.space.owned_arenas(), 0u);
      EXPECT_TRUE(w.server.range({kKeys.space_want("b"), {}}, {})->kvs.empty());
      w.check();
    });
  }
}

// Who owns an arena and needs nothing gives up the last free blocks of one that is used otherwise.
TEST(SpaceShare, TheLastBlocksOfAUsedArenaCanBeHad) {
  World w(32, super_of(kArenaChunkBlocks, 2 * kArenaChunkBlocks));
  w.run([&] {
    Node a(w, "a"), b(w, "b");
    a.start();
    b.start();
    const auto most = a.take(2 * kArenaChunkBlocks - 1 - 10);
    a.create(1, most);
    ASSERT_TRUE(a.stream.sync());
    EXPECT_EQ(b.space.reserve(11).error(), Reason::kNoSpace);
    const auto last = b.take(10);
    b.create(2, last);
    EXPECT_EQ(a.space.reserve(1).error(), Reason::kNoSpace);
    ASSERT_TRUE(b.stream.sync());
    EXPECT_EQ(a.space.totals()->free_blocks, 0u);
    w.check();
    // What a node has freed in another's arenas is its own to use, at once.
    const Time begun = rt::now();
    a.remove(1, most);
    EXPECT_TRUE(a.space.reserve(blocks_in(most)));
    EXPECT_LT(rt::now() - begun, 1s);
    a.space.unreserve(blocks_in(most));
    b.remove(2, last);
    ASSERT_TRUE(b.space.reserve(2 * kArenaChunkBlocks - 1));
    w.check();
  });
}

TEST(SpaceShare, AQuarantinedArenaIsNotWaitedForAndNotTouched) {
  World w(33, super_of(kArenaChunkBlocks, 2 * kArenaChunkBlocks));
  w.run([&] {
    {
      Node a(w, "a");
      a.start();
      ASSERT_TRUE(a.space.reserve(1));
    }
    Node b(w, "b");
    b.start();
    std::uint64_t dead = 0;  // whose blocks are a's
    for (std::uint32_t n = 0; n < 2; ++n)
      if (w.arena(n).owner == "a") dead += arena_capacity(w.super, ArenaNo{n});
    ASSERT_GT(dead, 0u);
    w.raise_epoch("a");
    const Time begun = rt::now();
    EXPECT_EQ(b.space.reserve(w.super.device_blocks - dead).error(), Reason::kNoSpace);
    EXPECT_LT(rt::now() - begun, 1s);
    EXPECT_EQ(b.space.totals()->free_blocks, w.super.device_blocks - 1);  // df counts them
  });
}

// An asker that dies does not keep the others from their turns.
TEST(SpaceShare, TheWantOfADeadNodeCountsForNothing) {
  World w(34);
  w.run([&] {
    meta::Txn txn;
    w.raise_epoch("dead");
    txn.success.emplace_back(
        meta::PutOp{kKeys.space_want("dead"), encode(meta::SpaceWant{Epoch{1}, 1}), 0});
    ASSERT_TRUE(w.server.txn(txn).done());
    Node a(w, "a"), b(w, "b");
    a.start();
    b.start();
    EXPECT_FALSE(a.space.owned_arenas() > 1);
    w.raise_epoch("dead");
    const std::uint64_t all = w.super.device_blocks - 1;
    ASSERT_TRUE(a.space.reserve(all));
    a.space.unreserve(all);
    ASSERT_TRUE(b.space.reserve(all));
  });
}

// Bytes that are in memory and were to be written in place keep their arena until they are written.
TEST(SpaceShare, AnArenaStaysWhileItIsToBeWrittenInPlace) {
  World w(35, super_of(kArenaChunkBlocks, kArenaChunkBlocks));
  w.run([&] {
    Node a(w, "a"), b(w, "b");
    a.start();
    const auto got = a.take(10);
    a.create(1, got);
    ASSERT_TRUE(a.stream.sync());
    bool dirty = true;
    unsigned hurried = 0;
    a.space.set_writer([&] { ++hurried; }, [&](DeviceRange r) { return dirty && r.block == 0; });
    b.start();
    rt::Group other(w.runtime, "other");
    Time had{};
    other.spawn([&] {
      EXPECT_TRUE(b.space.reserve(100));
      had = rt::now();
    });
    rt::sleep_for(500ms);
    EXPECT_EQ(had, Time{});
    EXPECT_GT(hurried, 0u);
    EXPECT_FALSE(a.space.owns(got[0]));      // no new bytes are taken for there
    EXPECT_TRUE(a.space.may_write(got[0]));  // those that were may go out
    dirty = false;
    const Time written = rt::now();
    other.wait();
    EXPECT_LT(had - written, 200ms);
    EXPECT_FALSE(a.space.may_write(got[0]));
  });
}

// Three nodes fill the device block by block, over an etcd that loses requests and replies: not one
// block is left, none is given out twice, and when all is deleted every block is free.
TEST(SpaceShare, ThreeNodesUseTheDeviceToTheLastBlock) {
  const std::uint64_t base = rt::Runtime().random();
  for (std::uint64_t i = 0; i < 3; ++i) {
    std::printf("seed %lu\n", base + i);
    World w(base + i, super_of(kArenaChunkBlocks, 3 * kArenaChunkBlocks + 123));
    w.run([&] {
      sim::SimKvOptions faults;
      if (i > 0) faults.lose_request = faults.lose_reply = faults.late = 20;
      std::vector<std::unique_ptr<Node>> nodes;
      for (const char* name : {"a", "b", "c"})
        nodes.push_back(std::make_unique<Node>(w, name, faults));
      for (auto& node : nodes) node->start();
      std::map<std::uint64_t, std::vector<DeviceRange>> files;
      std::set<std::uint64_t> seen;
      std::uint64_t id = 0;
      const Time begun = rt::now();
      rt::Group writers(w.runtime, "writers");
      for (auto& node : nodes)
        writers.spawn([&, n = node.get()] {
          for (std::uint64_t blocks = 64; blocks > 0;) {
            const auto reserved = n->space.reserve(blocks);
            if (!reserved) {
              ASSERT_EQ(reserved.error(), Reason::kNoSpace);
              blocks /= 2;
              continue;
            }
            const auto got = n->space.allocate(blocks, 0);
            for (DeviceRange r : got)
              for (std::uint64_t b = r.block; b < r.end(); ++b)
                ASSERT_TRUE(seen.insert(b).second) << b;
            rt::sleep_for(1ms);
            const std::uint64_t mine = ++id;
            files[mine] = got;
            n->create(mine, got);
          }
        });
      writers.wait();
      std::printf("full after %.3f s\n", std::chrono::duration<double>(rt::now() - begun).count());
      EXPECT_LT(rt::now() - begun, i == 0 ? 6s : 60s);  // nobody waits in vain for an answer
      EXPECT_EQ(seen.size(), w.super.device_blocks - 1);
      for (auto& node : nodes) ASSERT_TRUE(node->stream.sync());
      w.check();
      for (auto& [file, ranges] : files) nodes[file % 3]->remove(file, ranges);
      for (auto& node : nodes) ASSERT_TRUE(node->stream.sync());
      nodes[0]->kv.set_options({});  // after a lost read, totals() answers from its cache
      rt::sleep_for(10s);
      EXPECT_EQ(w.freed_keys(), 0u);
      EXPECT_EQ(nodes[0]->space.totals()->free_blocks, w.super.device_blocks - 1);
      EXPECT_TRUE(nodes[1]->space.reserve(w.super.device_blocks - 1));
      w.check();
    });
    if (::testing::Test::HasFailure()) return;
  }
}

}  // namespace
}  // namespace etcfs::block
