#include "block/extent_reader.h"

#include <gtest/gtest.h>
#include <xxhash.h>

#include <algorithm>

#include "sim/fakes/sim_device.h"

namespace etcfs::block {
namespace {

TEST(ExtentReader, PlansRequestsWithinTheLimits) {
  std::vector<meta::DeviceRange> requests;
  const auto plan = [&requests](std::uint64_t device_block, std::uint64_t blocks) {
    return ExtentGroup::plan(requests, {0, device_block, blocks},
                             {.gap_blocks = 2, .request_blocks = 10});
  };
  EXPECT_EQ(plan(10, 4), 0u);
  EXPECT_EQ(plan(11, 1), 0u);  // within the previous one
  EXPECT_EQ(plan(16, 4), 0u);
  EXPECT_EQ(plan(20, 1), 1u);  // the request is full
  EXPECT_EQ(plan(24, 1), 2u);  // the gap is too large
  EXPECT_EQ(requests, (std::vector<meta::DeviceRange>{{10, 10}, {20, 1}, {24, 1}}));
}

TEST(ExtentReader, ReturnsTheBlocksOfEachExtentOrTheDevicesError) {
  rt::Runtime runtime({.simulated = true, .seed = 1});
  sim::SimDisk disk(runtime, kMiB);
  rt::Group group(runtime, "test");
  group.spawn([&] {
    sim::SimDevice device(disk, "a");
    Buffer buffer = Buffer::allocate(4 * kBlockBytes);
    for (std::size_t i = 0; i < buffer.size(); ++i)
      buffer.data()[i] = static_cast<std::byte>(1 + i / kBlockBytes);
    const std::span<const std::byte> written = buffer.span();
    EXPECT_TRUE(device.write(10 * kBlockBytes, {&written, 1}));

    const ExtentReader reader(device);
    auto read = reader.read_group({10, 4});
    EXPECT_TRUE(read && std::ranges::equal(*reader.data_of(*read, {7, 11, 2}),
                                           written.subspan(kBlockBytes, 2 * kBlockBytes)));
    EXPECT_TRUE(reader.read({7, 13, 1}, buffer.span()));
    EXPECT_EQ(buffer.data()[kBlockBytes - 1], std::byte{4});
    EXPECT_EQ(buffer.data()[kBlockBytes], std::byte{2});  // beyond the extent, so unchanged

    device.make_unreadable(12);
    EXPECT_EQ(reader.read_group({10, 4}).error(), Reason::kMedia);
    EXPECT_EQ(reader.read_raw({12, 1}, buffer.span()).error(), Reason::kMedia);
    runtime.stop();
  });
  runtime.run();
  EXPECT_EQ(group.size(), 0u);
}

// The stored format depends on these values. The expected CRC comes from its definition.
TEST(SumTable, HasTheXxh3ValuesOfTheLibrarysPortableFunction) {
  std::array<std::byte, kBlockBytes> bytes{};
  for (std::size_t i = 0; i < bytes.size(); ++i) {
    bytes[i] = static_cast<std::byte>(i * i / 7 + 1);
    ASSERT_EQ(block_sum(meta::SumKind::kXxh3, bytes.data()),
              static_cast<std::uint32_t>(XXH3_64bits(bytes.data(), bytes.size())));
  }
}

TEST(SumTable, HasStandardCrc32cValuesThatDependOnTheWholeTable) {
  std::array<std::byte, kBlockBytes> bytes{};
  std::uint32_t expected = ~0U;
  for (std::size_t i = 0; i < bytes.size(); ++i) {
    bytes[i] = static_cast<std::byte>(i * i / 7);
    expected ^= static_cast<std::uint32_t>(bytes[i]);
    for (int bit = 0; bit < 8; ++bit) expected = expected >> 1 ^ (expected & 1 ? 0x82f63b78 : 0);
  }
  EXPECT_EQ(block_sum(meta::SumKind::kCrc32c, bytes.data()), ~expected);

  const SumTable table{1, 2, 3};
  SumTable read{};
  const std::uint32_t other_crc = encode_sum_table({1, 2, 4}, bytes.data());
  const std::uint32_t crc = encode_sum_table(table, bytes.data());
  EXPECT_EQ(bytes[4], static_cast<std::byte>(2 ^ crc));
  EXPECT_TRUE(decode_sum_table(bytes.data(), crc, read));
  EXPECT_EQ(read, table);
  EXPECT_FALSE(decode_sum_table(bytes.data(), other_crc, read));
  EXPECT_NE(read[0], 1U);
}

TEST(SumCache, KeepsTheTablesThatWereUsedLast) {
  SumCache cache(2);
  cache.insert({1, 10}, {1});
  cache.insert({2, 20}, {2});
  EXPECT_EQ(cache.find({2, 21}), nullptr);
  EXPECT_NE(cache.find({1, 10}), nullptr);
  cache.insert({3, 30}, {3});
  EXPECT_EQ(cache.find({2, 20}), nullptr);
  cache.insert({3, 31}, {4});
  EXPECT_EQ(cache.find({3, 30}), nullptr);
  EXPECT_NE(cache.find({1, 10}), nullptr);
}

}  // namespace
}  // namespace etcfs::block
