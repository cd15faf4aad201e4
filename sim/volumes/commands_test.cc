// Directed scenarios for concurrent commands (models/volume_removal.pml), and for their cost.
#include <fcntl.h>
#include <fmt/format.h>
#include <sys/stat.h>

#include "daemon/node.h"
#include "fs/filesystem.h"
#include "sim/volumes/scene.h"

namespace etcfs::sim {
namespace {

TEST(VolumeCommands, NoneReadsTheRecordsOfOtherVolumes) {
  play({}, [](Scene& s) {
    using Operation = meta::ControlOperation;
    std::set<Family> others;
    for (int n = 0; n < 2; n++) {
      TestVolume &other = s.new_volume(), &clone = s.new_volume();
      s.ok(s.create(s.a, other));
      s.write(s.a, other, 0, 1);
      TestSnapshot& origin = s.snapshot(s.a, other);
      s.ok(s.clone(s.a, clone, origin));
      others.insert({other.id, clone.id, origin.id});
    }
    rt::sleep_for(4s);  // each node looks at a new volume once, and at all clones after its start
    std::size_t requests = 0, bytes = 0;
    s.a.after_read = [&](const meta::RangeOp& op) {
      if (op.key.starts_with(s.all("pin"))) return;  // every node has those of its arenas
      const std::size_t before = bytes;
      for (const auto reply = s.cluster().etcd().range(op, {}); const auto& stored : reply->kvs)
        if (const auto key = s.keys.parse(stored.key);
            key && (others.contains(key->volume) || others.contains(key->snapshot)))
          bytes += stored.key.size() + stored.value.size();
      requests += bytes > before ? 1 : 0;
    };
    EXPECT_EQ(s.query(s.a, {.parent = kRootIno, .name = s.volume.name}).volumes.at(0).id,
              s.volume.id);
    s.ok(s.resize(s.a, s.volume, {.blocks = 99}));
    TestSnapshot& taken = s.snapshot(s.a, s.volume);
    const auto found = s.query(s.a, {.operation = Operation::kListSnapshots,
                                     .name = taken.name,
                                     .volume = s.volume.id,
                                     .live_only = true});
    EXPECT_EQ(found.snapshots.at(0).id, taken.id);
    TestVolume& clone = s.new_volume();
    s.ok(s.clone(s.a, clone, taken));
    s.ok(s.remove(s.a, taken));
    s.ok(s.remove(s.a, clone, Scene::Snapshots::kRefuse));
    s.ok(s.remove(s.a, s.volume, Scene::Snapshots::kRemove));
    s.settle();
    s.a.after_read = {};
    EXPECT_EQ(std::pair(requests, bytes), (std::pair<std::size_t, std::size_t>()));
  });
}

// --- Removals

TEST(RemovalRace, ARemovalAtEachWriteOfASnapshot) {
  for (const auto snapshots : {Scene::Snapshots::kRefuse, Scene::Snapshots::kRemove})
    for (const auto& [kind, skip] : {std::pair{"job", 0}, {"job", 1}, {"pin", 0}, {"snapname", 0}})
      play({}, [&, kind = kind, skip = skip](Scene& s) {
        const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all(kind), skip);
        TestSnapshot& taken = s.new_snapshot(s.volume);
        const auto creation = s.begin([&] { return s.create(s.a, taken); });
        barrier.await(s);
        const auto removal = s.begin([&] { return s.remove(s.b, s.volume, snapshots); });
        rt::sleep_for(1s);
        barrier.open();
        const int removed = s.join(removal), created = s.join(creation);
        const bool refused = snapshots == Scene::Snapshots::kRefuse && created == 0;
        EXPECT_TRUE(created == 0 || created == ENOENT) << kind << ": " << created;
        EXPECT_EQ(removed, refused ? ENOTEMPTY : 0) << kind;
        EXPECT_EQ(s.has(s.all("snapname")), refused) << kind;
      });
}

TEST(RemovalRace, ASnapshotIsCreatedBetweenTheCheckAndTheStep) {
  play({}, [](Scene& s) {
    const Barrier barrier(s.b, Barrier::kAfterRead, s.all("snapname"), 1);
    const auto removal =
        s.begin([&] { return s.remove(s.b, s.volume, Scene::Snapshots::kRefuse); });
    barrier.await(s);
    s.ok(s.create(s.a, s.new_snapshot(s.volume)));  // the removal's lock is a job, and stays
    barrier.open();
    EXPECT_EQ(s.join(removal), ENOTEMPTY);
  });
}

TEST(RemovalRace, AnotherNodeRemovesTheSnapshotsAfterACrash) {
  play({}, [](Scene& s) {
    s.snapshot(s.a, s.volume);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("snapname"));
    const auto removal =
        s.begin([&] { return s.remove(s.b, s.volume, Scene::Snapshots::kRemove); });
    barrier.await(s);
    s.b.crash_for(10s);
    EXPECT_EQ(s.join(removal), kInterrupted);
    s.settle();
    EXPECT_FALSE(s.has(s.all("snapshot")));
  });
}

