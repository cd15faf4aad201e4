// Snapshots and clones under power cuts and device errors. VolumeBed checks their bytes.
#include "fs/filesystem.h"
#include "sim/volumes/scene.h"

namespace etcfs::sim {
namespace {

constexpr unsigned kUntilRepaired = 1'000'000;

TEST(VolumeFaults, ASnapshotOfUnsyncedDataAndItsCloneSurviveAPowerCut) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.b, s.volume, 1, 8);
    // Two separate blocks are two requests, which need a flush.
    for (const std::uint64_t block : {1U, 5U})
      s.ok(s.change(s.b, s.volume, {.file = 1, .first = block * kBlock, .sectors = kBlock}));
    TestSnapshot& snapshot = s.new_snapshot(s.volume);
    s.ok(s.create(s.a, snapshot));
    s.cut_power(1s);
    s.ok(s.verify(s.b, snapshot));
    TestVolume& clone = s.new_volume();
    s.ok(s.clone(s.b, clone, snapshot));
    s.cut_power(1s);
    s.ok(s.verify(s.a, clone));
  });
}

TEST(VolumeFaults, ASnapshotWaitsForDataThatTheDeviceRefuses) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    s.write(s.b, s.volume, 1, 2);
    s.b.fail_device({.writes = kUntilRepaired});
    s.write(s.b, s.volume, 1, 4, false);
    TestSnapshot& snapshot = s.new_snapshot(s.volume);
    const auto creation = s.begin([&] { return s.create(s.a, snapshot); });
    rt::sleep_for(3s);
    s.b.fail_device({});
    s.ok(s.join(creation));
    s.ok(s.verify(s.a, snapshot));
    EXPECT_EQ((*snapshot.contents)[1].size(), 4 * kBlockBytes);
  });
}

TEST(VolumeFaults, ASnapshotWhoseManifestCannotBeWrittenFailsAndLeavesNothing) {
  play({}, [](Scene& s) {
    s.a.fail_device({.writes = kUntilRepaired});
    EXPECT_EQ(s.create(s.a, s.new_snapshot(s.volume)), kDeviceError);
    s.a.fail_device({});
    s.settle();
    EXPECT_FALSE(s.has(s.all("snapshot")));
    EXPECT_FALSE(s.has(s.all("snapmap")));
  });
}

TEST(VolumeFaults, ASnapshotKeepsItsBlocksUntilItsTokenIsErased) {
  play({}, [](Scene& s) {
    TestSnapshot& snapshot = s.snapshot(s.a, s.volumes().front());  // only this kind has a token
    s.a.fail_device({.writes = kUntilRepaired});
    s.ok(s.remove(s.a, snapshot));
    rt::sleep_for(3s);
    EXPECT_TRUE(s.has(s.all("pin")));
    s.a.fail_device({});
    s.settle();
    EXPECT_FALSE(s.has(s.all("pin")));
  });
}

// The bed's own requests hide the reply of a fenced node.
std::size_t begin_on_b(Scene& s, const meta::ControlRequest& request, meta::ControlReply& reply) {
  const auto send = [request, &reply](fs::Filesystem& fs) -> Result<void> {
    ETCFS_TRY(const fs::OpenReply session, fs.opendir(kRootIno));
    reply = fs.control(session.handle, request);
    return fs.releasedir(kRootIno, session.handle);
  };
  return s.begin([&s, send] { return s.b.run("send", send) ? 0 : kInterrupted; });
}

TEST(VolumeFaults, AFencedNodeDoesNotReportTheFreedOriginOfItsCloneAsDamaged) {
  play({}, [](Scene& s) {
    TestSnapshot& origin = s.snapshot(s.a, s.volume);
    meta::ControlReply reply;
    const Barrier barrier(s.b, Barrier::kAfterRead, s.all("snapmap"));
    const auto clone = begin_on_b(s,
                                  {.operation = meta::ControlOperation::kCloneVolume,
                                   .parent = kRootIno,
                                   .name = "late",
                                   .snapshot = origin.id},
                                  reply);
    barrier.await(s);
    const auto partition = s.begin([&] { return s.b.partition(30s), 0; });
    s.ok(s.remove(s.a, origin));
    s.settle();
    s.reuse_free_blocks(s.a);
    barrier.open();
    s.join(partition);
    EXPECT_EQ(s.join(clone), kInterrupted);
    EXPECT_EQ(reply.message.find("damaged"), std::string::npos) << reply.message;
  });
}

// Node B is stopped between the two copies of the manifest, and node A releases the first.
TEST(VolumeFaults, AFencedNodeDoesNotReportItsReleasedSnapshotAsDamaged) {
  play({}, [](Scene& s) {
    bool written = false;
    s.b.after_write = [&](const meta::Txn& txn) {
      if (changes(txn, s.all("snapmap")) && !std::exchange(written, true)) rt::sleep_for(1ms);
    };
    meta::ControlReply reply;
    const auto creation = begin_on_b(s,
                                     {.operation = meta::ControlOperation::kCreateSnapshot,
                                      .name = "late",
                                      .volume = s.volume.id},
                                     reply);
    while (!written) rt::sleep_for(100us);
    s.b.pause(20s);
    s.settle();
    EXPECT_EQ(s.join(creation), kInterrupted);
    s.b.after_write = {};
    EXPECT_EQ(reply.message.find("damaged"), std::string::npos) << reply.message;
  });
}

}  // namespace
}  // namespace etcfs::sim
