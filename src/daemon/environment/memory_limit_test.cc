#include "daemon/environment/memory_limit.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>

#include "base/units.h"

namespace etcfs::daemon {
namespace {

TEST(MemoryLimit, IsTheLowestOfTheCgroupAndItsAncestors) {
  const std::filesystem::path top = testing::TempDir() + "cgroups-" + std::to_string(::getpid());
  const auto put = [&](const std::string& file, const char* text) {
    std::filesystem::create_directories((top / file).parent_path());
    std::ofstream(top / file) << text;
  };
  put("v2/slice/memory.max", "5000\n");
  put("v2/slice/unit/memory.max", "max\n");
  put("v2/slice/throttled/memory.high", "4000\n");
  put("v1/memory.stat", "cache 1\nhierarchical_memory_limit 3000\n");
  const std::vector<input::Mount> mounts{
      {.mountpoint = top / "v2", .type = "cgroup2", .root = "/"},
      {.mountpoint = top / "v1", .type = "cgroup", .root = "/pods/a:b"}};
  EXPECT_EQ(cgroup_memory_limit("0::/\n", mounts), kNoMemoryLimit);
  EXPECT_EQ(cgroup_memory_limit("0::/slice/unit\n", mounts), 5000U);
  EXPECT_EQ(cgroup_memory_limit("0::/slice/throttled\n", mounts), 4000U);
  EXPECT_EQ(cgroup_memory_limit("5:cpu:/pods/a:b\n4:memory:/other\n", mounts), kNoMemoryLimit);
  EXPECT_EQ(cgroup_memory_limit("4:memory:/pods/a:b\n0::/slice\n", mounts), 3000U);
  std::filesystem::remove_all(top);
}

TEST(MemoryLimit, LowersOnlyTheCachesThatDoNotFit) {
  const CacheSizes usual{256 * kMiB, 400'000};
  EXPECT_EQ(fit_to_memory(usual, kNoMemoryLimit), usual);
  EXPECT_EQ(fit_to_memory(usual, 1200 * kMiB), usual);
  EXPECT_EQ(fit_to_memory(usual, 256 * kMiB), (CacheSizes{32 * kMiB, 62'914}));
  EXPECT_EQ(fit_to_memory({8 * kMiB, SIZE_MAX}, 256 * kMiB), (CacheSizes{8 * kMiB, 157'286}));
  EXPECT_EQ(fit_to_memory({kGiB, 0}, 256 * kMiB), (CacheSizes{48 * kMiB, 0}));
  EXPECT_EQ(fit_to_memory(usual, kMiB), fit_to_memory(usual, 160 * kMiB));
  EXPECT_TRUE(check_memory_limit(160 * kMiB));
  EXPECT_FALSE(check_memory_limit(159 * kMiB));
}

}  // namespace
}  // namespace etcfs::daemon
