// Each class of this folder on its own, without Space's watch and background fiber.

#include <gtest/gtest.h>

#include "block/space/arena_releaser.h"
#include "block/space/evacuation.h"
#include "block/space/space_requester.h"
#include "block/space/watch_throttle.h"
#include "tests/fixtures/space_test_bed.h"

namespace etcfs::block::test {
namespace {

constexpr std::uint64_t kArena = kArenaChunkBlocks;
constexpr ArenaNo kOne{1}, kTwo{2};
using Ranges = std::vector<DeviceRange>;

// --- BlockAllocator

struct BlockAllocatorTest : ::testing::Test {
  BlockAllocatorTest() { add(kOne); }
  void add(ArenaNo n) { allocator.add(n, ArenaMap(geometry.visible_span(n)), {}); }
  DeviceRange take(std::uint64_t blocks) {
    EXPECT_TRUE(allocator.try_reserve(blocks));
    return allocator.allocate(blocks, 0).at(0);
  }

  Geometry geometry{super_of(kArena, 3 * kArena + 100)};
  BlockAllocator allocator{geometry};
};

TEST_F(BlockAllocatorTest, FreedBlocksAreUnavailableUntilReclaimed) {
  const DeviceRange all = take(kArena);
  allocator.publish(all);
  ASSERT_TRUE(allocator.unpublish(all));
  EXPECT_FALSE(allocator.unpublish(all));
  EXPECT_FALSE(allocator.try_reserve(1));
  EXPECT_FALSE(allocator.is_discardable(all));
  allocator.reclaim(all);
  EXPECT_TRUE(allocator.is_discardable(all));
  EXPECT_EQ(take(kArena), all);
}

TEST_F(BlockAllocatorTest, DiscardSparesTheIdentityBlock) {
  add(ArenaNo{0});
  EXPECT_FALSE(allocator.is_discardable({0, kArena}));
  EXPECT_TRUE(allocator.is_discardable({1, kArena - 1}));
}

TEST_F(BlockAllocatorTest, BlocksAreUnavailableDuringTheirDiscard) {
  const DeviceRange most{kArena, kArena - 8};
  allocator.begin_discard(most);
  EXPECT_TRUE(allocator.find(kOne)->busy());
  EXPECT_FALSE(allocator.try_reserve(9));
  EXPECT_EQ(take(8), (DeviceRange{most.end(), 8}));
  allocator.end_discard(most);
  EXPECT_EQ(take(most.blocks), most);
}

TEST_F(BlockAllocatorTest, ClosingArenaTakesOnlyBufferedOverwrites) {
  using enum BlockAllocator::Data;
  const DeviceRange range = take(1);
  EXPECT_TRUE(allocator.may_overwrite(range, kNew));
  EXPECT_FALSE(allocator.may_overwrite({range.block, kArena + 1}, kNew));
  allocator.close(kOne);
  EXPECT_FALSE(allocator.may_overwrite(range, kNew));
  EXPECT_TRUE(allocator.may_overwrite(range, kBuffered));
  allocator.start_draining(kOne, 1);
  EXPECT_FALSE(allocator.may_overwrite(range, kBuffered));
}

TEST_F(BlockAllocatorTest, UnallocateReopensTheArenaForItsReservation) {
  const Ranges ranges{take(10)};
  allocator.close(kOne);
  allocator.unallocate(ranges);
  EXPECT_EQ(allocator.reserved_blocks(), 10u);
  EXPECT_EQ(allocator.free_blocks(), kArena);
}

TEST_F(BlockAllocatorTest, QuarantineLeavesReservationsUnbacked) {
  ASSERT_TRUE(allocator.try_reserve(10));
  allocator.mark_damaged(kOne);
  allocator.reopen_all();
  EXPECT_EQ(allocator.shortfall(0), 10u);
  EXPECT_FALSE(allocator.is_discardable({kArena, 1}));
  add(kTwo);
  EXPECT_EQ(allocator.allocate(10, kArena), (Ranges{{2 * kArena, 10}}));
}

TEST_F(BlockAllocatorTest, EvacuatingArenaIsTheLastResort) {
  add(kTwo);
  allocator.start_evacuating(kOne);
  EXPECT_EQ(take(kArena), geometry.span(kTwo));
  EXPECT_EQ(take(kArena), geometry.span(kOne));
}

TEST_F(BlockAllocatorTest, LastArenaGrowsAsFarAsTheDeviceIsVisible) {
  add(ArenaNo{3});
  geometry.set_device_blocks(3 * kArena + 300);
  ASSERT_TRUE(geometry.grow(5 * kArena));
  allocator.follow_growth();
  EXPECT_EQ(allocator.free_blocks(), kArena + 300);
  EXPECT_EQ(geometry.visible_span(ArenaNo{4}).blocks, 0u);
}

// --- Classes that use etcd

struct Components {
  Components(World& world, const NodeName& name)
      : group(world.runtime, name),
        kv(world.server, group),
        guard(kKeys, name, world.raise_epoch(name)),
        geometry(world.super) {
    stream.start(StepNo{0});
  }
  ~Components() { group.kill(); }
  void commit(meta::Step step) {
    EXPECT_TRUE(stream.wait_committed(stream.append(std::move(step))));
  }
  // Takes arena 1 without a claim, and publishes ten blocks in it.
  Ranges publish() {
    allocator.add(kOne, ArenaMap(geometry.span(kOne)), rt::now());
    EXPECT_TRUE(allocator.try_reserve(10));
    Ranges ranges = allocator.allocate(10, 0);
    meta::Step step;
    maps.publish(step, ranges);
    commit(std::move(step));
    return ranges;
  }
  void put_request(std::uint64_t amount) {
    meta::Step step;
    step.put(kKeys.space_want(guard.node()), meta::encode(meta::SpaceWant{guard.epoch(), amount}));
    commit(std::move(step));
  }

