// What the users of one volume can store in etcd besides their files.
#include <fmt/format.h>

#include "daemon/node.h"
#include "fs/volumes/lock_budget.h"
#include "meta/paged_range.h"
#include "meta/schema/volume_keys.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

using fs::LockBudget;
using fs::LockRequest;
using Operation = meta::ControlOperation;

LockRequest bytes(std::uint64_t start, std::uint64_t end,
                  LockRequest::Type type = LockRequest::Type::kRead) {
  return {.type = type, .start = start, .end = end, .owner = 1};
}

// Locks separate ranges of the files until a request fails, and returns the number of locks.
std::int64_t lock_until_refused(Mount& node, const std::vector<File>& files) {
  for (std::size_t n = 0; n < 3 * LockBudget::kFreeLocks; ++n) {
    const std::uint64_t start = n / files.size() * 10;
    if (const int error = node.lock(files[n % files.size()], bytes(start, start + 2))) {
      EXPECT_EQ(error, ENOLCK);
      return static_cast<std::int64_t>(n);
    }
  }
  return -1;
}

TEST(Tenant, LocksInAVolumeAndItsSnapshotsStopAtTheirBudget) {
  static constexpr std::int64_t kBudget = LockBudget::kFreeLocks + 500;
  scenario({}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    const VolumeId volume = a.create_volume("tenant", kBudget * LockBudget::kLockBytes);
    a.create_volume("other", kMiB);
    std::vector<File> files(200);
    for (std::size_t n = 0; n < files.size(); ++n)
      files[n] = a.open(fmt::format("tenant/{}", n), O_RDWR | O_CREAT);
    a.control({.operation = Operation::kCreateSnapshot, .name = "s", .volume = volume});
    const File in_snapshot = a.open("tenant/.snapshots/s/0", O_RDONLY);

    EXPECT_EQ(lock_until_refused(a, files), kBudget);
    EXPECT_EQ(a.lock(in_snapshot, bytes(0, 0)), ENOLCK);
    EXPECT_EQ(a.lock(files[0], bytes(1, 1, LockRequest::Type::kUnlock)), ENOLCK) << "a split";
    EXPECT_EQ(a.lock(files[0], bytes(0, 2, LockRequest::Type::kWrite)), 0) << "no further lock";
    EXPECT_EQ(a.lock(a.open("other/file", O_RDWR | O_CREAT), bytes(0, 0)), 0);
    EXPECT_EQ(a.lock(a.open("outside", O_RDWR | O_CREAT), bytes(0, 0)), 0);

    EXPECT_EQ(a.lock(files[0], bytes(0, 2, LockRequest::Type::kUnlock)), 0);
    EXPECT_EQ(a.lock(in_snapshot, bytes(0, 0)), 0);
    EXPECT_EQ(a.lock(files[0], bytes(0, 2)), ENOLCK);
    a.control({.operation = Operation::kResizeVolume, .volume = volume, .max_metadata = 0});
    EXPECT_EQ(a.lock(files[0], bytes(0, 2)), 0);
  });
}

TEST(Tenant, LocksThatARejoinTakesBackCountAgainstTheBudget) {
  scenario({.rejoin = true, .operation_limit = 60s}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    cluster.mount("b");
    a.create_volume("tenant", LockBudget::kFreeLocks * LockBudget::kLockBytes);
    ASSERT_EQ(a.mkdir("tenant/d"), 0);
    std::vector<File> files(100);
    for (std::size_t n = 0; n < files.size(); ++n)
      files[n] = a.open(fmt::format("tenant/{}", n), O_RDWR | O_CREAT);
    const File elsewhere = a.open("tenant/d/file", O_RDWR | O_CREAT);
    ASSERT_EQ(lock_until_refused(a, files), LockBudget::kFreeLocks);
    ASSERT_EQ(a.syncfs(), 0);
    a.kv().set_partitioned(true);
    rt::sleep_for(5s);
    a.kv().set_partitioned(false);
    a.await_rejoin(1);
    ASSERT_EQ(a.losses().locks, 0U);
    EXPECT_EQ(a.lock(elsewhere, bytes(0, 0)), ENOLCK);
  });
}

// Each deleted link stores its file's record again.
TEST(Tenant, DeletingTheLinksOfLargeInodesDoesNotFillEtcd) {
  constexpr std::int64_t kQuota = 4 * kMiB;
  constexpr int kFiles = 16;
  const auto configure = [](daemon::NodeConfig& config) { config.etcd.quota_bytes = kQuota; };
  scenario({.configure = configure}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    const VolumeId volume = a.create_volume("tenant");
    for (int file = 0; file < kFiles; ++file) {
      const std::string path = fmt::format("tenant/{}", file);
      ASSERT_EQ(a.create(path), 0);
      for (int link = 0; link < 50; ++link)
        ASSERT_EQ(a.link(path, fmt::format("tenant/link {} of {}", link, file)), 0);
      const Ino ino = a.stat(path).ino;
      const std::string value(60'000, 'v');
      ASSERT_EQ(a.call("setxattr", [&] { return a.fs().setxattr({}, ino, "user.v", value, {}); }),
                0);
      rt::sleep_for(5s);
    }
    a.control({.operation = Operation::kRemoveVolume, .volume = volume});
    const std::string key = meta::VolumeKeys(cluster.keys()).volume(volume);
    std::int64_t largest = 0;
    for (const Time end = rt::now() + 3600s; !cluster.etcd().range({key}, {})->kvs.empty();) {
      ASSERT_LT(rt::now(), end);
      largest = std::max(largest, cluster.etcd().status().db_bytes);
      rt::sleep_for(20ms);
    }
    EXPECT_LT(largest, kQuota / 10 * 9);
  });
}

