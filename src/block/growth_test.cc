// Growth on a simulated etcd and device, with nodes that are each a Space and a Growth.
#include "block/growth.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cstdio>
#include <set>

#include "block/arena.h"
#include "block/identity.h"
#include "rt/rt.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::block {
namespace {

using meta::kArenaChunkBlocks;
const meta::Keys kKeys("t");
constexpr std::uint64_t kArena = 2 * kArenaChunkBlocks;

// The device of one node: what it shows may lag behind the disk, or be another one.
class OwnView final : public Device {
 public:
  OwnView(sim::SimDisk& disk, const NodeName& node) : device_(disk, node) {}
  Result<void> read(std::uint64_t offset, std::span<std::byte> into) override {
    if (swapped) {
      std::fill(into.begin(), into.end(), std::byte{7});
      return {};
    }
    return offset + into.size() > size_bytes() ? Reason::kInvalid : device_.read(offset, into);
  }
  Result<void> write(std::uint64_t offset, std::span<const std::span<const std::byte>> pieces,
                     const WriteOptions& options) override {
    for (const auto& p : pieces)
      if (offset + p.size() > size_bytes()) ++beyond_end;
    ++writes;
    return device_.write(offset, pieces, options);
  }
  Result<void> flush() override { return device_.flush(); }
  std::uint64_t failed_flushes() const override { return device_.failed_flushes(); }
  Result<void> discard(std::uint64_t offset, std::uint64_t length) override {
    return device_.discard(offset, length);
  }
  std::uint64_t size_bytes() const override { return std::min(most, device_.size_bytes()); }
  Result<std::uint64_t> poll_size() override {
    (void)device_.poll_size();
    return size_bytes();
  }
  std::size_t requests_in_flight() const override { return device_.requests_in_flight(); }

  std::uint64_t most = UINT64_MAX;
  bool swapped = false;
  int beyond_end = 0, writes = 0;

 private:
  sim::SimDevice device_;
};

struct Bed {
  Bed(std::uint64_t seed, std::uint64_t blocks)
      : runtime({.simulated = true, .seed = seed}),
        server(runtime),
        disk(runtime, blocks * kBlockBytes) {
    std::printf("seed %lu\n", seed);
    super.uuid = std::string(16, 'u');
    super.arena_blocks = kArena;
    super.device_blocks = blocks;
  }
  void run(const std::function<void()>& body) {
    rt::Group group(runtime, "test");
    bool ended = false;
    runtime.spawn(group, [&] {
      sim::SimDevice device(disk, "mkfs");
      super.identity_hash = *write_identity(device);
      put(kKeys.super(), meta::encode(super));
      body();
      ended = true;
      runtime.stop();
    });
    runtime.run();
    ASSERT_TRUE(ended);
  }
  void put(std::string key, std::string value) {
    meta::Txn txn;
    txn.success.emplace_back(meta::PutOp{std::move(key), std::move(value), 0});
    ASSERT_TRUE(server.txn(txn).done());
  }
  std::uint64_t size_in_etcd() {
    return meta::decode_super(server.range({kKeys.super(), {}}, {})->kvs.at(0).value)
        ->device_blocks;
  }
  rt::Runtime runtime;
  sim::SimKvServer server;
  sim::SimDisk disk;
  meta::Super super;
};

struct Node {
  Node(Bed& b, const NodeName& name)
      : group(b.runtime, name),
        kv(b.server, group),
        guard(kKeys, name, Epoch{1}),
        stream(kv, kKeys, guard, {}),
        space(kv, kKeys, guard, stream, b.super),
        device(b.disk, name),
        guarded(device, space),
        growth(kv, kKeys, guard, device, space, b.super) {
    b.put(kKeys.epoch(name), meta::encode_epoch(Epoch{1}));
    stream.start(StepNo{0});
    EXPECT_TRUE(space.start({}));
    growth.start();
  }
  ~Node() { group.kill(); }
  // Publishes everything that can be had; how many blocks that was.
  std::uint64_t fill() {
    std::uint64_t sum = 0;
    for (std::uint64_t most = 1000; most > 0;) {
      if (!space.reserve(most)) {
        most /= 2;
        continue;
      }
      const auto got = space.allocate(most, 0);
      meta::Step step;
      step.put(kKeys.prefix() + "zz/" + guard.node() + std::to_string(++files),
               meta::encode_freed(got));
      space.publish(step, got);
      stream.append(std::move(step));
      for (DeviceRange r : got) {
        Buffer block = Buffer::allocate(kBlockBytes);
        const std::span<const std::byte> piece = block.span();
        EXPECT_TRUE(guarded.write(r.end() - 1, {&piece, 1}));
        for (std::uint64_t b = r.block; b < r.end(); ++b) EXPECT_TRUE(blocks.insert(b).second);
      }
      sum += most;
    }
    EXPECT_TRUE(stream.sync());
    return sum;
  }

