// The classes behind FileIo, each with only its own dependencies. The tests of FileIo cover those
// in ops/, whose functions it exposes directly.

#include <gtest/gtest.h>

#include "fs/file/writeback/writeback_scheduler.h"
#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

using Kind = MapRun::Kind;
constexpr Ino kPartsFile{Family{1}, 1};

// A node and an empty file. The node's own FileIo stays idle.
struct FileParts {
  explicit FileParts(Node& on) : node(on) {}
  ~FileParts() { fibers.kill(); }
  block::DeviceRange allocate(std::uint64_t blocks) {
    EXPECT_TRUE(node.space.reserve(blocks));
    return node.space.allocate(blocks, 0).at(0);
  }
  void make_dirty(std::uint64_t first, std::uint64_t blocks) {
    SpaceReservation reservation(ledger, *file);
    ASSERT_TRUE(ledger.admit(reservation, file, {blocks, blocks}));
    std::memset(buffer.add_blocks(*file, first, blocks, &reservation).data(), 7,
                blocks * kBlockBytes);
    FileRecord(*file).grow_to((first + blocks) * kBlockBytes);
    buffer.touch(file);
  }
  WriteSet& place() {
    return buffer.begin_write_set(file, UINT64_MAX,
                                  [&](WriteSet& set) { placer.place(*file, set); });
  }

  Node& node;
  const InodeRef file = node.create(kPartsFile);
  const DataUse data{file};
  const RecordStore records{node.world.keys, node.stream};
  LazyGroup fibers{"components"};
  rt::Condition work;
  FragmentedRanges fragmented{8};
  ExtentStore extents{{node.kv, records, node.space, node, fragmented, fibers, 10}};
  BlockIo io{node.space, node.guarded, node.stream, node, fibers};
  ReadCache cache{node, io};
  OverwritePolicy policy{node.space, meta::Overwrite::kRedirect};
  ReservationLedger ledger{node.space, node, nullptr, nullptr};
  WriteBuffer buffer{ledger, work, kMiB, nullptr};
  BlockPlacer placer{policy, ledger};
  UncommittedWrites uncommitted{node.stream, fibers, kGiB};
  Checksummer checksummer{node.space, node, policy, io};
  WriteSetCommitter committer{
      {node.space, extents, buffer, ledger, cache, uncommitted, checksummer}};
  Writeback writeback{{node.stream,
                       node.space,
                       node,
                       extents,
                       policy,
                       ledger,
                       buffer,
                       io,
                       checksummer,
                       committer,
                       {}}};
};

void with_components(const std::function<void(FileParts&)>& body) {
  World world(1, meta::Overwrite::kRedirect);
  world.run([&] {
    Node node(world, 1, {});
    node.in_node([&] {
      FileParts components(node);
      body(components);
    });
  });
  EXPECT_EQ(world.findings(), "");
}

// --- ExtentStore

TEST(ExtentStore, CommitsLoadsAndErasesExternalExtents) {
  with_components([](FileParts& c) {
    std::vector<MapChange> changes;
    for (std::uint64_t i = 0; i < 100; ++i) changes.push_back({2 * i, 1, c.allocate(1).block});
    const StepNo before = c.node.stream.last_appended();
    c.extents.commit(*c.file, {.changes = changes, .size = 200 * kBlockBytes});
    EXPECT_GE(c.node.stream.last_appended().v - before.v, 10u);
    ASSERT_TRUE(c.node.stream.sync());
    EXPECT_EQ(c.fragmented.take({Time::max()}, 1).at(0).file, kPartsFile);
    c.extents.release(*c.file);
    EXPECT_EQ(published(*c.file).size(), 0u);
    ASSERT_TRUE(c.extents.load(c.file, 0, 1));
    EXPECT_EQ(published(*c.file).size(), 100u);

    Transaction txn(c.records);
    c.extents.erase(*c.file, txn);
    ASSERT_TRUE(c.node.stream.wait_committed(txn.commit()));
    EXPECT_TRUE(c.node.world.extents(kPartsFile).empty());
    EXPECT_EQ(c.node.space.totals()->free_blocks, c.node.space.totals()->total_blocks);
  });
}

// --- BlockIo

TEST(BlockIo, MergesAdjacentWritesAndReportsFailures) {
  with_components([](FileParts& c) {
    const std::uint64_t at = c.allocate(3).block;
    const block::Buffer content = block::Buffer::allocate(kBlockBytes);
    bool failed = false;
    const auto write = [&](std::uint64_t block) {
      return BlockIo::Write{block, {content.data(), kBlockBytes}, false, &failed};
    };
    EXPECT_EQ(c.io.write({write(at), write(at + 2)}), BlockIo::Durability::kNeedsFlush);
    EXPECT_EQ(c.io.write({write(at + 1), write(at)}), BlockIo::Durability::kDurable);
    EXPECT_FALSE(failed);
    c.node.device.fail_writes(1);
    c.io.write({write(at)});
    EXPECT_TRUE(failed);
    EXPECT_EQ(c.io.consecutive_failures(), 1u);
  });
}

