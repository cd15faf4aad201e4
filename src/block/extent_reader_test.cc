#include "block/extent_reader.h"

#include <gtest/gtest.h>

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
    const auto read = reader.read_group({10, 4});
    EXPECT_TRUE(read && std::ranges::equal(read->data_of({7, 11, 2}),
                                           written.subspan(kBlockBytes, 2 * kBlockBytes)));
    EXPECT_TRUE(reader.read({7, 13, 1}, buffer.span()));
    EXPECT_EQ(buffer.data()[kBlockBytes - 1], std::byte{4});
    EXPECT_EQ(buffer.data()[kBlockBytes], std::byte{2});  // beyond the extent, so unchanged

    device.make_unreadable(12);
    EXPECT_EQ(reader.read_group({10, 4}).error(), Reason::kIo);
    EXPECT_EQ(reader.read_raw({12, 1}, buffer.span()).error(), Reason::kIo);
    runtime.stop();
  });
  runtime.run();
  EXPECT_EQ(group.size(), 0u);
}

}  // namespace
}  // namespace etcfs::block
