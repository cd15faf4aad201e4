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

// Once node B has written a key of this kind, its requests reach etcd only after its fence. The
// other node has removed the manifest by then. Returns the message of the reply, if there was one.
std::string message_after_fence(Scene& s, const meta::ControlRequest& request, const char* kind,
                                const std::function<void()>& meanwhile) {
  bool written = false;
  s.b.after_write = [&](const meta::Txn& txn) {
    if (changes(txn, s.all(kind)) && !std::exchange(written, true))
      s.b.set_message_faults({.request_delay = 8s, .watches_stall = true});
  };
  meta::ControlReply reply;  // the bed's own requests hide that of a fenced node
  const auto sent = s.begin([&] { return s.b.control(request, reply) ? 0 : kInterrupted; });
  s.await("the write", [&] { return written; });
  meanwhile();
  rt::sleep_for(20s);
  s.b.after_write = {};
  s.b.set_message_faults({});
  s.join(sent);
  return reply.message;
}

TEST(VolumeFaults, AFencedNodeDoesNotReportAReleasedManifestAsDamaged) {
  using Operation = meta::ControlOperation;
  play({}, [](Scene& s) {
    TestSnapshot& origin = s.snapshot(s.a, s.volume);
    const std::string message = message_after_fence(s,
                                                    {.operation = Operation::kCloneVolume,
                                                     .parent = kRootIno,
                                                     .name = "late",
                                                     .snapshot = origin.id},
                                                    "clone", [&] { s.ok(s.remove(s.a, origin)); });
    EXPECT_EQ(message.find("damaged"), std::string::npos) << "clone: " << message;
  });
  play({}, [](Scene& s) {
    const std::string message = message_after_fence(
        s, {.operation = Operation::kCreateSnapshot, .name = "late", .volume = s.volume.id},
        "snapmap", [] {});
    EXPECT_EQ(message.find("damaged"), std::string::npos) << "snapshot: " << message;
  });
}

}  // namespace
}  // namespace etcfs::sim
