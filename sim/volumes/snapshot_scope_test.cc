// A snapshot affects only its own volume, and only the arenas whose pins it changes.
#include "sim/volumes/scene.h"

namespace etcfs::sim {
namespace {

// Of the files in all volumes.
std::set<std::uint64_t> first_blocks(Scene& s) {
  std::set<std::uint64_t> blocks;
  for (const meta::KeyValue& stored : s.monitor().list(s.all("i")))
    for (const auto inode = meta::decode_inode(stored.value); const auto& extent : inode->extents)
      blocks.insert(extent.device_block);
  return blocks;
}

TEST(SnapshotScope, OtherVolumesAreOverwrittenInPlaceExceptDuringABackup) {
  for (const bool backup : {false, true})
    for (const bool restarts : {false, true})
      play({.device_bytes = 32 * kMiB}, [&](Scene& s) {
        TestVolume& other = s.new_volume();
        s.ok(s.create(s.b, other));
        s.write(s.b, other, 0, 1);
        TestSnapshot& taken = s.new_snapshot(backup ? s.volumes().front() : other);
        const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("pin"));
        const auto creation = s.begin([&] { return s.create(s.b, taken); });
        barrier.await(s);
        if (restarts) s.a.restart_process();
        s.write(s.a, s.volume, 1, 1);  // the arena begins to hold its blocks
        const auto before = first_blocks(s);
        s.write(s.a, s.volume, 0, 8);
        EXPECT_EQ(first_blocks(s) == before, s.cluster().options().in_place && !backup);
        barrier.open();
        s.ok(s.join(creation));
      });
}

TEST(SnapshotScope, ANodeReadsOnlyPinsThatHaveChanged) {
  play({.device_bytes = 32 * kMiB}, [](Scene& s) {
    TestVolume& other = s.new_volume();
    s.ok(s.create(s.b, other));
    s.write(s.b, other, 0, 1);
    unsigned reads = 0;
    s.a.after_read = [&](const meta::RangeOp& op) {
      if (op.key.starts_with(s.all("pin")) || op.key.starts_with(s.all("amap"))) ++reads;
    };
    s.ok(s.remove(s.b, s.snapshot(s.b, other)));
    s.settle();
    EXPECT_EQ(reads, 0U);
    s.snapshot(s.b, s.volume);
    EXPECT_EQ(reads, 1U);
    s.snapshot(s.b, s.volume);
    EXPECT_EQ(reads, 1U);
    s.a.after_read = {};
  });
}

// The second snapshot has the same blocks, and the first one's release has to wait for it.
TEST(SnapshotScope, ThePinsOfAnAbortedSnapshotAreNotTakenAsKnown) {
  play({.nodes = 3, .device_bytes = 48 * kMiB}, [](Scene& s) {
    const Barrier barrier(s.b, Barrier::kBeforeWrite, s.all("snapname"));
    const auto first = s.begin([&] { return s.create(s.b, s.new_snapshot(s.volume)); });
    barrier.await(s);
    s.abort_creation();
    std::size_t arenas = 0;
    s.host(2).before_write = [&](const meta::Txn& txn) {
      for (const meta::KvOp& op : txn.success)
        if (const auto* put = std::get_if<meta::PutOp>(&op);
            put && put->key.starts_with(s.keys.jobs(meta::JobKind::kSettle)))
          arenas = meta::decode_job(put->value)->arenas->size();
    };
    s.ok(s.create(s.host(2), s.new_snapshot(s.volume)));
    s.host(2).before_write = {};
    EXPECT_EQ(arenas, 1U);
    s.write(s.a, s.volume, 0, 8);
    barrier.open();
    EXPECT_EQ(s.join(first), EBUSY);
  });
}

}  // namespace
}  // namespace etcfs::sim