TEST(RemovalRace, OnlyOneOfTwoRemovalsOfASnapshotSucceeds) {
  play({}, [](Scene& s) {
    TestSnapshot& taken = s.snapshot(s.a, s.volume);
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("snapname"));
    const auto second = s.begin([&] { return s.remove(s.b, taken); });
    barrier.await(s);
    s.ok(s.remove(s.a, taken));
    barrier.open();
    EXPECT_EQ(s.join(second), ENOENT);
  });
}

TEST(RemovalRace, AResizeOverlapsTheRemoval) {
  for (const auto& [kind, expected] : {std::pair{"volume", ENOENT}, {"recall", 0}})
    play({}, [kind = kind, expected = expected](Scene& s) {
      // The first recall goes with the record.
      const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all(kind), expected == 0 ? 1 : 0);
      const auto resize = s.begin([&] { return s.resize(s.b, s.volume, {.blocks = 99}); });
      barrier.await(s);
      s.ok(s.remove(s.a, s.volume));
      s.settle();
      barrier.open();
      EXPECT_EQ(s.join(resize), expected) << kind;
    });
}

TEST(RemovalRace, ANodeThatLagsBehindTheJobsAddsNothing) {
  play({}, [](Scene& s) {
    const Ino root(s.volume.id, 0);
    fs::Created file;
    const auto create = [&](fs::Filesystem& fs) -> Result<void> {
      ETCFS_TRY(file, fs.create({}, root, "open", 0644, O_RDWR));
      return {};
    };
    ASSERT_TRUE(s.b.run("create", create));
    const auto lagging = std::make_shared<bool>(true);
    s.b.after_read = [lagging, jobs = s.all("job")](const meta::RangeOp& op) {
      while (op.key == jobs && *lagging) rt::sleep_for(1ms);
    };
    const Barrier deleting(s.a, Barrier::kAfterRead, s.cluster().keys().inode(root));
    s.ok(s.remove(s.a, s.volume));
    const auto add = [&](fs::Filesystem& fs) {
      const auto refused = [](const auto& result) {
        return !result && result.error() == Reason::kVolumeRemoved;
      };
      const Ino ino = file.entry.ino;
      EXPECT_TRUE(refused(fs.mkdir({}, root, "new", 0755)));
      EXPECT_TRUE(refused(fs.link({}, ino, root, "new")));
      EXPECT_TRUE(refused(fs.rename({}, root, "open", root, "new", fs::RenameMode::kReplace)));
      EXPECT_TRUE(refused(fs.setxattr({}, ino, "user.a", "b", fs::XattrMode::kAny)));
      EXPECT_TRUE(refused(fs.fallocate({}, ino, file.open.handle, 0, 0, 1)));
      EXPECT_TRUE(
          refused(fs.write({}, ino, file.open.handle, 0, std::as_bytes(std::span("x")), {})));
      return fs.release(ino, file.open.handle, 0);
    };
    EXPECT_TRUE(s.b.run("add", add));
    *lagging = false;
    deleting.open();
  });
}

// The tombstones of the names are almost as large as the names.
TEST(RemovalRace, DeletingAVolumeThatTakesMostOfEtcdDoesNotFillIt) {
  constexpr std::int64_t kQuota = kMiB;
  const auto configure = [](daemon::NodeConfig& config) { config.etcd.quota_bytes = kQuota; };
  scenario({.device_bytes = kMiB, .configure = configure}, [](Cluster& cluster) {
    VolumeBed bed(cluster, {.hosts = 1, .sample = 1000});
    TestVolume& volume = bed.new_volume();
    cluster.require(bed.create(bed.host(0), volume), "creating a volume");
    bed.query(bed.host(0), {.operation = meta::ControlOperation::kResizeVolume,
                            .volume = volume.id,
                            .max_metadata = 0});
    const Result<void> filled = bed.host(0).run("fill", [&](fs::Filesystem& fs) -> Result<void> {
      const Ino root(volume.id, 0);
      ETCFS_TRY(const fs::Entry file, fs.mknod({}, root, "file", S_IFREG | 0644, 0));
      for (unsigned n = 0; cluster.etcd().status().db_bytes < kQuota / 100 * 76;) {
        for (const unsigned end = n + 50; n < end; n++)
          ETCFS_CHECK(fs.link({}, file.ino, root, fmt::format("{:0255}", n)));
        rt::sleep_for(100ms);
      }
      return {};
    });
    ASSERT_TRUE(filled);
    std::int64_t largest = 0;
    bed.host(0).after_write = [&](const meta::Txn&) {
      largest = std::max(largest, cluster.etcd().status().db_bytes);
    };
    cluster.require(bed.remove(bed.host(0), volume), "removing the volume");
    bed.await("the deletion", [&] { return bed.monitor().leftover_key().empty(); });
    bed.finish();
    EXPECT_GT(largest, kQuota / 4 * 3);
    EXPECT_LT(largest, kQuota / 10 * 9);
  });
}

}  // namespace
}  // namespace etcfs::sim