  rt::Group group;
  sim::SimKv kv;
  meta::Guard guard;
  meta::CommitStream stream;
  Space space;
  OwnView device;
  GuardedDevice guarded;
  Growth growth;
  std::set<std::uint64_t> blocks;
  int files = 0;
};

TEST(Growth, AFullDeviceThatGrowsIsUsedByAllNodesWithinASecond) {
  // The last arena is partial, before and after.
  const std::uint64_t before = 3 * kArena + 100, after = 9 * kArena + kArenaChunkBlocks + 7;
  Bed bed(rt::Runtime().random(), before);
  bed.run([&] {
    Node a(bed, "a"), b(bed, "b");
    std::uint64_t had = a.fill();
    had += b.fill();
    EXPECT_EQ(had, before - 1);
    bed.disk.grow(after * kBlockBytes);
    rt::sleep_for(1s);
    EXPECT_EQ(bed.size_in_etcd(), after);
    ASSERT_TRUE(a.space.reserve(10));
    ASSERT_TRUE(b.space.reserve(10));
    a.space.unreserve(10);
    b.space.unreserve(10);
    EXPECT_EQ(a.space.totals()->total_blocks, after - 1);
    const std::uint64_t by_b = b.fill();
    EXPECT_GT(by_b, 0u);
    had += by_b + a.fill();
    EXPECT_EQ(had,
              after - 1);  // to the last block, those behind the old end of the partial arena too
    for (std::uint64_t block : a.blocks) EXPECT_FALSE(b.blocks.contains(block));
    EXPECT_EQ(a.space.totals()->free_blocks, 0u);
  });
}

TEST(Growth, WhatOnlyOthersSeeIsNotWrittenHere) {
  const std::uint64_t before = 2 * kArena + 50, after = 4 * kArena;
  Bed bed(rt::Runtime().random(), before);
  bed.run([&] {
    Node a(bed, "a"), b(bed, "b");
    b.device.most = before * kBlockBytes;  // its host has not looked at the device again
    (void)a.fill();
    (void)b.fill();
    bed.disk.grow(after * kBlockBytes);
    rt::sleep_for(1s);
    EXPECT_EQ(bed.size_in_etcd(), after);
    EXPECT_GE(a.fill(), kArena);
    a.space.give_back();  // also the arena that b knows as a partial one
    ASSERT_TRUE(a.stream.sync());
    EXPECT_EQ(b.space.totals()->total_blocks, after - 1);
    (void)b.fill();
    for (std::uint64_t block : b.blocks) EXPECT_LT(block, before);
    EXPECT_EQ(b.device.beyond_end, 0);
    b.device.most = UINT64_MAX;
    rt::sleep_for(500ms);
    std::set<std::uint64_t> all = a.blocks;
    (void)b.fill();
    all.insert(b.blocks.begin(), b.blocks.end());
    EXPECT_EQ(all.size(), after - 1);
  });
}

TEST(Growth, ANodeLooksAtTheDeviceAgainBeforeItReportsNoSpace) {
  const std::uint64_t before = kArena + 50, after = 2 * kArena;
  Bed bed(1, before);
  bed.run([&] {
    Node a(bed, "a"), b(bed, "b");
    b.device.most = before * kBlockBytes;
    bed.disk.grow(after * kBlockBytes);
    while (b.space.fs_blocks() < after) rt::sleep_for(1ms);
    EXPECT_FALSE(*b.space.cluster_has_free(after - 1));
    b.device.most = UINT64_MAX;
    ASSERT_TRUE(b.space.commit_pending_frees());
    EXPECT_TRUE(*b.space.cluster_has_free(after - 1));
  });
}

TEST(Growth, AReaderLooksAtTheDeviceAgainBeforeItFails) {
  Bed bed(1, 2 * kArena);
  bed.run([&] {
    Node a(bed, "a");
    Buffer into = Buffer::scratch(kBlockBytes);
    const auto read = [&](std::uint64_t block) {
      return a.guarded.reader().read({0, block, 1}, into.span());
    };
    EXPECT_EQ(read(2 * kArena).error(), Reason::kCorrupt);
    bed.disk.grow(3 * kArena * kBlockBytes);
    EXPECT_TRUE(read(2 * kArena));
    a.device.most = kArena * kBlockBytes;
    EXPECT_EQ(read(kArena).error(), Reason::kWrongDevice);
  });
}

TEST(Growth, ADeviceThatShrankOrWasSwappedIsNotWritten) {
  const std::uint64_t size = 4 * kArena;
  Bed bed(rt::Runtime().random(), size);
  bed.run([&] {
    Node a(bed, "a");
    ASSERT_TRUE(a.space.reserve(10));
    const auto got = a.space.allocate(10, 0);
    const auto write = [&] {
      Buffer block = Buffer::allocate(kBlockBytes);
      const std::span<const std::byte> piece = block.span();
      return a.guarded.write(got[0].block, {&piece, 1});
    };
    ASSERT_TRUE(write());
    a.device.most = (size - 1) * kBlockBytes;
    rt::sleep_for(500ms);
    EXPECT_EQ(a.space.reserve(1).error(), Reason::kWrongDevice);
    EXPECT_EQ(write().error(), Reason::kWrongDevice);
    a.device.most = UINT64_MAX;
    rt::sleep_for(500ms);
    ASSERT_TRUE(a.space.reserve(1));
    ASSERT_TRUE(write());
    a.device.swapped = true;
    bed.disk.grow(2 * size * kBlockBytes);
    rt::sleep_for(500ms);
    EXPECT_EQ(write().error(), Reason::kWrongDevice);
    EXPECT_EQ(bed.size_in_etcd(), size);
    EXPECT_EQ(a.device.writes, 2);
  });
}

}  // namespace
}  // namespace etcfs::block