TEST(BlockIo, AnEarlierFailedFlushFailsALaterOne) {
  with_components([](FileParts& c) {
    const std::uint64_t before = c.io.failed_flushes();
    c.node.device.fail_flushes(1);
    EXPECT_EQ(c.io.flush(before), BlockIo::Flush::kFailed);
    EXPECT_EQ(c.io.flush(before), BlockIo::Flush::kWriteAgain);
    EXPECT_EQ(c.io.flush(c.io.failed_flushes()), BlockIo::Flush::kDurable);
  });
}

// --- ReadCache

TEST(ReadCache, KeepsTheFirstAndThePartialLastBlock) {
  with_components([](FileParts& c) {
    c.make_dirty(0, 3);
    const WriteSet& set = c.place();
    FileRecord(*c.file).resize(2 * kBlockBytes + 1);
    c.node.closed = {kPartsFile};
    c.cache.keep_edges(c.file, set);
    EXPECT_TRUE(c.data->copies.empty());
    c.node.closed = {};
    c.cache.keep_edges(c.file, set);
    EXPECT_TRUE(c.data->copies.find(0) && c.data->copies.find(2));
    EXPECT_FALSE(c.data->copies.find(1));
  });
}

TEST(CachedBlocks, FilesShareOneBudgetAndLoseTheLeastRecentlyUsed) {
  const auto budget = std::make_shared<BlockBudget>(3 * kBlockBytes);
  const Bytes content(kBlockBytes, std::byte{7});
  CachedBlocks one;
  one.insert(budget, 0, content.data());
  one.insert(budget, 1, content.data());
  {
    CachedBlocks two;
    two.insert(budget, 5, content.data());
    one.note_used(0, 1);
    two.insert(budget, 6, content.data());
    EXPECT_TRUE(one.find(0) && !one.find(1) && two.find(5) && two.find(6));
  }
  one.insert(budget, 1, content.data());
  one.insert(budget, 2, content.data());
  one.erase(1, 2);
  EXPECT_TRUE(one.find(0) && !one.find(1));
  EXPECT_EQ(one.find(2)[kBlockBytes - 1], std::byte{7});
}

// --- OverwritePolicy

TEST(OverwritePolicy, DependsOnModeExtentAndOwner) {
  with_components([](FileParts& c) {
    const std::uint64_t own = c.allocate(2).block;
    block::DeviceRange foreign{1, 1};
    while (c.node.space.owns(foreign)) foreign.block += c.node.world.super.arena_blocks;
    FileRecord(*c.file).inline_extents() = {
        {0, own, 1}, {1, own + 1, 1, meta::Extent::kUnwritten}, {2, foreign.block, 1}};
    const OverwritePolicy in_place(c.node.space, meta::Overwrite::kInPlace);
    EXPECT_EQ(c.policy.target(*c.file, 0, 3).kind, Kind::kHole);
    EXPECT_EQ(c.policy.target(*c.file, 1, 3).kind, Kind::kUnwritten);
    EXPECT_EQ(in_place.target(*c.file, 0, 3).kind, Kind::kData);
    EXPECT_EQ(in_place.target(*c.file, 2, 3).kind, Kind::kHole);
    EXPECT_EQ(in_place.writable_by_owner(*c.file, 0, 3), std::vector{foreign});
    EXPECT_TRUE(c.policy.writable_by_owner(*c.file, 0, 3).empty());
    c.data->truncate.add(0);
    EXPECT_EQ(in_place.target(*c.file, 0, 3).kind, Kind::kHole);
  });
}

// --- ReservationLedger

TEST(ReservationLedger, ChargesTheFileUntilAllocation) {
  with_components([](FileParts& c) {
    {
      SpaceReservation reservation(c.ledger, *c.file);
      ASSERT_TRUE(c.ledger.admit(reservation, c.file, {5, 5}));
      ASSERT_TRUE(c.ledger.admit(reservation, c.file, {8, 8}));
      EXPECT_EQ(c.node.space.reserved_blocks(), 8u);
      reservation.hand_over(3);
    }
    EXPECT_EQ(c.data->reserved.count(), 3u);
    const auto ranges = c.ledger.allocate(*c.file, 3, 0);
    EXPECT_EQ(c.data->reserved.count(), 0u);
    c.ledger.unallocate(*c.file, ranges);
    EXPECT_EQ(c.data->reserved.count(), 3u);
    EXPECT_EQ(c.node.space.reserved_blocks(), 3u);
  });
}

// --- WriteBuffer

