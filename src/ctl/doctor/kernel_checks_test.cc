#include "ctl/doctor/kernel_checks.h"

#include <gtest/gtest.h>

namespace etcfs::ctl::doctor {
namespace {

constexpr os::KernelSupport kComplete{45,   true, true, true,  true, true,
                                      true, true, true, false, true};
constexpr os::KernelSupport kOldest{.fuse_minor = 32, .allows_writer = true};

// The names of the checks that have not passed.
std::string lacking(const Result<os::KernelSupport>& kernel, std::optional<MountKind> mount = {}) {
  Checks checks;
  check_kernel_features(kernel, mount, checks);
  std::string names;
  for (const Check& check : checks)
    if (check.level != Level::kOk) names += (names.empty() ? "" : " ") + check.name;
  return names;
}

TEST(KernelChecks, ListEachMissingFeature) {
  EXPECT_EQ(lacking(kComplete), "");
  EXPECT_EQ(lacking(kOldest),
            "name-expiry killpriv direct-mmap async-direct-io inode-eviction tmpfile birth-time "
            "kernel-stacks");
  EXPECT_EQ(lacking(invalid("not permitted")), "sync");
}

TEST(KernelChecks, SyncNeedsSyncfsOrABarrier) {
  os::KernelSupport kernel = kComplete;
  EXPECT_EQ(lacking(kernel, MountKind{}), "");
  EXPECT_EQ(lacking(kernel, MountKind{.fuseblk = false}), "sync");
  kernel.sends_syncfs = false;
  EXPECT_EQ(lacking(kernel), "sync");
  kernel.allows_writer = true;
  EXPECT_EQ(lacking(kernel), "");
  EXPECT_EQ(lacking(kernel, MountKind{}), "sync");
  EXPECT_EQ(lacking(kernel, MountKind{.has_barrier = true}), "");
}

}  // namespace
}  // namespace etcfs::ctl::doctor
