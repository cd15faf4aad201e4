// Where the data path stores checksums, and what it does with damaged blocks.
#include <isa-l/crc.h>

#include "tests/fixtures/file_test_bed.h"

namespace etcfs::fs::test {
namespace {

using enum meta::SumKind;

constexpr Ino kSummed{Family{1}, 1};
constexpr std::uint64_t kWindow = meta::kSumSlots * kBlockBytes;

struct SumWorld : World {
  explicit SumWorld(std::uint64_t device_bytes = 128 * kMiB)
      : World(2, meta::Overwrite::kRedirect, device_bytes) {
    super.incompatible_features |= meta::kFeatureChecksums | meta::kFeatureXxh3;
    put(keys.super(), meta::encode(super));
  }
  // Each call has a new node, whose caches are empty.
  void with_file(const std::function<void(Node&, const InodeRef&)>& body) {
    run([&] {
      Node node(*this, ++epoch, {}, 16 * kMiB);
      rt::sleep_for(100ms);  // it claims an arena
      node.in_node([&] { body(node, epoch == 1 ? node.create(kSummed) : node.load(kSummed)); });
      node.stop();
      EXPECT_EQ(findings(), "");
    });
  }
  void write(Node& n, const InodeRef& file, std::uint64_t offset, std::size_t size,
             bool sync = true) {
    const Bytes bytes = random_bytes(size);
    model.write(offset, bytes);
    n.write(file, offset, bytes);
    EXPECT_TRUE(!sync || n.fsync(file));
  }
  void fill(std::uint64_t size) {
    with_file([&](Node& n, const InodeRef& file) { write(n, file, 0, size); });
  }
  // All other blocks must have the bytes of the model.
  std::vector<std::uint64_t> unreadable_blocks() {
    std::vector<std::uint64_t> blocks;
    with_file([&](Node& n, const InodeRef& file) {
      for (std::uint64_t b = 0; b < blocks_of(model.size); ++b) {
        const auto read = n.io.read(file, b * kBlockBytes, kBlockBytes);
        if (!read) blocks.push_back(b);
        const Bytes expected = model.read(b * kBlockBytes, kBlockBytes);
        EXPECT_TRUE(read ? std::memcmp(flat(*read).data(), expected.data(), expected.size()) == 0
                         : read.error() == Reason::kChecksum)
            << b;
      }
      EXPECT_EQ(n.mismatches.size(), blocks.size());
    });
    return blocks;
  }
  using Cost = std::tuple<std::size_t, std::size_t, std::size_t>;
  Cost cost() {  // sum blocks, sums in records, blocks without sums
    std::set<meta::SumBlock> blocks;
    std::size_t in_records = 0, without = 0;
    for (const meta::Extent& e : extents(kSummed)) {
      if (e.sums.in_block()) blocks.insert(e.sums.block());
      in_records += e.sums.values().size();
      without += e.sums.empty() ? e.blocks : 0;
    }
    return {blocks.size(), in_records, without};
  }
  std::uint64_t blocks_with(meta::SumKind kind) {
    std::uint64_t blocks = 0;
    for (const meta::Extent& e : extents(kSummed)) blocks += e.sums.kind() == kind ? e.blocks : 0;
    return blocks;
  }
  void fill_before_xxh3(std::uint64_t size) {
    super.incompatible_features ^= meta::kFeatureXxh3;
    fill(size);
    super.incompatible_features ^= meta::kFeatureXxh3;
  }

