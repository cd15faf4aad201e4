// Costs on a device with many arenas, and the layout of large requests in fragmented space.
#include <gtest/gtest.h>

#include "block/summary_scan.h"
#include "meta/schema/features.h"
#include "meta/schema/free_map.h"
#include "meta/schema/volume_keys.h"
#include "tests/fixtures/space_test_bed.h"

namespace etcfs::block::test {
namespace {

constexpr std::uint64_t kBlocks = kArenaChunkBlocks;  // of an arena

// Arenas 1 to `count`. Each is full or empty.
void store_arenas(World& w, std::uint32_t count, const meta::Arena& summary) {
  const std::string full = meta::encode_chunk(meta::full_chunk_bits(), meta::kFeatureMapRuns);
  for (ArenaNo n{1}; n.v <= count; ++n.v) {
    meta::Txn txn{.success = {meta::PutOp{kKeys.arena(n), meta::encode(summary)}}};
    if (summary.used_blocks > 0) txn.success.emplace_back(meta::PutOp{kKeys.amap(n, 0), full});
    ASSERT_TRUE(w.server.txn(txn).done());
  }
}

std::size_t arenas_with_an_owner(World& w) {
  std::size_t count = 0;
  for (std::uint32_t n = 0; n < w.super.arenas(); ++n) count += w.arena(n).owner.empty() ? 0 : 1;
  return count;
}

void with_arenas(std::uint64_t count, const std::function<void(World&)>& body) {
  World w(1, super_of(kBlocks, count * kBlocks));
  w.run([&] { body(w); });
}

TEST(ManyArenas, AReloadLoadsOnlyWhatItUses) {
  with_arenas(8300, [](World& w) {
    store_arenas(w, 8192, {"a", Epoch{1}, kBlocks});
    Node a(w, "a");
    a.space.continue_epoch(1);
    a.start();
    const DeviceRange overwritten{5000 * kBlocks, 1};
    a.space.want_arenas({&overwritten, 1}, {});
    EXPECT_TRUE(a.space.has_published(overwritten));
    EXPECT_LE(a.kv.requests_sent(), 25U);
    a.space.restored();
    rt::sleep_for(5s);
    EXPECT_LE(a.kv.requests_sent(), 50U);
    rt::sleep_for(100s);
    EXPECT_EQ(arenas_with_an_owner(w), a.space.owned_arenas());
    EXPECT_EQ(a.space.totals()->free_blocks, 108 * kBlocks - 1);
  });
}

TEST(ManyArenas, RestoredDataGetsItsSpaceBeforeAnotherNode) {
  with_arenas(21, [](World& w) {
    store_arenas(w, 20, {"a", Epoch{1}});
    Node a(w, "a"), b(w, "b");
    b.start();
    b.group.spawn([&] { EXPECT_TRUE(b.space.reserve(5 * kBlocks)); });
    rt::sleep_for(100ms);
    a.space.continue_epoch(1);
    a.start();
    EXPECT_TRUE(a.space.reserve_without_asking(15 * kBlocks, 0));
    a.space.restored();
    rt::sleep_for(1s);
    EXPECT_EQ(b.space.reserved_blocks(), 5 * kBlocks);
  });
}

TEST(ManyArenas, AMountAfterACrashAndAnUnmountWorkInBatches) {
  with_arenas(1100, [](World& w) {
    store_arenas(w, 1000, {"a", w.raise_epoch("a"), kBlocks});
    Node a(w, "a");
    a.start({Epoch{1}});
    a.space.give_back();
    ASSERT_TRUE(a.stream.sync());
    EXPECT_LE(a.kv.requests_sent(), 35U);
    EXPECT_EQ(arenas_with_an_owner(w), 0U);
  });
}

TEST(ManyArenas, AMountDuringASettleJobRecountsItsArenas) {
  with_arenas(21, [](World& w) {
    store_arenas(w, 20, {"a", w.raise_epoch("a"), 0, kBlocks});
    const meta::PutOp job{meta::VolumeKeys(kKeys).job(meta::JobKind::kSettle, meta::kFirstSnapshot),
                          meta::encode(meta::Job{"b", Epoch{1}})};
    ASSERT_TRUE(w.server.txn({.success = {job}}).done());
    Node a(w, "a");
    a.start({Epoch{1}});
    rt::sleep_for(2s);
    EXPECT_EQ(a.space.totals()->retained_blocks, 0U);
  });
}

TEST(ManyArenas, AnIdleFullArenaIsReleased) {
  with_arenas(64, [](World& w) {
    Node a(w, "a");
    a.start();
    const auto file = a.take(20 * kBlocks);
    a.create(1, file);
    rt::sleep_for(200s);
    EXPECT_GE(a.space.owned_arenas(), 24U);
    rt::sleep_for(200s);
    EXPECT_LE(a.space.owned_arenas(), 6U);
    a.space.want_arenas(file, {.waits = true});
    for (const DeviceRange range : file) EXPECT_TRUE(a.space.has_published(range));
  });
}

TEST(ManyArenas, TheFreeSpaceIsFollowedWithoutReads) {
  with_arenas(1100, [](World& w) {
    store_arenas(w, 1000, {.used_blocks = kBlocks});
    Node a(w, "a"), b(w, "b");
    a.start();
    b.start();
    std::uint64_t free = b.space.totals()->free_blocks;
    const auto write_and_compare = [&] {
      for (int n = 0; n < 50; ++n)
        ASSERT_TRUE(a.stream.wait_committed(a.create(free--, a.take(1))));
      rt::sleep_for(2s);
      EXPECT_EQ(b.space.totals()->free_blocks, free);
    };
    write_and_compare();
    const std::uint64_t before = w.server.bytes_read();
    write_and_compare();
    EXPECT_EQ(w.server.bytes_read(), before);
    EXPECT_TRUE(*b.space.cluster_has_free(free));
    EXPECT_FALSE(*b.space.cluster_has_free(free + 1));

    b.kv.set_partitioned(true);
    for (int n = 0; n < 3; ++n) ASSERT_TRUE(a.stream.wait_committed(a.create(free--, a.take(1))));
    ASSERT_TRUE(w.server.compact(w.server.revision()));
    b.kv.set_partitioned(false);
    write_and_compare();
    EXPECT_LT(w.server.bytes_read() - before, 1000U);
  });
}

TEST(ManyArenas, AMigrationReadsOnlyItsOwn) {
  with_arenas(1100, [](World& w) {
    store_arenas(w, 1000, {.used_blocks = kBlocks});
    Node a(w, "a"), b(w, "b");
    a.start();
    b.start();
    const auto file = a.take(10);
    a.create(1, file);
    rt::sleep_for(2s);
    const std::uint64_t before = w.server.bytes_read();
    b.space.want_arenas(file, {.waits = true, .waits_for_owner = true});
    EXPECT_TRUE(b.space.owns(file[0]));
    EXPECT_LT(w.server.bytes_read() - before, 1500U);
  });
}

// Node A has inherited 8,192 full arenas. The body gets node B.
void after_a_reload(const std::function<void(World&, Node&)>& body) {
  with_arenas(8300, [&](World& w) {
    store_arenas(w, 8192, {"a", Epoch{1}, kBlocks});
    Node a(w, "a"), b(w, "b");
    b.start();
    a.space.continue_epoch(1);
    a.start();
    a.space.restored();
    body(w, b);
  });
}

TEST(ManyArenas, AMigrationAfterAReloadMovesOnlyItsOwn) {
  after_a_reload([](World& w, Node& b) {
    const DeviceRange overwritten{5000 * kBlocks, 1};
    b.space.want_arenas({&overwritten, 1}, {.waits = true, .waits_for_owner = true});
    EXPECT_TRUE(b.space.owns(overwritten));
    EXPECT_GT(arenas_with_an_owner(w), 8000U);
  });
}

TEST(ManyArenas, AFreeInAnInheritedArenaIsMergedAtOnce) {
  after_a_reload([](World& w, Node& b) {
    rt::sleep_for(2s);
    const DeviceRange freed{5000 * kBlocks, 7};
    meta::Step step;
    b.space.release(step, {&freed, 1});
    b.stream.append(std::move(step));
    rt::sleep_for(1s);
    EXPECT_EQ(w.arena(5000).used_blocks, kBlocks - 7);
  });
}

TEST(ManyArenas, ATrimClaimsThemInBatches) {
  with_arenas(1000, [](World& w) {
    Node a(w, "a");
    a.space.set_discard([](DeviceRange) { return Result<void>(); }, 1024);
    a.start();
    EXPECT_EQ(*a.space.trim(), 1000 * kBlocks - 1);
    ASSERT_TRUE(a.stream.sync());
    EXPECT_LE(a.kv.requests_sent(), 120U);
    EXPECT_LE(arenas_with_an_owner(w), 8U);
  });
}

TEST(ManyArenas, AScanFindsEachSummaryOnceAcrossGaps) {
  with_arenas(1, [](World& w) {
    store_arenas(w, 4200, {});
    for (const std::uint32_t n : {60'000U, UINT32_MAX})
      ASSERT_TRUE(w.server.txn({.success = {meta::PutOp{kKeys.arena(ArenaNo{n})}}}).done());
    std::vector<ArenaNo> found;
    SummaryScan scan;
    scan.read = [&](const meta::RangeOp& op, Revision at) { return w.server.range(op, at); };
    scan.visit = [&](ArenaNo n, const meta::KeyValue&) { found.push_back(n); };
    ASSERT_TRUE(scan_summaries(kKeys, scan));
    EXPECT_EQ(found.size(), 4202U);
    EXPECT_EQ(std::set(found.begin(), found.end()).size(), 4202U);
  });
}

// Leaves only free runs of `hole` blocks in nearly all of the node's arenas.
void perforate(Node& node, std::uint64_t blocks, std::uint64_t hole) {
  std::vector<DeviceRange> holes;
  for (const DeviceRange range : node.take(blocks))
    for (std::uint64_t at = range.block; at + 2 * hole <= range.end(); at += 2 * hole)
      holes.push_back({at, hole});
  node.space.abandon(holes);
}

TEST(LargeRequests, GetOneAlignedRunBesideOldHoles) {
  for (const std::uint64_t blocks : {16, 64, 256})
    with_arenas(64, [blocks](World& w) {
      Node a(w, "a");
      a.start();
      perforate(a, 20 * kBlocks, blocks - 1);
      for (std::uint64_t taken = 0; taken < 10 * kBlocks; taken += blocks) {
        const auto got = a.take(blocks);
        ASSERT_EQ(got.size(), 1U);
        ASSERT_EQ(got[0].block % blocks, 0U);
      }
      EXPECT_LE(a.space.owned_arenas(), 34U);
    });
}

TEST(LargeRequests, DoNotContinueInAShortHole) {
  with_arenas(1, [](World& w) {
    Node a(w, "a");
    a.start();
    const auto hole = a.take(5);
    a.take(1);
    a.space.abandon(hole);
    EXPECT_EQ(a.take(64, hole[0].block), (std::vector<DeviceRange>{{64, 64}}));
  });
}

TEST(LargeRequests, KeepTheReservationBeyondTheirLastRange) {
  with_arenas(4, [](World& w) {
    Node a(w, "a");
    a.start();
    perforate(a, 4 * kBlocks - 1, 8);
    ASSERT_TRUE(a.space.reserve(256));
    const std::uint64_t before = a.space.allocated_unpublished_blocks();
    EXPECT_EQ(a.space.allocate(256, 0, 10).size(), 10U);
    EXPECT_EQ(a.space.reserved_blocks(), 176U);
    EXPECT_EQ(a.space.allocated_unpublished_blocks(), before + 80);
  });
}

TEST(LargeRequests, AreSplitOnceTheDeviceHasOnlyHoles) {
  with_arenas(4, [](World& w) {
    Node a(w, "a");
    a.start();
    perforate(a, 4 * kBlocks - 1, 8);
    EXPECT_EQ(a.take(256).size(), 32U);
    a.take(a.space.unreserved_blocks());
    EXPECT_EQ(a.space.totals()->free_blocks, 0U);
  });
}

}  // namespace
}  // namespace etcfs::block::test
