// The device's worker threads: deadlines, killed fibers, the node lock and discards.
#include <fcntl.h>
#include <gtest/gtest.h>
#include <liburing.h>
#include <sys/socket.h>

#include <cstring>
#include <fstream>

#include "block/uring_device.h"
#include "block/uring_fallback.h"
#include "tests/contract/device_bed.h"
#include "tests/support/seccomp.h"

namespace etcfs::testing {
namespace {

using block::Buffer;
using block::UringDevice;

void in_fiber(const std::function<void()>& body) {
  rt::Runtime runtime;
  rt::Group group(runtime);
  group.spawn([&] {
    body();
    runtime.stop();
  });
  runtime.run();
}

// A socket stands in for the device, because a read from it blocks the only worker.
TEST(DeviceThreads, AWriteThatExpiresInTheQueueIsNotStarted) {
  int ends[2];
  ASSERT_EQ(::socketpair(AF_UNIX, SOCK_STREAM, 0, ends), 0);
  block::DeviceFile file;
  file.fd = block::Fd(ends[0]);
  const block::Fd peer(ends[1]);
  const rt::Runtime runtime;
  block::IoThreads threads(runtime, file, 1);
  char bytes[] = "-LT";
  iovec pieces[] = {{bytes, 1}, {bytes + 1, 1}, {bytes + 2, 1}};
  constexpr std::uint64_t kNoOffset = ~0ull;
  block::DeviceOp blocker{IORING_OP_READV, kNoOffset, 1, &pieces[0], 1};
  block::DeviceOp late{IORING_OP_WRITEV, kNoOffset, 1, &pieces[1], 1};
  block::DeviceOp timely{IORING_OP_WRITEV, kNoOffset, 1, &pieces[2], 1};
  threads.submit(blocker, Time::max());
  threads.submit(late, runtime.now() + 50ms);
  threads.submit(timely, runtime.now() + 3600s);
  std::this_thread::sleep_for(51ms);
  ASSERT_EQ(::write(peer.get(), "x", 1), 1);
  std::vector<bool> were_late;
  while (were_late.size() < 3) {
    threads.wait_for_completion();
    for (const auto& completion : threads.take_completions()) were_late.push_back(completion.late);
  }
  EXPECT_EQ(were_late, (std::vector<bool>{false, true, false}));
  char written[4] = {};
  EXPECT_EQ(::recv(peer.get(), written, 3, MSG_DONTWAIT), 1);
  EXPECT_STREQ(written, "T");
}

TEST(DeviceThreads, ADurableWriteFlushesWherePwritev2IsMissing) {
  const ImageFile image(kMiB);
  block::DeviceFile file;
  file.fd = block::Fd(::open(image.path().c_str(), O_RDWR | O_CLOEXEC));
  const auto write_at = [&](std::uint64_t offset, char byte) {
    const rt::Runtime runtime;
    block::IoThreads threads(runtime, file, 1);
    iovec piece{&byte, 1};
    block::DeviceOp op{IORING_OP_WRITEV, offset, 1, &piece, 1};
    op.durable = true;
    threads.submit(op, Time::max());
    threads.wait_for_completion();
    return threads.take_completions().at(0).result;
  };
  EXPECT_EQ(write_at(7, 'a'), 1);
  without_syscall(SYS_pwritev2, ENOSYS, [&] {
    EXPECT_EQ(write_at(8, 'b'), 1);
    without_syscall(SYS_fdatasync, EIO, [&] { EXPECT_EQ(write_at(0, 'c'), -EIO); });
  });
  without_syscall(SYS_pwritev2, EOPNOTSUPP, [&] { EXPECT_EQ(write_at(8, 'd'), -EOPNOTSUPP); });
  char written[3] = {};
  EXPECT_EQ(::pread(file.fd.get(), written, 2, 7), 2);
  EXPECT_STREQ(written, "ab");
}

TEST(DeviceThreads, KilledFibersLeaveNoRequestAndClosingFreesTheLock) {
  const ImageFile image(8 * kMiB);
  without_syscall(SYS_io_uring_setup, ENOSYS, [&] {
    in_fiber([&] {
      auto first = UringDevice::open(image.path(), {.allow_file = true});
      auto second = UringDevice::open(image.path(), {.allow_file = true});
      ASSERT_TRUE(first && second);
      UringDevice& device = **first;
      EXPECT_TRUE(*device.try_lock_node("a"));
      rt::Group writers(rt::Runtime::current());
      for (std::uint64_t i = 0; i < 200; i++) {
        writers.spawn([&, i] {
          Buffer buffer = Buffer::allocate(kBlockBytes);
          std::memset(buffer.data(), 1, buffer.size());
          const std::span<const std::byte> piece = buffer.span();
          EXPECT_TRUE(device.write(i * kBlockBytes, {&piece, 1}));
        });
      }
      rt::yield();
      writers.kill();
      EXPECT_EQ(device.requests_in_flight(), 0u);
      EXPECT_TRUE(device.flush());
      EXPECT_FALSE(*(*second)->try_lock_node("a"));
      (*first).reset();
      EXPECT_TRUE(*(*second)->try_lock_node("a"));
    });
  });
}

std::uint64_t discarded_bytes(const std::string& device) {
  constexpr int kDiscardSectorsField = 14;
  std::ifstream stat("/sys/block" + device.substr(device.rfind('/')) + "/stat");
  std::uint64_t sectors = 0;
  for (int i = 0; i < kDiscardSectorsField; i++) stat >> sectors;
  return sectors * 512;
}

TEST(DeviceThreads, ABlockDeviceReceivesDiscardCommands) {
  const ImageFile image(128 * kMiB);
  const LoopDevice loop(image);
  if (!loop.problem().empty()) GTEST_SKIP() << loop.problem();
  in_fiber([&] {
    auto device = UringDevice::open(loop.path(), {});
    ASSERT_TRUE(device);
    const std::uint64_t before = discarded_bytes(loop.path());
    EXPECT_TRUE((*device)->discard(kMiB, 100 * kMiB));
    EXPECT_EQ(discarded_bytes(loop.path()) - before, 100 * kMiB);
  });
}

}  // namespace
}  // namespace etcfs::testing