  Model model;
  std::uint64_t epoch = 0;
};
using BlockList = std::vector<std::uint64_t>;

TEST(Checksums, ALargeFileHasOneSumBlockPerWindowHoweverItWasWritten) {
  for (const auto& [blocks, sync] :
       {std::pair(4, true), {32, true}, {100, true}, {250, false}, {2048, true}}) {
    SCOPED_TRACE(blocks);
    SumWorld w;
    w.with_file([&, size = blocks * kBlockBytes, sync = sync](Node& n, const InodeRef& file) {
      for (std::uint64_t at = 0; at < 2 * kWindow; at += size) {
        w.write(n, file, at, std::min<std::uint64_t>(size, 2 * kWindow - at), sync);
        n.io.begin_write_back(file);
        rt::sleep_for(200us);  // so that the rounds overlap
      }
    });
    EXPECT_EQ(w.cost(), SumWorld::Cost(2, 0, 0));
    const auto extents = w.extents(kSummed);
    ASSERT_EQ(extents.size(), 2U);
    EXPECT_EQ(extents[0].device_block + meta::kSumSlots, extents[1].device_block);
    w.verify_sums(kSummed);
  }
}

TEST(Checksums, ASmallOverwriteIsOneRequestAndALargeOneReplacesTheSumBlock) {
  SumWorld w;
  w.fill(kWindow);
  w.with_file([&](Node& n, const InodeRef& file) {
    w.write(n, file, 5 * kBlockBytes, 32 * kBlockBytes);
    EXPECT_EQ(n.space.device_changes(), 1U);
    EXPECT_EQ(w.cost(), SumWorld::Cost(1, 32, 0));
    w.write(n, file, kMiB, 33 * kBlockBytes);
    EXPECT_EQ(w.cost(), SumWorld::Cost(1, 0, 0));
  });
  EXPECT_EQ(w.unreadable_blocks(), BlockList{});
}

TEST(Checksums, ASumBlockIsFreedWithItsLastExtent) {
  SumWorld w;
  w.fill(3 * kWindow);
  w.with_file([&](Node& n, const InodeRef& file) {
    n.allocate(file, {Allocation::What::kPunch, kBlockBytes, 2 * kWindow, true});
    ASSERT_TRUE(n.fsync(file));
    EXPECT_EQ(w.cost(), SumWorld::Cost(2, 0, 0));
    EXPECT_EQ(w.findings(), "");
    ASSERT_TRUE(n.io.truncate(file, 1) && n.fsync(file));
    EXPECT_EQ(w.cost(), SumWorld::Cost(1, 0, 0));
    EXPECT_EQ(n.io.blocks512(*file), 8U);
    Transaction txn({w.keys, n.stream});
    ASSERT_TRUE(n.io.add_deletion(file, txn));
    txn.commit();
  });
}

TEST(Checksums, AFullDeviceKeepsItsReserveAndStoresTheSumsInRecords) {
  SumWorld w(16 * kMiB);
  w.with_file([&](Node& n, const InodeRef& file) {
    w.write(n, file, 0, (w.super.device_blocks - 1 - n.space.overwrite_reserve()) * kBlockBytes);
    w.write(n, file, 0, kMiB);
  });
  EXPECT_EQ(w.cost(), SumWorld::Cost(0, blocks_of(w.model.size), 0));
  w.verify_sums(kSummed);
  w.with_file([&](Node& n, const InodeRef& file) {
    n.metadata_full = true;
    w.write(n, file, kWindow, kMiB);
    EXPECT_EQ(std::get<2>(w.cost()), 256U);
    ASSERT_TRUE(n.io.truncate(file, 2 * kWindow) && n.fsync(file));
    EXPECT_EQ(n.io.add_checksums(file, 0)->next, meta::kSumSlots);  // this one shrinks etcd
    EXPECT_EQ(n.io.add_checksums(file, 0).error(), Reason::kMetadataFull);
    n.metadata_full = false;
    EXPECT_EQ(n.io.add_checksums(file, 0)->added, 256U);
  });
  EXPECT_EQ(w.cost(), SumWorld::Cost(2, 0, 0));
  w.verify_sums(kSummed);
}

TEST(Checksums, OldDataBetweenManyOverwritesGetsASumBlock) {
  SumWorld w;
  w.super.incompatible_features ^= meta::kFeatureChecksums;
  w.fill(kWindow);
  w.super.incompatible_features ^= meta::kFeatureChecksums;
  w.with_file([&](Node& n, const InodeRef& file) {
    for (std::uint64_t i = 0; i < 100; ++i) w.write(n, file, i * 10 * kBlockBytes, 1, false);
    EXPECT_EQ(n.io.add_checksums(file, 0)->added, meta::kSumSlots - 100);
  });
  EXPECT_EQ(w.cost(), SumWorld::Cost(1, 0, 0));
  w.verify_sums(kSummed);
}

TEST(Checksums, ASumBlockMovesWithoutItsData) {
  SumWorld w;
  w.fill(kWindow);
  const meta::Extent before = w.extents(kSummed).at(0);
  w.disk.flip_bit(before.device_block + 3, 0);
  w.with_file([&](Node& n, const InodeRef& file) {
    EXPECT_TRUE(n.io.relocate(file, 0, UINT64_MAX, [&](block::DeviceRange range) {
      return range == before.sum_range() ? range : block::DeviceRange{};
    }));
  });
  EXPECT_EQ(w.extents(kSummed).at(0).device_block, before.device_block);
  EXPECT_NE(w.extents(kSummed).at(0).sum_range(), before.sum_range());
  EXPECT_EQ(w.unreadable_blocks(), BlockList{3});
}

TEST(Checksums, NoUpdateOrMoveMakesADamagedBlockValid) {
  SumWorld w;
  w.fill(kMiB);
  const meta::Extent extent = w.extents(kSummed).at(0);
  w.disk.flip_bit(extent.device_block + 3, 99);
  w.disk.flip_bit(extent.sum_range().block, 7 * 32 + 5);
  w.with_file([&](Node& n, const InodeRef& file) {
    EXPECT_EQ(n.io.write(file, 3 * kBlockBytes, Bytes(1), false).error(), Reason::kChecksum);
    EXPECT_EQ(n.io.relocate(file, 0, 256).error(), Reason::kChecksum);
    EXPECT_EQ(n.io.add_checksums(file, 0)->added, 0U);
    w.write(n, file, 100 * kBlockBytes, 100 * kBlockBytes);
  });
  EXPECT_EQ(w.unreadable_blocks(), (BlockList{3, 7}));
  w.with_file([&](Node& n, const InodeRef& file) {
    for (const std::uint64_t block : {3, 7}) w.write(n, file, block * kBlockBytes, kBlockBytes);
  });
  EXPECT_EQ(w.unreadable_blocks(), BlockList{});
}

TEST(Checksums, OldDataWithItsOldSumBlockIsRefused) {
  SumWorld w(16 * kMiB);  // one arena, so the blocks are reused
  w.fill(kMiB);
  const meta::Extent old = w.extents(kSummed).at(0);
  w.with_file([&](Node& n, const InodeRef& file) { ASSERT_TRUE(n.io.truncate(file, 0)); });
  w.disk.misdirect([](std::uint64_t) { return sim::SimDisk::kLost; });
  w.fill(kMiB);
  meta::Inode inode =
      *meta::decode_inode(w.server.range({w.keys.inode(kSummed)}, {})->kvs.at(0).value);
  ASSERT_EQ(inode.extents.at(0).device_block, old.device_block);
  ASSERT_EQ(inode.extents.at(0).sum_range(), old.sum_range());
  EXPECT_EQ(w.unreadable_blocks().size(), 256U);
}

TEST(Checksums, ALostWriteOfABlockThatEndsWithItsOwnCrcIsRefused) {
  const auto self_checked = [](char fill) {
    Bytes block(kBlockBytes, static_cast<Bytes::value_type>(fill));
    const std::uint32_t crc =
        crc32_iscsi(reinterpret_cast<unsigned char*>(block.data()), kBlockBytes - 4, ~0U);
    std::memcpy(&block[kBlockBytes - sizeof crc], &crc, sizeof crc);
    return block;
  };
  const Bytes older = self_checked('o'), newer = self_checked('n');
  ASSERT_EQ(block::block_sum(kCrc32c, older.data()), block::block_sum(kCrc32c, newer.data()));
  SumWorld w;
  w.model.write(0, newer);
  w.with_file([&](Node& n, const InodeRef& file) {
    n.write(file, 0, newer);
    EXPECT_TRUE(n.fsync(file));
  });
  const std::uint64_t place = w.extents(kSummed).at(0).device_block;
  for (std::size_t bit = 0; bit < 8 * kBlockBytes; ++bit)
    if (static_cast<unsigned>(older[bit / 8] ^ newer[bit / 8]) >> bit % 8 & 1)
      w.disk.flip_bit(place, bit);
  EXPECT_EQ(w.unreadable_blocks(), BlockList{0});
}

TEST(Checksums, BothKindsShareASumBlockUntilTheOlderIsConverted) {
  SumWorld w;
  w.fill_before_xxh3(kWindow + 2 * kBlockBytes);
  const std::uint64_t place = w.extents(kSummed).at(0).device_block;
  w.with_file([&](Node& n, const InodeRef& file) { w.write(n, file, kMiB, kMiB); });
  EXPECT_EQ(w.cost(), SumWorld::Cost(1, 2, 0));
  EXPECT_EQ(w.blocks_with(kXxh3), 256U);
  EXPECT_EQ(w.unreadable_blocks(), BlockList{});
  w.with_file([&](Node& n, const InodeRef& file) {
    const AddedSums first = *n.io.add_checksums(file, 0);
    EXPECT_EQ(std::pair(first.added, first.converted), std::pair(0UL, meta::kSumSlots - 256));
    EXPECT_EQ(n.io.add_checksums(file, first.next)->converted, 2U);
    EXPECT_EQ(n.io.add_checksums(file, 0)->converted, 0U);
  });
  EXPECT_EQ(w.cost(), SumWorld::Cost(1, 2, 0));
  EXPECT_EQ(w.blocks_with(kCrc32c), 0U);
  EXPECT_EQ(w.extents(kSummed).at(0).device_block, place);
  EXPECT_EQ(w.unreadable_blocks(), BlockList{});
}

TEST(Checksums, AConversionDoesNotMakeADamagedBlockValid) {
  SumWorld w;
  w.fill_before_xxh3(kMiB);
  w.disk.flip_bit(w.extents(kSummed).at(0).device_block + 3, 99);
  w.with_file([&](Node& n, const InodeRef& file) {
    EXPECT_EQ(n.io.add_checksums(file, 0).error(), Reason::kChecksum);
  });
  EXPECT_EQ(w.unreadable_blocks(), BlockList{3});
}

TEST(Checksums, AMismatchIsReportedOnlyIfItRepeatsUnderALease) {
  SumWorld w;
  w.fill(kBlockBytes);
  const std::uint64_t block = w.extents(kSummed).at(0).device_block;
  w.disk.flip_bit(block, 0);
  w.with_file([&](Node& n, const InodeRef& file) {
    w.deadline = rt::now();
    EXPECT_FALSE(n.io.read(file, 0, 1));
    w.deadline = Time::max();
    n.device.set_options({.latency_min = 10ms, .latency_max = 10ms});
    n.group.spawn([&] {
      rt::sleep_for(10ms);
      w.disk.flip_bit(block, 0);
    });
    EXPECT_EQ(n.read(file, 0, 1), w.model.read(0, 1));
    EXPECT_EQ(n.mismatches.size(), 0U);
  });
}

TEST(Checksums, SumsLeaveEtcdBeforeAWriteInPlaceAndReturnWithoutAMove) {
  SumWorld w;
  w.fill(2 * kWindow);
  const meta::Extent before = w.extents(kSummed).at(0);
  w.super.overwrite = meta::Overwrite::kInPlace;
  w.disk.on_write(
      [&](const std::string&, std::uint64_t, std::uint64_t) { w.verify_sums(kSummed); });
  w.with_file([&](Node& n, const InodeRef& file) {
    const block::DeviceRange range{before.device_block, 1};
    ASSERT_TRUE(n.space.take_over({&range, 1}));
    w.write(n, file, kBlockBytes, kBlockBytes);
    EXPECT_EQ(n.io.add_checksums(file, 0)->in_place, meta::kSumSlots);
  });
  EXPECT_EQ(w.cost(), SumWorld::Cost(1, 0, meta::kSumSlots));
  w.super.overwrite = meta::Overwrite::kRedirect;
  w.with_file([&](Node& n, const InodeRef& file) {
    EXPECT_EQ(n.io.add_checksums(file, 0)->added, meta::kSumSlots);
  });
  EXPECT_EQ(w.cost(), SumWorld::Cost(2, 0, 0));
  EXPECT_EQ(w.extents(kSummed).at(0).device_block, before.device_block);
  EXPECT_EQ(w.unreadable_blocks(), BlockList{});
}

TEST(Checksums, RecordsWithTheWrongNumberOfSumsAreRefused) {
  const std::array<std::uint32_t, 3> values{1, 0, 3};
  const std::vector<meta::Extent> extents{{0, 9, 3, 0, {kXxh3, values}},
                                          {5, 20, 1, 0, {kCrc32c, std::span(values).subspan(1, 1)}},
                                          {9, 30, 24, 0, {kXxh3, {77, 0}, 1000}}};
  EXPECT_EQ(*meta::decode_extents(meta::encode_extents(extents)), extents);
  EXPECT_FALSE(
      meta::decode_extents(meta::encode_extents({{9, 30, 25, 0, {kXxh3, {77, 0}, 1000}}})));
  std::string longer = meta::encode_extents({extents[0]});
  ++longer.at(longer.find("\x18\x03") + 1);  // the field `blocks`
  EXPECT_FALSE(meta::decode_extents(longer));
}

}  // namespace
}  // namespace etcfs::fs::test
