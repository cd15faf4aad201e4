// Directed scenarios for the quotas of users and groups. The monitor compares each owner's keys
// with its files at every revision.
#include <gtest/gtest.h>

#include <cerrno>

#include "meta/schema/quota_keys.h"
#include "sim/volumes/scene.h"

namespace etcfs::sim {
namespace {

using Kind = FileChange::Kind;

constexpr meta::Owner kRoot{meta::Owner::Kind::kUser, 0}, kUser{meta::Owner::Kind::kUser, 7},
    kGroup{meta::Owner::Kind::kGroup, 7};
constexpr SceneSetup kRoomy{.device_bytes = 32 * kMiB};

// Appends single blocks to a file until that fails, and returns their number.
std::uint64_t blocks_until_refusal(Scene& s, Host& host, TestVolume& volume, std::size_t file) {
  for (std::uint64_t block = 0; block < 300; block++)
    if (const int error =
            s.change(host, volume, {.file = file, .first = block * kBlock, .sectors = kBlock})) {
      EXPECT_EQ(error, EDQUOT);
      return block;
    }
  return UINT64_MAX;
}

meta::Amount usage_of(Scene& s, meta::Owner owner, const TestVolume& volume) {
  rt::sleep_for(3s);
  for (const meta::OwnerInfo& info :
       s.query(s.a, {.operation = meta::ControlOperation::kListOwners, .volume = volume.id}).owners)
    if (info.owner == owner) return info.usage;
  return {};
}
meta::Amount usage_of(Scene& s, meta::Owner owner) { return usage_of(s, owner, s.volume); }

// Changes nothing but the owner of a file that has at least one block.
FileChange chown_of(std::size_t file, std::optional<std::uint32_t> uid,
                    std::optional<std::uint32_t> gid = {}) {
  return {.kind = Kind::kPreallocate, .file = file, .sectors = 1, .uid = uid, .gid = gid};
}

// Begins the first count, and holds it once it has chosen its revision.
std::size_t begin_count(Scene& s, const Barrier& barrier) {
  const auto set = s.begin([&s] { return s.limit_owner(s.a, s.volume, kRoot, {.blocks = 100}); });
  barrier.await(s);
  return set;
}

TEST(OwnerQuota, ARecountAfterAnUpgradeAddsTheMetadata) {
  SceneSetup setup = kRoomy;
  setup.without_features = meta::kFeatureOwnerMetadata;
  play(setup, [](Scene& s) {
    const auto root = [&s] {
      return s.query(s.b, {.operation = meta::ControlOperation::kListOwners, .volume = s.volume.id})
          .owners.at(0);
    };
    s.ok(s.limit_owner(s.a, s.volume, kRoot, {.inodes = 100}));
    set_features(s.cluster(), meta::kKnownFeatures);
    s.ok(s.change(s.b, s.volume, {.kind = Kind::kAnnotate}));
    EXPECT_EQ(std::pair(root().metadata, root().metadata_limit), std::pair(0L, 0L));
    const auto recount = s.begin([&s] { return s.recount_owners(s.a, s.volume); });
    for (std::size_t file = 1; file < 4; file++)
      s.ok(s.change(s.b, s.volume, {.kind = Kind::kAnnotate, .file = file}));
    s.ok(s.join(recount));
    EXPECT_GE(root().metadata, 320 * root().usage.inodes);
    EXPECT_EQ(root().metadata_limit, (256 + 400) * 1024);
    s.cluster().check_image();
  });
}

TEST(OwnerQuota, ThreeNodesUseTheWholeLimitOfAUser) {
  play({.nodes = 3, .device_bytes = 64 * kMiB}, [](Scene& s) {
    s.ok(s.limit_owner(s.b, s.volume, kRoot, {.blocks = 60}));
    for (std::size_t n = 0; n < 3; n++)
      s.begin([&s, n] { return int(blocks_until_refusal(s, s.host(n), s.volume, n + 1)); });
    EXPECT_EQ(s.join(0) + s.join(1) + s.join(2), 60 - 8);
    EXPECT_EQ(usage_of(s, kRoot), (meta::Amount{60, 6}));
    s.ok(s.change(s.b, s.volume, {.file = 4, .sectors = kBlock, .uid = 7}));
  });
}

TEST(OwnerQuota, ANodeThatOnlyDeletesIsAwaited) {
  play(kRoomy, [](Scene& s) {
    s.ok(s.limit_owner(s.a, s.volume, kRoot, {.blocks = 100}));
    s.ok(s.limit_owner(s.a, s.volume, kRoot, {}));
    rt::sleep_for(1s);
    const Barrier barrier(s.b, Barrier::kAfterRead, s.all("job"));
    const auto set = begin_count(s, barrier);
    rt::sleep_for(1s);
    s.unlink(s.b, s.volume, 0);
    barrier.open();
    s.ok(s.join(set));
    EXPECT_EQ(usage_of(s, kRoot), (meta::Amount{0, 1}));
  });
}

TEST(OwnerQuota, FilesChangeDuringTheCount) {
  play(kRoomy, [](Scene& s) {
    const Barrier barrier(s.a, Barrier::kAfterRead, s.keys.family_blocks(s.volume.id));
    const auto set = begin_count(s, barrier);
    s.write(s.b, s.volume, 1, 5);
    barrier.open();
    s.ok(s.join(set));
    EXPECT_EQ(usage_of(s, kRoot), (meta::Amount{13, 3}));
    EXPECT_EQ(blocks_until_refusal(s, s.b, s.volume, 2), 100U - 13);
  });
}

TEST(OwnerQuota, AnEpochEndsDuringTheCount) {
  play(kRoomy, [](Scene& s) {
    const Barrier barrier(s.a, Barrier::kAfterRead, s.keys.family_blocks(s.volume.id));
    const auto set = begin_count(s, barrier);
    s.write(s.b, s.volume, 1, 5);
    s.b.crash_for(6s);
    rt::sleep_for(7s);
    s.write(s.b, s.volume, 2, 1);
    barrier.open();
    s.ok(s.join(set));
    EXPECT_EQ(usage_of(s, kRoot), (meta::Amount{14, 4}));
  });
}

TEST(OwnerQuota, DirtyDataFromBeforeTheLimitCounts) {
  play(kRoomy, [](Scene& s) {
    s.write(s.a, s.volume, 3, 1);
    s.write(s.b, s.volume, 1, 1);
    s.write(s.b, s.volume, 1, 12, false);
    s.ok(s.limit_owner(s.a, s.volume, kRoot, {.blocks = 24}));
    EXPECT_EQ(s.change(s.a, s.volume, {.file = 3, .sectors = 5 * kBlock}), EDQUOT);
    s.write(s.a, s.volume, 3, 4);
    EXPECT_EQ(usage_of(s, kRoot).blocks, 24);
  });
}

TEST(OwnerQuota, ChownNeedsRoomInTheReceiversQuota) {
  play(kRoomy, [](Scene& s) {
    s.ok(s.limit_owner(s.a, s.volume, kUser, {.blocks = 7}));
    s.ok(s.limit_owner(s.a, s.volume, kGroup, {.inodes = 1}));
    s.write(s.a, s.volume, 1, 1);
    s.ok(s.change(s.a, s.volume, chown_of(1, {}, 7)));
    EXPECT_EQ(s.change(s.b, s.volume, chown_of(0, 7)), EDQUOT);
    EXPECT_EQ(s.change(s.b, s.volume, chown_of(0, 8, 7)), EDQUOT);
    EXPECT_EQ(usage_of(s, kRoot), (meta::Amount{9, 3}));
    s.ok(s.change(s.a, s.volume, chown_of(1, {}, 0)));
    s.ok(s.change(s.b, s.volume, {.kind = Kind::kTruncate, .first = 7 * kBlock}));
    s.ok(s.change(s.b, s.volume, chown_of(0, 7, 7)));
    EXPECT_EQ(usage_of(s, kUser), (meta::Amount{7, 1}));
    EXPECT_EQ(usage_of(s, kGroup), (meta::Amount{7, 1}));
  });
}

TEST(OwnerQuota, ChownMovesDirtyDataAndExternalExtents) {
  play(kRoomy, [](Scene& s) {
    for (std::uint64_t block = 0; block < 140; block += 2)
      s.ok(s.change(s.a, s.volume, {.file = 1, .first = block * kBlock, .sectors = kBlock}));
    s.ok(s.limit_owner(s.a, s.volume, kUser, {.blocks = 80}));
    s.ok(s.change(s.b, s.volume, chown_of(1, 7)));
    s.ok(s.change(s.b, s.volume, chown_of(1, 0)));  // b keeps the allowance
    s.write(s.b, s.volume, 2, 6, false);
    s.ok(s.change(s.b, s.volume, chown_of(2, 7)));
    s.ok(s.change(s.b, s.volume, chown_of(1, 7)));
    EXPECT_EQ(blocks_until_refusal(s, s.b, s.volume, 2), 10U);
    EXPECT_EQ(usage_of(s, kUser), (meta::Amount{80, 2}));
  });
}

TEST(OwnerQuota, ANewProcessContinuesTheCounting) {
  for (const bool same_epoch : {true, false})
    play(kRoomy, [same_epoch](Scene& s) {
      s.ok(s.limit_owner(s.a, s.volume, kRoot, {.blocks = 30}));
      s.write(s.b, s.volume, 1, 5);
      s.write(s.b, s.volume, 2, 3, !same_epoch);
      same_epoch ? s.b.restart_process() : s.b.crash_for(5s);
      rt::sleep_for(10ms);
      s.write(s.b, s.volume, 1, 6);
      EXPECT_EQ(blocks_until_refusal(s, s.a, s.volume, 3), 30U - 17);
      EXPECT_EQ(usage_of(s, kRoot).blocks, 30);
    });
}

TEST(OwnerQuota, AnotherNodeCompletesAChangeWhoseNodeDies) {
  for (const meta::Amount limit : {meta::Amount{.blocks = 10}, meta::Amount{}})
    for (const char* kind : {"ownlimit", "ownquota"})
      play(kRoomy, [&](Scene& s) {
        if (limit.blocks == 0) s.ok(s.limit_owner(s.a, s.volume, kRoot, {.blocks = 1}));
        bool sent = false;
        s.b.after_write = [&](const meta::Txn&) {
          const bool stored = s.has(s.all(kind));
          if (!sent && stored == (limit.blocks != 0)) sent = true, rt::sleep_for(1s);
        };
        const auto set = s.begin([&] { return s.limit_owner(s.b, s.volume, kRoot, limit); });
        while (!sent) rt::sleep_for(100us);
        s.b.crash_for(20s);
        EXPECT_EQ(s.join(set), kInterrupted);
        s.settle();
        EXPECT_EQ(s.has(s.cluster().keys().prefix() + "own"), limit.blocks != 0);
        EXPECT_EQ(s.change(s.a, s.volume, {.file = 1, .sectors = 3 * kBlock}),
                  limit.blocks != 0 ? EDQUOT : 0);
      });
}

TEST(OwnerQuota, ACloneIsCountedByAllNodesFromTheStart) {
  play(kRoomy, [](Scene& s) {
    s.ok(s.limit_owner(s.a, s.volume, kRoot, {.blocks = 10}));
    TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
    TestVolume& clone = s.new_volume();
    rt::sleep_for(1s);
    const Barrier barrier(s.b, Barrier::kAfterRead, s.all("job"));
    const auto cloning = s.begin([&] { return s.clone(s.a, clone, snapshot); });
    barrier.await(s);
    rt::sleep_for(1s);
    EXPECT_FALSE(clone.created);
    barrier.open();
    s.ok(s.join(cloning));
    EXPECT_EQ(blocks_until_refusal(s, s.b, clone, 1), 2U);
    s.unlink(s.b, clone, 0);
    EXPECT_EQ(usage_of(s, kRoot, clone), (meta::Amount{2, 2}));
  });
}

TEST(OwnerQuota, AVolumeIsUsedBeforeItsRecordHasCommitted) {
  play(kRoomy, [](Scene& s) {
    s.ok(s.limit_owner(s.a, s.volume, kRoot, {.blocks = 10}));
    TestSnapshot& snapshot = s.snapshot(s.a, s.volume);
    TestVolume& clone = s.new_volume();
    const Barrier barrier(s.a, Barrier::kBeforeWrite, s.all("vfam"));
    const auto cloning = s.begin([&] { return s.clone(s.a, clone, snapshot); });
    barrier.await(s);
    const auto write = s.begin([&] { return s.change(s.a, clone, {.sectors = 9 * kBlock}); });
    rt::sleep_for(1s);
    barrier.open();
    s.ok(s.join(cloning));
    EXPECT_EQ(s.join(write), 0);
    EXPECT_EQ(blocks_until_refusal(s, s.a, clone, 1), 1U);
  });
}

// The requests of node b that concern quotas, while it fills files and gives each to a new owner.
std::size_t quota_requests(Scene& s, bool with_owners) {
  const meta::QuotaKeys keys(s.cluster().keys());
  const std::string owners = s.cluster().keys().prefix() + "own";
  std::size_t requests = 0;
  s.b.after_read = [&](const meta::RangeOp& op) {
    requests += op.key.starts_with(owners) || keys.parse(op.key).has_value();
  };
  s.b.before_write = [&](const meta::Txn& txn) {
    requests += changes(txn, owners) || changes(txn, keys.allowances(s.volume.id)) ||
                changes(txn, s.all("recall"));
  };
  for (std::uint32_t id = 1; id <= 6; id++) {
    s.write(s.b, s.volume, 1, 2);
    if (with_owners) s.ok(s.change(s.b, s.volume, chown_of(1, id, id)));
    s.unlink(s.b, s.volume, 1);
  }
  rt::sleep_for(3s);
  s.b.after_read = {};
  s.b.before_write = {};
  return requests;
}

TEST(OwnerQuota, AVolumeWithoutLimitsMakesNoFurtherRequests) {
  play(kRoomy, [](Scene& s) {
    TestVolume& other = s.new_volume();
    s.ok(s.create(s.a, other));
    s.ok(s.limit_owner(s.a, other, kUser, {.blocks = 10}));
    quota_requests(s, false);  // the first allowance of the volume
    EXPECT_EQ(quota_requests(s, true), 0U);
    s.ok(s.limit_owner(s.a, s.volume, kUser, {.blocks = 10}));
    EXPECT_GT(quota_requests(s, true), 12U);
    s.ok(s.limit_owner(s.a, s.volume, kUser, {}));
    s.ok(s.limit_owner(s.a, other, kUser, {}));
    EXPECT_FALSE(s.has(s.cluster().keys().prefix() + "own"));
    quota_requests(s, false);
    EXPECT_EQ(quota_requests(s, true), 0U);
  });
}

}  // namespace
}  // namespace etcfs::sim