TEST(Tenant, OnlyWritesThatCanBeRefusedInTimeStopAtTheMetadataLimit) {
  scenario({}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    const VolumeId volume = a.create_volume("tenant");
    const File file = a.open("tenant/file", O_RDWR | O_CREAT);
    for (std::uint64_t extent = 0; extent < 20; ++extent)
      ASSERT_EQ(a.fallocate(file, 0, extent * 16 * kBlockBytes, 8 * kBlockBytes), 0);
    ASSERT_EQ(a.fsync(file), 0);
    a.control({.operation = Operation::kResizeVolume, .volume = volume, .max_metadata = 1});

    EXPECT_EQ(a.write(file, 2 * kBlockBytes, "written"), EDQUOT);
    EXPECT_EQ(a.fallocate(file, FALLOC_FL_ZERO_RANGE, 2 * kBlockBytes, kBlockBytes), 0);
    EXPECT_EQ(a.write(file, 2 * kBlockBytes, "mapped", {.writeback = true}), 0);
    EXPECT_EQ(a.fsync(file), 0);
    EXPECT_EQ(a.read(file, 2 * kBlockBytes, 6), "mapped");

    a.control({.operation = Operation::kRemoveVolume, .volume = volume});
    EXPECT_EQ(a.write(file, 5 * kBlockBytes, "overwrite"), 0);
    EXPECT_EQ(a.write(file, 10 * kBlockBytes, "hole"), ESTALE);
    a.close(file);
  });
}

TEST(Tenant, MappedOverwritesStopAtTwiceTheMetadataLimit) {
  static constexpr std::int64_t kLimit = 16 * kKiB, kBound = 2 * kLimit + fs::kMappedCredit;
  static constexpr std::int64_t kPerStore = 2 * meta::kExtentUsage, kStores = kBound / kPerStore;
  static constexpr std::int64_t kPerSync = 100;
  scenario({}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    a.create_volume("tenant", kLimit);
    const File file = a.open("tenant/file", O_RDWR | O_CREAT);
    ASSERT_EQ(a.fallocate(file, 0, 0, 2 * (kStores + 2 * kPerSync) * kBlockBytes), 0);
    std::uint64_t block = 0;
    const auto store_and_sync = [&] {
      for (std::int64_t n = 0; n < kPerSync; ++n, block += 2)
        EXPECT_EQ(a.write(file, block * kBlockBytes, "mapped", {.writeback = true}), 0);
      return a.fsync(file);
    };
    for (std::int64_t stored = 0; stored < kStores; stored += kPerSync)
      ASSERT_EQ(store_and_sync(), 0) << stored;
    EXPECT_EQ(store_and_sync(), EDQUOT);
    a.close(file);
  });
}

std::vector<std::string> family_ranges(Cluster& cluster, VolumeId volume) {
  const std::string prefix = meta::VolumeKeys(cluster.keys()).family_blocks(volume);
  const auto records = cluster.etcd().range({prefix, meta::prefix_end(prefix)}, {});
  std::vector<std::string> values;
  for (const meta::KeyValue& stored : records->kvs) values.push_back(stored.value);
  return values;
}

std::string range_of(std::uint64_t blocks, std::uint64_t spare_blocks) {
  return encode(
      meta::VolumeFamilies{blocks * meta::kFamilyBlock, spare_blocks * meta::kFamilyBlock});
}

TEST(Tenant, RemovedDirectoriesLeaveFewRecords) {
  scenario({}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    const VolumeId volume = a.create_volume("tenant", kMiB);
    for (std::uint64_t n = 0; n < 4 * meta::kFamilyBlock; ++n) {
      ASSERT_EQ(a.mkdir("tenant/d"), 0);
      ASSERT_EQ(a.rmdir("tenant/d"), 0);
    }
    EXPECT_EQ(family_ranges(cluster, volume),
              (NameList{range_of(1, 0), range_of(1, 0), range_of(2, 0), range_of(4, 3)}));
  });
}

TEST(Tenant, RestartsLeaveFewRecords) {
  scenario({.journal = true}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    const VolumeId volume = a.create_volume("tenant", kMiB);
    for (int n = 0; n < 10; ++n) {
      Mount& b = cluster.mount("b");
      a.restart();
      ASSERT_EQ(a.mkdir(fmt::format("tenant/a{}", n)), 0);
      ASSERT_EQ(b.mkdir(fmt::format("tenant/b{}", n)), 0);
      ASSERT_EQ(b.unmount(), 0);
    }
    EXPECT_EQ(family_ranges(cluster, volume),
              (NameList{range_of(1, 0), range_of(1, 0), range_of(2, 0), range_of(4, 0),
                        range_of(8, 0), range_of(16, 11)}));
  });
}

}  // namespace
}  // namespace etcfs::sim