  rt::Group group;
  sim::SimKv kv;
  meta::Guard guard;
  meta::CommitStream stream{kv, kKeys, guard, {}};
  SpaceSession session{kv, kKeys, guard, stream};
  Wakeup wakeup;
  Geometry geometry;
  LocalWriter writer;
  BlockAllocator allocator{geometry};
  ArenaDirectory directory{session, geometry, allocator};
  FreeMapStore maps{session, wakeup, geometry, allocator, directory};
  DeferredFree frees{session, wakeup, geometry, allocator, maps};
  FreedInbox inbox{session, geometry, allocator, maps, frees};
  RequestQueue queue{session, wakeup};
  ArenaOwnership ownership{session, wakeup, geometry, allocator, directory, maps, inbox, queue};
};

void on_two_nodes(const std::function<void(Components&, Components&)>& body) {
  World world(1);
  world.run([&] {
    Components a(world, "a"), b(world, "b");
    body(a, b);
  });
}

// --- ArenaDirectory

TEST(ArenaDirectory, ArenasOfADeadNodeAreFreeButNotAvailable) {
  on_two_nodes([](Components& a, Components& b) {
    a.publish();
    const SpaceTotals before = *b.directory.totals();
    EXPECT_EQ(before.free_blocks, before.total_blocks - 10);
    EXPECT_TRUE(*b.directory.cluster_has_free(before.free_blocks));
    b.session.set_liveness([](const NodeName&, Epoch) { return false; });
    EXPECT_EQ(b.directory.totals()->free_blocks, before.free_blocks);
    EXPECT_EQ(b.directory.totals()->available_blocks, before.available_blocks - (kArena - 10));
    EXPECT_FALSE(*b.directory.cluster_has_free(before.free_blocks));
  });
}

// --- FreeMapStore

TEST(FreeMapStore, FreeOfAnUnusedBlockQuarantinesTheArena) {
  on_two_nodes([](Components& a, Components& b) {
    const DeviceRange used = a.publish().at(0);
    meta::Step step;
    EXPECT_TRUE(
        a.maps.unpublish(step, std::vector{DeviceRange{used.block, used.blocks + 1}}).empty());
    EXPECT_TRUE(a.allocator.is_damaged(used));
    EXPECT_TRUE(a.directory.damaged().empty());
    a.commit(std::move(step));
    EXPECT_TRUE(a.directory.damaged().contains(kOne));
    ASSERT_TRUE(b.directory.refresh());
    const auto map = b.session.read(prefix_range(kKeys.arena_map(kOne)));
    EXPECT_EQ(b.maps.decode(kOne, map->kvs)->published_blocks(), 10u);
    EXPECT_EQ(b.directory.record(kOne).summary.used_blocks, 11u);
  });
}

// --- DeferredFree

TEST(DeferredFree, WaitsForTheCommitAndForOlderRequestsOnly) {
  on_two_nodes([](Components& a, Components&) {
    meta::Step step;
    EXPECT_TRUE(a.frees.free(step, a.publish()).empty());
    const std::uint64_t first = a.frees.begin_io(), second = a.frees.begin_io();
    a.commit(std::move(step));
    a.frees.begin_io();
    a.frees.end_io(second);
    EXPECT_EQ(a.allocator.pending_blocks(), 10u);
    a.frees.end_io(first);
    EXPECT_EQ(a.allocator.free_blocks(), kArena);
  });
}

TEST(DeferredFree, ParsesOnlyHeldKeys) {
  const std::string key = kKeys.freed(kOne, "a.b.000000000000001f.0000000000000001");
  const auto holder = holder_of(kKeys, key + ".r");
  ASSERT_TRUE(holder);
  EXPECT_EQ(holder->node, "a.b");
  EXPECT_EQ(holder->epoch.v, 31u);
  EXPECT_FALSE(holder_of(kKeys, key));
  EXPECT_FALSE(holder_of(kKeys, kKeys.freed(kOne, "a.r")));
  EXPECT_FALSE(holder_of(kKeys, kKeys.freed(kOne, "a.00000000000000x1.0000000000000001.r")));
}

// --- FreedInbox

TEST(FreedInbox, MergesAHeldKeyOnceAndOnlyAfterItsRename) {
  on_two_nodes([](Components& a, Components& b) {
    const std::uint64_t read = b.frees.begin_io();
    meta::Step step;
    b.frees.free(step, a.publish());
    b.commit(std::move(step));
    a.inbox.open(kOne);
    ASSERT_TRUE(a.inbox.reload_all());
    a.inbox.merge_all();
    EXPECT_TRUE(a.inbox.has_keys(kOne));
    b.frees.end_io(read);
    b.frees.rename_held_keys();
    ASSERT_TRUE(b.stream.sync());
    ASSERT_TRUE(a.inbox.reload_all());
    a.inbox.merge_all();
    ASSERT_TRUE(a.inbox.reload_all());
    EXPECT_FALSE(a.inbox.has_keys(kOne));
    EXPECT_EQ(a.allocator.free_blocks(), kArena);
  });
}

// --- RequestQueue

TEST(RequestQueue, OldestLiveRequestIsTheHead) {
  on_two_nodes([](Components& a, Components& b) {
    b.put_request(1);
    a.put_request(2);
    b.put_request(3);
    ASSERT_TRUE(a.queue.load());
    EXPECT_EQ(a.queue.head()->amount, 3u);
    EXPECT_FALSE(a.queue.may_claim());
    a.session.set_liveness([](const NodeName&, Epoch) { return false; });
    EXPECT_TRUE(a.queue.may_claim());
  });
}

// --- ArenaOwnership

TEST(ArenaOwnership, ClaimOnAStaleSummaryFails) {
  on_two_nodes([](Components& a, Components& b) {
    const auto a_locked = a.ownership.lock(), b_locked = b.ownership.lock();
    EXPECT_TRUE(*a.ownership.claim(kOne));
    EXPECT_FALSE(*b.ownership.claim(kOne));
    EXPECT_FALSE(b.ownership.claimable(kOne));
    a.ownership.release(kOne);
    EXPECT_FALSE(a.ownership.claimable(kOne));  // until the commit
    ASSERT_TRUE(a.stream.sync() && b.directory.refresh());
    EXPECT_TRUE(*b.ownership.claim(kOne));
  });
}

// --- SpaceRequester

TEST(SpaceRequester, ClaimsOnlyAsManyArenasAsItNeeds) {
  on_two_nodes([](Components& a, Components&) {
    SpaceRequester requester(a.session, a.wakeup, a.geometry, a.allocator, a.directory, a.inbox,
                             a.queue, a.ownership, a.writer);
    EXPECT_TRUE(requester.reserve(kArena + 1, SpaceRequester::From::kUnownedArenas));
    EXPECT_EQ(a.allocator.arenas().size(), 2u);
    EXPECT_EQ(requester.reserve(7 * kArena, SpaceRequester::From::kAnyNode).error(),
              Reason::kNoSpace);
    EXPECT_EQ(a.allocator.reserved_blocks(), kArena + 1);
    EXPECT_EQ(requester.awaited_blocks(), 0u);
  });
}

// --- ArenaReleaser

TEST(ArenaReleaser, WaitsForBufferedOverwritesAndThenForTheDevice) {
  on_two_nodes([](Components& a, Components& b) {
    Discarder discarder(a.session, a.geometry, a.allocator);
    ArenaReleaser releaser(a.session, a.wakeup, a.geometry, a.allocator, a.directory, a.frees,
                           a.inbox, a.queue, a.ownership, a.writer, discarder);
    a.publish();
    rt::sleep_for(1s);
    b.put_request(1);
    ASSERT_TRUE(a.queue.load());
    a.writer.attach({.overwriting = [](DeviceRange) { return true; }});
    releaser.serve_request();
    ASSERT_TRUE(a.allocator.find(kOne));
    a.writer.attach({});
    const std::uint64_t write = a.frees.begin_io();
    releaser.serve_request();
    ASSERT_TRUE(a.allocator.find(kOne));
    a.frees.end_io(write);
    releaser.serve_request();
    EXPECT_FALSE(a.allocator.find(kOne));
    ASSERT_TRUE(b.queue.load());
    EXPECT_TRUE(b.queue.replies().contains("a"));
  });
}

// --- WatchThrottle

TEST(WatchThrottle, PausesOnlyWhileFreesAreFrequentAndNoNodeIsShortOfSpace) {
  WatchThrottle throttle;
  Time now = Time{} + 1s;
  const auto free_every = [&](Nanos interval) {
    for (int i = 0; i < 8; ++i) throttle.note_batch(now += interval);
    return throttle.is_busy(now);
  };
  EXPECT_FALSE(free_every(50ms));
  now += 1s;
  EXPECT_TRUE(free_every(1ms));
  EXPECT_FALSE(throttle.is_busy(now + WatchThrottle::kPause));
  throttle.note_shortage(now += 1s);
  EXPECT_FALSE(free_every(1ms));
  now += 10s;
  EXPECT_TRUE(free_every(1ms));
}

// --- Evacuation

TEST(Evacuation, MovesTheEmptiestArenasIntoTheFullest) {
  const std::vector<ArenaUsage> arenas{{ArenaNo{0}, 50, 50}, {kOne, 10, 90}, {kTwo, 80, 20}};
  const EvacuationPlan plan = plan_evacuation(arenas, 60);
  EXPECT_EQ(plan.sources, std::vector{kOne});
  EXPECT_EQ(plan.targets, std::vector{kTwo});
  EXPECT_TRUE(plan_evacuation(arenas, 9).sources.empty());
}

}  // namespace

}  // namespace etcfs::block::test
