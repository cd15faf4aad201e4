// The gauges of volumes, and their cost, on the simulated etcd.
#include "cluster/monitoring/storage_monitor.h"

#include <fmt/format.h>
#include <gtest/gtest.h>

#include <sstream>

#include "base/metrics.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::cluster {
namespace {

class StorageGauges : public testing::Test {
 protected:
  using Series = std::map<std::string, double>;                           // by one label, or ""
  static constexpr std::int64_t kHour = 3600, kMonday = 2900 * 168 - 72;  // in hours

  void put(const std::string& key, const std::string& value) {
    ASSERT_TRUE(server_.txn({.success = {meta::PutOp{key, value}}}).done());
  }

  void add_volume(std::uint64_t id, meta::Volume record, meta::Amount usage = {}) {
    record.parent = kRootIno;
    put(volume_keys_.volume(VolumeId{id}), meta::encode(record));
    put(volume_keys_.folded_usage(VolumeId{id}), meta::encode(usage));
  }

  SnapshotId add_snapshot(std::uint64_t volume, meta::Snapshot record) {
    record.name = "s";
    record.volume = VolumeId{volume};
    record.families = record.manifest_bytes = 1;
    put(volume_keys_.snapshot(SnapshotId{--snapshot_}), meta::encode(record));
    return SnapshotId{snapshot_};
  }

  void add_job(meta::JobKind kind, Family number) {
    put(volume_keys_.job(kind, number), meta::encode(meta::Job{"a", Epoch{1}}));
  }

  static meta::ReplicaMark mark(std::uint64_t link, meta::ReplicaState state, std::int64_t taken) {
    return {.link = link, .id = 1, .state = state, .taken = taken};
  }

  // `body` starts after the first update.
  void monitor(std::optional<std::size_t> listed, const std::function<void()>& body) {
    rt::Group group(runtime_, "test");
    runtime_.spawn(group, [&] {
      {
        sim::SimKv kv(server_, group);
        const StorageMonitor monitor(kv, keys_, listed);
        rt::sleep_for(2s);
        body();
      }
      runtime_.stop();
    });
    runtime_.run();
  }

  static Series gauge(const std::string& name, const std::string& by = "volume") {
    Series found;
    std::istringstream page(metrics::text("f", "a"));
    for (std::string line; std::getline(page, line);) {
      if (!line.starts_with("etcfs_" + name + '{')) continue;
      const std::size_t label = line.find(by + "=\""), begin = label + by.size() + 2;
      found[label == line.npos ? "" : line.substr(begin, line.find('"', begin) - begin)] =
          std::stod(line.substr(line.rfind(' ')));
    }
    return found;
  }

