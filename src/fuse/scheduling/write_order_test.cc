#include "fuse/scheduling/write_order.h"

#include <gtest/gtest.h>

#include <array>
#include <string>

namespace etcfs::fuse {
namespace {

struct DirectWrite {
  DirectWrite(std::uint64_t unique, std::uint64_t handle, std::uint64_t offset)
      : header{.opcode = FUSE_WRITE, .unique = unique},
        in{.fh = handle, .offset = offset, .size = 10, .write_flags = FUSE_WRITE_LOCKOWNER} {}

  fuse_in_header header;
  fuse_write_in in;
};

TEST(WriteOrder, OnlyAWriteThatContinuesAnEarlierOneWaits) {
  rt::Runtime runtime;
  rt::Group fibers(runtime, "requests");
  WriteOrder order;
  // Three parts, a write elsewhere, and one of another descriptor.
  const std::array<DirectWrite, 5> writes{
      {{2, 1, 0}, {4, 1, 10}, {6, 1, 20}, {8, 1, 50}, {10, 2, 10}}};
  std::string stored;
  for (const DirectWrite& write : writes) order.add(write.header);
  for (std::size_t n = writes.size(); n-- > 0;)
    fibers.spawn([&, n] {
      while (!order.has_turn(writes[n].header)) order.wait();
      stored += std::to_string(n);
      order.remove(writes[n].header);
      if (stored.size() == writes.size()) runtime.stop();
    });
  runtime.run();
  EXPECT_EQ(stored, "43012");
}

}  // namespace
}  // namespace etcfs::fuse