TEST(WriteBuffer, DroppedBlocksReturnMemoryAndReservations) {
  with_components([](FileParts& c) {
    c.make_dirty(0, 10);
    c.buffer.punch(*c.file, 2, 5);
    c.buffer.truncate(*c.file, 7 * kBlockBytes + 1);
    EXPECT_EQ(c.buffer.bytes(), 5 * kBlockBytes);
    EXPECT_EQ(c.node.space.reserved_blocks(), 5u);
    EXPECT_EQ(c.data->buffered.memory_at(7, 8).data[0], std::byte{7});
    EXPECT_EQ(c.data->buffered.memory_at(7, 8).data[1], std::byte{0});
    c.buffer.discard(*c.file);
    EXPECT_EQ(c.node.space.reserved_blocks(), 0u);
    EXPECT_TRUE(c.buffer.dirty_files().empty());
  });
}

TEST(WriteBuffer, PartialWriteSetDoesNotCoverTheRemainingData) {
  with_components([](FileParts& c) {
    c.make_dirty(0, 2);
    c.make_dirty(5, 2);
    const BufferedData& buffered = c.data->buffered;
    EXPECT_EQ(buffered.next_set_end({.bytes = kBlockBytes}), 5u);
    EXPECT_EQ(buffered.next_set_end({.segments = 1}), 5u);
    EXPECT_EQ(buffered.next_set_end({.bytes = 3 * kBlockBytes, .segments = 2}), UINT64_MAX);
    EXPECT_EQ(c.buffer.begin_write_set(c.file, 5, [](WriteSet&) {}).size, 5 * kBlockBytes);
    EXPECT_EQ(c.buffer.dirty_files().size(), 1u);
  });
}

// --- BlockPlacer

TEST(BlockPlacer, ContinuesAWriteSetInFlight) {
  with_components([](FileParts& c) {
    c.make_dirty(0, 2);
    const Piece first = c.place().segments.at(0).pieces.at(0);
    const block::DeviceRange gap = c.allocate(2);
    c.make_dirty(10, 1);
    c.place();  // moves the cursor beyond the gap
    c.node.space.abandon({&gap, 1});
    c.make_dirty(2, 2);
    EXPECT_EQ(c.place().segments.at(2).pieces.at(0).device_block, first.device_block + 2);
    EXPECT_EQ(c.data->reserved.count(), 0u);
  });
}

// --- WriteSetCommitter

TEST(WriteSetCommitter, CommitsOnlyTheDataBeforeAFailedWrite) {
  with_components([](FileParts& c) {
    for (const std::uint64_t first : {0, 2, 4}) c.make_dirty(first, 1);
    WriteSet& set = c.place();
    set.segments.at(2).pieces.at(0).failed = true;
    EXPECT_EQ(c.committer.commit(c.file, set, {}).error(), Reason::kIo);
    EXPECT_EQ(c.file->rec().size, 2 * kBlockBytes);
    EXPECT_EQ(c.data->buffered.dirty_blocks(), 2u);
    EXPECT_EQ(c.node.space.reserved_blocks(), 2u);
    EXPECT_EQ(c.node.space.allocated_unpublished_blocks(), 0u);
  });
}

TEST(WriteSetCommitter, FileDoesNotGrowOverAFailedLastBlock) {
  with_components([](FileParts& c) {
    Transaction txn(c.records);
    txn.edit(*c.file).size = 100;
    txn.commit();
    c.make_dirty(0, 2);
    WriteSet& set = c.place();
    EXPECT_EQ(CommitBounds::of(*c.file, set).new_size, 2 * kBlockBytes);
    set.fail_all();
    EXPECT_EQ(CommitBounds::of(*c.file, set).new_size, 100u);
  });
}

// --- Writeback

TEST(Writeback, FailedFlushCommitsNothingAndKeepsTheData) {
  with_components([](FileParts& c) {
    c.make_dirty(0, kSegmentBlocks);
    c.make_dirty(kSegmentBlocks, 1);  // a second request, so the round needs a flush
    c.node.device.fail_flushes(1);
    EXPECT_EQ(c.writeback.flush(c.file, false).error(), Reason::kIo);
    EXPECT_EQ(published(*c.file).size(), 0u);
    ASSERT_TRUE(c.writeback.flush(c.file, false) && c.node.stream.sync());
    EXPECT_EQ(c.node.world.published(kPartsFile).read(0, 2 * kMiB),
              Bytes(c.file->size(), std::byte{7}));
  });
}

// --- WritebackScheduler

TEST(WritebackScheduler, WritesExpiredFilesThatItCanPin) {
  with_components([](FileParts& c) {
    WritebackScheduler scheduler{{c.node.stream, c.node, c.buffer, c.writeback, c.work, 1s}};
    scheduler.start(c.fibers.get());
    c.make_dirty(0, 1);
    rt::sleep_for(900ms);
    c.node.releasing = true;
    rt::sleep_for(1s);
    EXPECT_TRUE(needs_flush(*c.file));
    c.node.releasing = false;
    rt::sleep_for(100ms);
    EXPECT_FALSE(needs_flush(*c.file));
    EXPECT_EQ(c.node.unpins, 1);
    scheduler.stop();
    c.fibers.wait();
  });
}

}  // namespace

}  // namespace etcfs::fs::test