  rt::Runtime runtime_{{.simulated = true, .seed = 7}};
  sim::SimKvServer server_{runtime_};
  const meta::Keys keys_{"t"};
  const meta::VolumeKeys volume_keys_{keys_};
  std::uint64_t snapshot_ = meta::kFirstSnapshot.v;
};

TEST_F(StorageGauges, CountOnlyLiveVolumesAndLastingSnapshots) {
  add_volume(20, {.name = "home", .limit = {.blocks = 100}, .lineage = VolumeId{10}}, {30, 2});
  put(volume_keys_.usage(VolumeId{20}, "a", Epoch{1}), meta::encode(meta::Amount{20, 1}));
  put(volume_keys_.allowance(VolumeId{20}, "a", Epoch{1}), meta::encode(meta::Allowance{{70, 9}}));
  add_volume(10, {.name = "home", .replaced = true}, {99, 9});
  add_volume(30, {.name = "removed"});
  add_job(meta::JobKind::kReclaim, VolumeId{30});
  put(volume_keys_.volume(VolumeId{40}), "\xff damaged");
  add_snapshot(10, {.created = 100});
  add_snapshot(10, {.created = 200, .removed = true});
  add_job(meta::JobKind::kTemporary, add_snapshot(10, {.created = 300}));
  add_snapshot(0, {.created = 400});
  monitor(100, [] {
    EXPECT_EQ(gauge("volume_used_bytes"), (Series{{"home", 50 * 4096}}));
    EXPECT_EQ(gauge("volume_limit_bytes"), (Series{{"home", 100 * 4096}}));
    EXPECT_EQ(gauge("volume_used_inodes"), (Series{{"home", 3}}));
    EXPECT_EQ(gauge("volume_last_snapshot_timestamp_seconds"), (Series{{"home", 100}}));
    EXPECT_EQ(gauge("fullest_volume_ratio"), (Series{{"", 0.5}}));
    EXPECT_EQ(gauge("volumes"), (Series{{"", 1}}));
    EXPECT_EQ(gauge("snapshots"), (Series{{"", 1}}));
    for (const char* absent :
         {"volume_limit_inodes", "volume_used_metadata_bytes",
          "volume_snapshot_due_timestamp_seconds", "stalest_replica_timestamp_seconds"})
      EXPECT_EQ(gauge(absent), Series{}) << absent;
  });
}

TEST_F(StorageGauges, ASnapshotIsDueWhenTheShortestPeriodEnds) {
  add_volume(10, {.name = "hourly", .schedule = {.hourly = 1, .weekly = 1}});
  add_volume(20, {.name = "daily", .schedule = {.daily = 1}});
  add_volume(30, {.name = "weekly", .schedule = {.weekly = 1}});
  add_volume(40, {.name = "never", .created = 5, .schedule = {.daily = 1}});
  for (const std::uint64_t volume : {10, 20, 30})
    add_snapshot(volume, {.scheduled_hour = kMonday + 30});
  add_snapshot(10, {.created = (kMonday + 40) * kHour});
  monitor(100, [] {
    EXPECT_EQ(gauge("volume_snapshot_due_timestamp_seconds"),
              (Series{{"hourly", (kMonday + 31) * kHour},
                      {"daily", (kMonday + 48) * kHour},
                      {"weekly", (kMonday + 168) * kHour},
                      {"never", 5}}));
    EXPECT_EQ(gauge("earliest_snapshot_due_timestamp_seconds"), (Series{{"", 5}}));
  });
}

TEST_F(StorageGauges, AVolumeIsAsStaleAsItsStalestLink) {
  using enum meta::ReplicaState;
  add_volume(10, {.name = "source"});
  add_snapshot(10, {.replica = mark(1, kSent, 100)});
  add_snapshot(10, {.replica = mark(1, kSent, 200)});
  add_snapshot(10, {.replica = mark(1, kSending, 400)});
  add_snapshot(10, {.replica = mark(2, kSent, 300)});
  add_volume(20, {.name = "copy", .replica = {.copy_of = 3}});
  add_snapshot(20, {.usage = {7, 3}, .replica = mark(3, kReceived, 500)});
  add_volume(21, {.name = "empty", .created = 210, .replica = {.copy_of = 6}});
  add_volume(22, {.name = "relay", .replica = {.copy_of = 7}});
  add_snapshot(22, {.replica = mark(7, kReceived, 900)});
  add_snapshot(22, {.replica = mark(8, kSent, 220)});
  add_volume(23, {.name = "reversing", .replica = {.generation = 1}});
  add_snapshot(23, {.replica = mark(9, kReceived, 230)});
  add_snapshot(23, {.replica = mark(9, kSending, 900)});
  add_volume(30, {.name = "promoted", .replica = {.generation = 1}});
  add_snapshot(30, {.replica = mark(4, kReceived, 50)});
  add_volume(40, {.name = "unfinished", .created = 400});
  add_snapshot(40, {.replica = mark(5, kSending, 600)});
  monitor(100, [] {
    EXPECT_EQ(gauge("volume_replica_timestamp_seconds"), (Series{{"source", 200},
                                                                 {"copy", 500},
                                                                 {"empty", 210},
                                                                 {"relay", 220},
                                                                 {"reversing", 230},
                                                                 {"unfinished", 400}}));
    EXPECT_EQ(gauge("volume_used_bytes").at("copy"), 7 * 4096);
    EXPECT_EQ(gauge("stalest_replica_timestamp_seconds"), (Series{{"", 200}}));
  });
}

TEST_F(StorageGauges, AThousandVolumesGiveFewSeriesAndABoundedLoad) {
  for (std::uint64_t id = 1000; id < 2000; ++id) {
    add_volume(
        id, {.name = fmt::format("v{}", id), .limit = {.inodes = 100}, .schedule = {.hourly = 9}},
        {.inodes = id == 1500 ? 95 : 10});
    for (std::uint64_t hour = 1; hour <= (id == 1600 ? 8 : 9); ++hour)
      add_snapshot(id, {.created = 1, .scheduled_hour = hour});
  }
  add_snapshot(1700, {.replica = mark(1, meta::ReplicaState::kSent, 7)});
  monitor(3, [this] {
    const std::uint64_t first_pass = server_.bytes_read();
    EXPECT_EQ(gauge("volume_used_inodes"), (Series{{"v1500", 95}, {"v1600", 10}, {"v1700", 10}}));
    EXPECT_EQ(gauge("omitted_volumes"), (Series{{"", 997}}));
    add_snapshot(1500, {.created = 77});
    rt::sleep_for(10s);
    EXPECT_EQ(gauge("volume_last_snapshot_timestamp_seconds").at("v1500"), 77);
    EXPECT_EQ(gauge("snapshots"), (Series{{"", 9001}}));
    EXPECT_LT(server_.bytes_read() - first_pass, first_pass / 4);

    add_snapshot(1500, {.removed = true});
    put(volume_keys_.snapshot(SnapshotId{snapshot_ + 1}),
        server_.range({volume_keys_.snapshot(SnapshotId{snapshot_})}, {})->kvs[0].value);
    rt::sleep_for(9001s / VolumeSurvey::kKeysPerSecond);
    EXPECT_EQ(gauge("snapshots"), (Series{{"", 9000}}));
  });
}

TEST_F(StorageGauges, TheTotalsCoverVolumesWithoutSeriesAndEndWithEtcd) {
  add_volume(10, {.name = "v", .limit = {.inodes = 4}}, {.inodes = 5});
  monitor(0, [this] {
    EXPECT_EQ(gauge("volume_used_inodes"), Series{});
    EXPECT_EQ(gauge("fullest_volume_ratio"), (Series{{"", 1.25}}));
    server_.set_available(false);
    rt::sleep_for(90s);
    EXPECT_EQ(gauge("fullest_volume_ratio"), Series{});
    server_.set_available(true);
    rt::sleep_for(30s);
    EXPECT_EQ(gauge("fullest_volume_ratio"), (Series{{"", 1.25}}));
  });
}

TEST_F(StorageGauges, WithoutTheMetricsOptionOnlyTheBackupsAreRead) {
  add_volume(10, {.name = "v"});
  put(volume_keys_.backup(meta::kFirstSnapshot), meta::encode_number(123));
  monitor(std::nullopt, [] {
    EXPECT_EQ(gauge("backup_last_completed_timestamp_seconds"), (Series{{"", 123}}));
    EXPECT_EQ(gauge("volumes"), Series{});
  });
}

TEST_F(StorageGauges, NameTheCostliestFilesOnceEtcdFills) {
  std::uint32_t index = 0;
  for (const std::uint32_t records : {3, 1200, 1, 700, 40, 2, 9}) {
    const Ino file(kRootFamily, ++index);
    put(keys_.inode(file), meta::encode(meta::Inode{.mode = 0100644, .nlink = 1}));
    put(keys_.dirent(kRootIno, std::to_string(records)),
        meta::encode(meta::Dirent{file, 8, meta::kFirstCookie + index}));
    for (std::uint32_t chunk = 0; chunk < records; ++chunk)
      put(keys_.extents(file, chunk), std::string(50 - keys_.extents(file, chunk).size(), 'x'));
  }
  metrics::set(metrics::Gauge::kEtcdQuotaBytes, 1000);
  metrics::set(metrics::Gauge::kEtcdUsedBytes, 250);
  monitor(1, [] {
    EXPECT_EQ(gauge("file_metadata_bytes", "path"), Series{});
    metrics::set(metrics::Gauge::kEtcdUsedBytes, 251);
    rt::sleep_for(12s);
    EXPECT_EQ(
        gauge("file_metadata_bytes", "path"),
        (Series{{"/1200", 120'000}, {"/700", 70'000}, {"/40", 4000}, {"/9", 900}, {"/3", 300}}));
  });
  metrics::set(metrics::Gauge::kEtcdUsedBytes, 0);
}

}  // namespace
}  // namespace etcfs::cluster
