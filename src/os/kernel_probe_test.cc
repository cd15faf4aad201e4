#include "os/kernel_probe.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/mman.h>
#include <unistd.h>

#include "os/kernel_stack.h"
#include "os/loop_device.h"

namespace etcfs::os {
namespace {

// Mainline kernels have each feature from a certain protocol version on. Vendors add some earlier.
TEST(KernelProbe, FindsWhatTheProtocolVersionPromises) {
  const Result<KernelSupport> kernel = probe_kernel();
  ASSERT_TRUE(kernel) << kernel.message();
  const unsigned minor = kernel->fuse_minor;
  EXPECT_GE(minor, 32U);
  EXPECT_GE(kernel->skips_killpriv, minor >= 33);
  EXPECT_GE(kernel->sends_tmpfile, minor >= 37);
  EXPECT_GE(kernel->expires_names, minor >= 39);
  EXPECT_GE(kernel->maps_direct, minor >= 39);
  EXPECT_GE(kernel->sends_statx, minor >= 39);
  EXPECT_GE(kernel->prunes, minor >= 45);
  EXPECT_EQ(kernel->shows_stacks, !KernelStack::of(::gettid()).empty());
}

TEST(LoopDevice, ShowsItsFileAndOpensByNumber) {
  const Fd file(::memfd_create("backing", MFD_CLOEXEC));
  const std::string content(4096, 'x');
  ASSERT_EQ(::write(file.get(), content.data(), content.size()), 4096);
  const Result<LoopDevice> loop = attach_loop_device(file);
  ASSERT_TRUE(loop) << loop.message();
  const Result<Fd> again = open_block_device(loop->number, O_RDONLY);
  ASSERT_TRUE(again) << again.message();
  std::string read(4096, ' ');
  EXPECT_EQ(::read(again->get(), read.data(), read.size()), 4096);
  EXPECT_EQ(read, content);
}

}  // namespace
}  // namespace etcfs::os
