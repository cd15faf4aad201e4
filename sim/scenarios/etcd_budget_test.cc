// Nodes and tools on an etcd with a small quota. The alarm NOSPACE fails each of these scenarios.
#include <fmt/format.h>

#include "ctl/pacing/tool_kv.h"
#include "daemon/node.h"
#include "meta/schema/scrub.h"
#include "sim/fakes/sim_kv.h"
#include "sim/scenarios/fixture.h"
#include "volume/bulk_writer.h"

namespace etcfs::sim {
namespace {

constexpr std::uint64_t kSmallQuota = 2 * kMiB;

void on_small_etcd(const std::function<void(Cluster&)>& script) {
  const auto keep_fragments = [](daemon::NodeConfig& config) { config.fs.mover.rate = 0; };
  scenario({.operation_limit = 60s, .configure = keep_fragments, .etcd_quota = kSmallQuota},
           script);
}

int write_block(Mount& node, const File& file, std::uint64_t block, fs::WriteFlags flags = {}) {
  return node.write(file, block * kBlockBytes, std::string(kBlockBytes, 'w'), flags);
}

int set_attribute(Mount& node, const std::string& path, std::size_t bytes) {
  const Ino ino = node.stat(path).ino;
  const std::string value(bytes, 'v');
  return node.call("setxattr", [&] { return node.fs().setxattr({}, ino, "user.v", value, {}); });
}

std::uint64_t file_percent(Cluster& cluster) {
  return static_cast<std::uint64_t>(cluster.etcd().status().db_bytes) * 100 /
         cluster.options().etcd_quota;
}

TEST(EtcdBudget, EachKindOfChangeEndsAtItsOwnFill) {
  on_small_etcd([](Cluster& cluster) {
    constexpr int kPunch = FALLOC_FL_PUNCH_HOLE | FALLOC_FL_KEEP_SIZE;
    Mount& a = cluster.mount("a");
    const File file = a.open("image", O_RDWR | O_CREAT);
    ASSERT_EQ(a.write(file, 0, std::string(250 * kBlockBytes, 'f')), 0);
    ASSERT_EQ(a.fsync(file), 0);
    for (std::uint64_t block = 0; block < 100; block += 2)
      ASSERT_EQ(write_block(a, file, block), 0);
    ASSERT_EQ(a.fallocate(file, 0, 250 * kBlockBytes, 50 * kBlockBytes), 0);
    const auto fill = [&](double part) {
      EXPECT_EQ(a.fsync(file), 0);
      cluster.etcd().pad_to(part);
      rt::sleep_for(30s);
    };

    fill(0.83);
    EXPECT_EQ(a.create("new"), ENOSPC);
    EXPECT_EQ(write_block(a, file, 150), ENOSPC) << "splits an extent";
    EXPECT_EQ(a.fallocate(file, kPunch, 150 * kBlockBytes, kBlockBytes), ENOSPC);
    EXPECT_EQ(a.fallocate(file, FALLOC_FL_ZERO_RANGE, 150 * kBlockBytes, kBlockBytes), ENOSPC);
    EXPECT_EQ(write_block(a, file, 260), 0) << "preallocated";
    EXPECT_EQ(write_block(a, file, 300), 0) << "appends";
    EXPECT_EQ(a.rename("image", "renamed"), 0);

    fill(0.875);
    EXPECT_EQ(write_block(a, file, 270), ENOSPC);
    EXPECT_EQ(write_block(a, file, 301), ENOSPC);
    EXPECT_EQ(a.rename("renamed", "image"), ENOSPC);
    EXPECT_EQ(write_block(a, file, 160, {.writeback = true}), 0);

    fill(0.91);
    EXPECT_EQ(write_block(a, file, 2), 0) << "replaces an extent";
    EXPECT_EQ(a.fallocate(file, kPunch, 4 * kBlockBytes, kBlockBytes), 0);
    EXPECT_EQ(a.fsync(file), 0);
    a.close(file);
    const std::string data = cluster.mount("b").get("renamed");
    EXPECT_EQ(data.substr(150 * kBlockBytes, 1) + data.substr(160 * kBlockBytes, 1), "fw");
    EXPECT_EQ(a.unlink("renamed"), 0);
  });
}

TEST(EtcdBudget, AnotherNodeOverwritesInPlaceOnAFullEtcd) {
  scenario({.in_place = true, .etcd_quota = kSmallQuota}, [](Cluster& cluster) {
    Mount &a = cluster.mount("a"), &b = cluster.mount("b");
    a.put("image", std::string(100 * kBlockBytes, 'f'));
    ASSERT_EQ(a.syncfs(), 0);
    cluster.etcd().pad_to(0.88);
    rt::sleep_for(30s);
    const File file = b.open("image", O_RDWR);
    EXPECT_EQ(write_block(b, file, 100), ENOSPC);
    EXPECT_EQ(write_block(b, file, 50), 0);
    EXPECT_EQ(a.get("image").substr(50 * kBlockBytes - 1, 2), "fw");
  });
}

// Node A has the turn to compact, and sees no reason for it.
TEST(EtcdBudget, ANodeThatAloneFindsEtcdFullCompactsItself) {
  on_small_etcd([](Cluster& cluster) {
    const auto delete_padding = [&](std::int64_t keys) {
      const auto first = cluster.etcd().range({"padding/", "padding0", keys}, {});
      cluster.etcd().txn({.success = {meta::DeleteOp{"padding/", first->kvs.back().key}}});
    };
    Mount& b = cluster.mount("b");
    cluster.etcd().pad_to(0.82);
    rt::sleep_for(30s);
    delete_padding(100);
    rt::sleep_for(30s);
    Mount& a = cluster.mount("a");
    ASSERT_EQ(a.create("a"), 0);
    ASSERT_EQ(b.create("b"), ENOSPC);
    delete_padding(200);
    rt::sleep_for(30s);
    EXPECT_EQ(b.create("b"), 0);
  });
}

TEST(EtcdBudget, MappedPagesAreAcceptedWhenTheLeaseEnds) {
  on_small_etcd([](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    const File file = a.open("image", O_RDWR | O_CREAT);
    ASSERT_EQ(a.truncate(file, kGiB), 0);
    ASSERT_EQ(write_block(a, file, 0) + a.fsync(file), 0);
    cluster.etcd().pad_to(0.9);
    cluster.etcd().restrict_clients(1000s);
    rt::sleep_for(1100ms);
    a.kv().set_partitioned(true);
    for (std::uint64_t n = 1; n < 500; ++n)
      ASSERT_EQ(write_block(a, file, 100 * n, {.writeback = true}), 0);
    a.crash();
  });
}

TEST(EtcdBudget, HistoryDelaysChangesAndRefusesNone) {
  for (const bool restricted : {false, true})
    on_small_etcd([restricted](Cluster& cluster) {
      if (restricted) cluster.etcd().restrict_clients(5s);
      Mount& a = cluster.mount("a");
      ASSERT_EQ(a.create("file"), 0);
      for (std::size_t n = 0; n < 3 * kSmallQuota / 10'000; ++n) {
        ASSERT_EQ(set_attribute(a, "file", 10'000 + n), 0);
        ASSERT_EQ(a.syncfs(), 0);
      }
      EXPECT_LT(file_percent(cluster), 88U);
    });
}

TEST(EtcdBudget, WithFiveMinutesOfRetentionAWriterSlowsDownWithoutStopping) {
  scenario({.operation_limit = 10s, .etcd_quota = 64 * kMiB}, [](Cluster& cluster) {
    cluster.etcd().restrict_clients(300s);
    Mount& a = cluster.mount("a");
    ASSERT_EQ(a.create("file"), 0);
    for (const Time end = rt::now() + 700s; rt::now() < end;) {
      ASSERT_EQ(set_attribute(a, "file", 20'000), 0);
      ASSERT_EQ(a.syncfs(), 0);
    }
    EXPECT_GT(file_percent(cluster), 70U);
  });
}

TEST(EtcdBudget, ACloneThatDoesNotFitIsRefusedBeforeItStarts) {
  on_small_etcd([](Cluster& cluster) {
    using meta::ControlOperation;
    Mount& a = cluster.mount("a");
    const VolumeId volume = a.create_volume("v");
    for (int n = 0; n < 14; ++n) {
      ASSERT_EQ(a.create(fmt::format("v/{}", n)), 0);
      ASSERT_EQ(set_attribute(a, fmt::format("v/{}", n), 20'000), 0);
    }
    const auto made =
        a.control({.operation = ControlOperation::kCreateSnapshot, .name = "s", .volume = volume});
    const auto clone = [&](const char* name) {
      return a
          .try_control({.operation = ControlOperation::kCloneVolume,
                        .parent = kRootIno,
                        .name = name,
                        .snapshot = made.snapshots.at(0).id})
          .error;
    };
    for (int n = 0; n < 45; ++n) ASSERT_EQ(set_attribute(a, "v/0", 20'000) + a.syncfs(), 0);
    EXPECT_EQ(clone("first"), 0) << "only history is in its way";
    rt::sleep_for(2s);
    EXPECT_EQ(clone("second"), ENOSPC);
    EXPECT_EQ(a.create("new"), 0);
  });
}

TEST(EtcdBudget, LargeValuesDoNotGrowAFileWithScatteredFreePagesToTheQuota) {
  scenario({.operation_limit = 60s, .etcd_quota = 8 * kMiB}, [](Cluster& cluster) {
    cluster.etcd().pad_to(0.75);
    std::size_t seen = 0;
    for (const meta::KeyValue& stored : cluster.etcd().dump())
      if (stored.key.starts_with("padding/") && seen++ / 6 % 2 == 0)
        cluster.etcd().txn({.success = {meta::DeleteOp{stored.key}}});
    ASSERT_TRUE(cluster.etcd().compact(cluster.etcd().revision()));
    Mount& a = cluster.mount("a");
    rt::sleep_for(30s);
    int error = 0;
    for (int n = 0; error == 0; ++n) {
      error = a.create(std::to_string(n));
      if (error == 0) error = set_attribute(a, std::to_string(n), 30'000);
    }
    EXPECT_EQ(error, ENOSPC);
    EXPECT_LT(cluster.etcd().status().db_used_bytes, std::int64_t{6 * kMiB});
    cluster.etcd().defragment();
    rt::sleep_for(5s);
    EXPECT_EQ(a.create("new"), 0);
  });
}

// Each large record shares its pages with an old version of the node's sequence number.
TEST(EtcdBudget, ACompactionDoesNotCopyAllRecordsAtOnce) {
  scenario({.operation_limit = 60s, .etcd_quota = 8 * kMiB}, [](Cluster& cluster) {
    Mount& a = cluster.mount("a");
    int error = 0;
    for (int n = 0; error == 0; ++n) {
      error = a.create(std::to_string(n));
      if (error == 0) error = set_attribute(a, std::to_string(n), 60'000);
      ASSERT_EQ(a.syncfs(), 0);
    }
    EXPECT_EQ(error, ENOSPC);
  });
}

// Small deletions make a compaction copy the large records beside them.
void churn_large_records(Cluster& cluster,
                         const std::function<int(Mount&, const std::string&)>& make) {
  Mount* node = &cluster.mount("a");
  std::vector<std::string> names;
  for (int round = 0, n = 0; round < 4; ++round) {
    const std::size_t before = names.size();
    int error = 0;
    while (error == 0) error = make(*node, names.emplace_back(std::to_string(n++)));
    EXPECT_EQ(error, ENOSPC);
    EXPECT_GT(names.size(), before + 1) << "deleting has made room";
    if (node->lookup(names.back()) != 0) names.pop_back();
    if (round == 1) {  // a node that has written none of the records
      ASSERT_EQ(node->unmount(), 0);
      node = &cluster.mount("b");
    }
    for (std::size_t left = names.size() / 3; left > 0; --left) {
      std::swap(names[random_below(names.size())], names.back());
      ASSERT_EQ(node->unlink(names.back()), 0);
      names.pop_back();
    }
    rt::sleep_for(20s);
  }
  EXPECT_LT(file_percent(cluster), 95U);
}

TEST(EtcdBudget, DeletingAmongLargeAttributesLeavesRoomForTheCompaction) {
  for (const std::uint64_t mib : {10U, 12U, 24U, 32U})
    scenario({.operation_limit = 60s, .etcd_quota = mib * kMiB}, [](Cluster& cluster) {
      churn_large_records(cluster, [](Mount& node, const std::string& name) {
        constexpr std::array<std::size_t, 5> kSizes{1500, 3000, 9000, 30'000, 60'000};
        const int error = node.create(name);
        return error != 0 ? error : set_attribute(node, name, kSizes[random_below(kSizes.size())]);
      });
    });
}

TEST(EtcdBudget, DeletingAmongLongSymbolicLinksLeavesRoomForTheCompaction) {
  scenario({.operation_limit = 60s, .etcd_quota = 4 * kMiB}, [](Cluster& cluster) {
    churn_large_records(cluster, [](Mount& node, const std::string& name) {
      return node.symlink(std::string(4000, 't'), name);
    });
  });
}

TEST(EtcdBudget, TheScrubberKeepsNoJournalInANearlyFullEtcd) {
  const auto configure = [](daemon::NodeConfig& config) {
    config.scrub = cluster::scrub::Options{.interval = 5s};
  };
  for (const double fill : {0.5, 0.75}) {
    bool journalled = false;
    scenario({.configure = configure, .etcd_quota = kSmallQuota}, [&](Cluster& cluster) {
      cluster.etcd().pad_to(fill);
      cluster.etcd().set_observer([&, key = meta::scrub_key(cluster.keys()) + "/"](auto& event) {
        journalled = journalled || event.kv.key.starts_with(key);
      });
      cluster.mount("a").put("file", "data");
      rt::sleep_for(60s);
      const auto state = cluster.etcd().range({meta::scrub_key(cluster.keys())}, {});
      EXPECT_TRUE(meta::scrub_state_of(*state).last);
    });
    EXPECT_EQ(journalled, fill < 0.7);
  }
}

TEST(EtcdBudget, AToolCompactsItsHistoryAndStopsBeforeTheQuota) {
  on_small_etcd([](Cluster& cluster) {
    rt::Group group(rt::Runtime::current(), "tool");
    SimKv connection(cluster.etcd(), group);
    meta::Budget budget;
    ctl::ToolKv kv(connection, budget, cluster.keys(), {});
    const auto store = [&](unsigned distinct_keys) -> Result<void> {
      volume::BulkWriter writer(kv, 128, {}, [] { return Result<void>(); });
      for (unsigned n = 0; n < 5000; ++n)
        ETCFS_CHECK(writer.put(std::to_string(n % distinct_keys), std::string(1000, 'v')));
      return writer.finish();
    };
    EXPECT_TRUE(store(200));
    EXPECT_EQ(store(5000).error(), Reason::kMetadataFull);
    EXPECT_LT(file_percent(cluster), 95U);
  });
}

}  // namespace
}  // namespace etcfs::sim
