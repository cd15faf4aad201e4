// The repair of volumes, snapshots and clones, and the checks that read the device or one volume.
// ETCFS_FSCK_SEEDS=FIRST:COUNT chooses the seeds of the property test.
#include <gtest/gtest.h>
#include <unistd.h>

#include <algorithm>
#include <cstring>
#include <filesystem>

#include "check/repair/fsck.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kv.h"
#include "tests/fixtures/repair_test_bed.h"
#include "tests/fixtures/volume_test_image.h"
#include "volume/manifest.h"

namespace etcfs::repair {
namespace {

using meta::JobKind;
using List = std::vector<std::string>;

// VolumeTestImage after all nodes have unmounted.
struct Unmounted : check::VolumeTestImage {
  static constexpr meta::DeviceRange kSnapshotData{8300, 8};
  const meta::VolumeKeys& v = volume_keys;

  Unmounted() {
    for (const char* kind :
         {"beat", "live", "fence", "lock", "want", "hold", "plock", "give", "gave"})
      erase_prefix(keys.all(kind));
    for (const char* node : {"a", "b", "c"}) kvs[keys.epoch(node)] = meta::encode_epoch(Epoch{9});
    kvs[keys.arena(ArenaNo{0})] = encode(meta::Arena{.used_blocks = 29});
    kvs[keys.arena(ArenaNo{2})] = encode(meta::Arena{});
  }

  // The plan, as if the device had an intact manifest.
  Plan plan() const {
    check::Image now = image();
    if (!now.super) now.super = Unmounted().image().super;
    check::ManifestStates manifests;
    if (now.volume_records.snapshots.contains(kSnapshot)) {
      check::ManifestState& state = manifests[kSnapshot];
      if (now.volume_records.manifest_blocks(kSnapshot) != std::vector{meta::DeviceRange{8400, 2}})
        state.damage = "moved";
      else
        for (const auto range :
             pinned_blocks(now.volume_records, kSnapshot, *now.super).outside(kSnapshotData))
          state.unpinned.add(range);
    }
    return make_plan(now, manifests, {}, {});
  }
  void apply(std::span<const Change> changes) {
    for (const auto& [key, value] : changes)
      if (value)
        kvs[key] = *value;
      else
        kvs.erase(key);
  }
  Plan repair() {
    Plan done = plan();
    apply(done.changes);
    EXPECT_EQ(findings(), List{});
    return done;
  }

  std::string path_of(Ino ino) const {
    const check::Image now = image();
    return check::Paths(now).of(ino);
  }
  // Puts two newer snapshots into the chain of kSnapshot. They are removed, and being released.
  void add_chain() {
    meta::Super super = *meta::decode_super(kvs[keys.super()]);
    super.incompatible_features |= meta::kFeatureRetention;
    kvs[keys.super()] = encode(super);
    kvs[v.snapshot_counter()] = meta::encode_number(kNewest.v - 1);
    for (const SnapshotId id : {kSnapshot, kMiddle, kNewest}) kvs[v.chain_member(kVolume, id)] = "";
    for (const SnapshotId id : {kMiddle, kNewest}) {
      kvs[v.snapshot(id)] = encode(meta::Snapshot{.name = "n", .volume = kVolume, .removed = true});
      put_job(JobKind::kRelease, id);
    }
    put_pins(kNewest, {8300, 4});
    put_pins(kMiddle, {8304, 2});
    put_pins(kSnapshot, {8306, 2});
  }
  static constexpr SnapshotId kMiddle{kSnapshot.v - 2}, kNewest{kSnapshot.v - 3};

  meta::Volume volume(VolumeId id) const { return *meta::decode_volume(kvs.at(v.volume(id))); }
  meta::Arena arena() const { return *meta::decode_arena(kvs.at(keys.arena(ArenaNo{1}))); }
  // The keys that differ from those of a good image, besides the records of space.
  List differences() const {
    std::set<std::string> differing;
    const KeyValues good = Unmounted().kvs;
    for (const KeyValues* all : {&kvs, &good})
      for (const auto& [key, value] : *all)
        if (!kvs.contains(key) || !good.contains(key) || kvs.at(key) != good.at(key))
          differing.insert(key);
    std::erase_if(differing, [this](const std::string& key) {
      return keys.parse_amap(key) || keys.parse_arena(key) || keys.parse_freed(key);
    });
    return {differing.begin(), differing.end()};
  }
};

struct RepairVolumes : ::testing::Test, Unmounted {};

TEST_F(RepairVolumes, LeavesSnapshotsClonesAndJobsAlone) {
  erase_prefix(keys.all("amap"));
  kvs.erase(keys.arena(ArenaNo{1}));
  EXPECT_TRUE(repair().copies.empty());
  EXPECT_EQ(differences(), List{});
  EXPECT_EQ(arena().used_blocks, 8U);
  EXPECT_EQ(arena().retained_blocks, 4U);
}

// The volume limits its only user, whose usage is in two keys.
struct RepairOwners : RepairVolumes {
  const meta::QuotaKeys q{keys};
  const meta::Inode sample = image().inodes.at(volume_file);
  const meta::QuotaId user{kVolume, meta::owners_of(sample.uid, sample.gid)[0]},
      group{kVolume, meta::owners_of(sample.uid, sample.gid)[1]};
  const std::string mark = q.mark(kVolume), limit = q.limit(kVolume, *user.owner);

  RepairOwners() {
    meta::Super super = *image().super;
    super.incompatible_features |= meta::kFeatureOwnerQuota;
    kvs[keys.super()] = encode(super);
    kvs[mark] = meta::encode(meta::OwnerMark{.counted = true});
    kvs[limit] = encode(meta::Amount{.blocks = 2});
    kvs[q.folded_usage(user)] = encode(meta::Amount{6, 2});
    kvs[q.usage(user, "a", Epoch{2})] = encode(meta::Amount{-2, 1});
    kvs[q.allowance(user, "a", Epoch{2})] = encode(meta::Allowance{{5, 5}});
    kvs[q.folded_usage(group)] = encode(meta::Amount{4, 3});
    kvs[q.recall(user)] = "";
  }
  void expect_repair(std::string_view code, const std::string& key) {
    EXPECT_EQ(findings(), List{std::string(code) + " " + key});
    repair();
  }
  void expect_recounted() {
    const check::OwnerRecords records = image().owner_records.at(kVolume);
    EXPECT_EQ(records.counted, true);
    EXPECT_EQ(records.limits, (volume::OwnerAmounts{{*user.owner, {.blocks = 2}}}));
    EXPECT_EQ(records.usage(),
              (volume::OwnerAmounts{{*user.owner, {4, 3}}, {*group.owner, {4, 3}}}));
  }
};

TEST_F(RepairOwners, LeavesRightSumsAndARunningCountAlone) {
  const auto expect_unchanged = [this] {
    EXPECT_EQ(findings(), List{});
    for (const Change& change : plan().changes) EXPECT_FALSE(q.parse(change.key)) << change.key;
  };
  expect_unchanged();
  kvs.erase(q.folded_usage(group));
  kvs[mark] = meta::encode(meta::OwnerMark{});
  kvs[v.job(JobKind::kOwners, kVolume)] = encode(
      meta::Job{.owner = "c", .owner_epoch = Epoch{1}, .owners = meta::OwnerCounting::kStart});
  expect_unchanged();
}

TEST_F(RepairOwners, RecountsAfterEachLostOrUndecodableKey) {
  const KeyValues good = kvs;
  for (const std::string& key : {q.folded_usage(group), q.usage(user, "a", Epoch{2}), mark}) {
    kvs = good;
    kvs.erase(key);
    expect_repair(key == mark ? "owner-mark" : "owner-usage", mark);
    expect_recounted();
    kvs = good;
    kvs[key] = "\xff\xff\xff";
    expect_repair("record-corrupt", key);
    expect_recounted();
  }
  kvs[mark] = meta::encode(meta::OwnerMark{});
  expect_repair("owner-mark", mark);
  expect_recounted();
}

TEST_F(RepairOwners, TheCountingEndsWithTheLastLimit) {
  kvs[limit] = "\xff\xff\xff";
  expect_repair("record-corrupt", limit);
  EXPECT_TRUE(image().owner_records.empty());
}

TEST_F(RepairOwners, RemovesTheKeysOfAMissingVolume) {
  kvs[q.limit(VolumeId{25}, *user.owner)] = kvs[limit];
  expect_repair("volume-missing", q.mark(VolumeId{25}));
  EXPECT_EQ(image().owner_records.size(), 1U);
}

TEST_F(RepairVolumes, RestoresEachLostKeyThatOthersImply) {
  for (const std::string& key :
       {v.family_block(kClone, kClone), v.folded_usage(kClone), v.clone(kSnapshot, kClone),
        v.snapshot_name(kVolume, "snap"), v.pin(ArenaNo{1}, kSnapshot, 0), v.volume(kClone)}) {
    Unmounted fs;
    fs.kvs.erase(key);
    fs.repair();
    EXPECT_EQ(fs.differences(), List{}) << key;
  }
}

TEST_F(RepairVolumes, KeepsSpareFamiliesUnlessOneIsInUse) {
  const std::string range = v.family_block(kVolume, Family{sub.family().v - 1});
  kvs.erase(v.family_block(kVolume, sub.family()));
  kvs[range] = encode(meta::VolumeFamilies{11, 9});
  EXPECT_EQ(findings(), List{});
  repair();
  EXPECT_EQ(kvs.at(range), encode(meta::VolumeFamilies{11, 9}));
  kvs[range] = encode(meta::VolumeFamilies{11, 10});
  EXPECT_EQ(findings(), List{"volume-range " + range});
  repair();
  EXPECT_EQ(kvs.at(range), meta::encode_number(11));
}

TEST_F(RepairVolumes, ALostCounterIsRebuiltAboveTheLastRange) {
  const std::string range = v.family_block(kVolume, Family{100});
  const std::string record = kvs[range] = encode(meta::VolumeFamilies{1'000'000, 1'000});
  kvs.erase(keys.family_counter());
  repair();
  EXPECT_EQ(image().family_counter, Family{1'000'099 + 8192});
  EXPECT_EQ(kvs.at(range), record);
}

TEST_F(RepairVolumes, RebuildsTheRecordsOfAVolumeFromItsInodes) {
  kvs.erase(v.volume(kVolume));
  erase_prefix(v.family_blocks(kVolume));
  erase_prefix(v.quota_records(kVolume));
  EXPECT_EQ(repair().actions.at(0).code, "limit-lost");
  EXPECT_EQ(volume(kVolume).name, "vol");
  EXPECT_EQ(image().volume_records.owner_of(sub.family()), kVolume);
  EXPECT_EQ(*meta::decode_amount(kvs.at(v.folded_usage(kVolume))),
            (meta::Amount{4, 3, kVolumeMetadata}));
}

TEST_F(RepairVolumes, CountsOnlyTheAttributesThatSurviveTheRepair) {
  for (const bool bad_mode : {false, true}) {
    Unmounted fs;
    fs.change(volume_file, [bad_mode](meta::Inode& file) {
      file.xattrs = {{"trusted.a", ""}, {"user.a", ""}};
      if (bad_mode) file.mode = S_IFIFO | 0644;
    });
    fs.apply(fs.plan().changes);
    EXPECT_EQ(meta::decode_amount(fs.kvs.at(v.folded_usage(kVolume)))->metadata,
              kVolumeMetadata + (8 + 6) + (bad_mode ? 0 : 8 + 9));
  }
}

TEST_F(RepairVolumes, LostInodesStayInTheirVolume) {
  kvs.erase(keys.dirent(root, "clone"));
  kvs.erase(keys.dirent(clone_root, "file"));
  kvs.erase(keys.dirent(reclaimed_root, "file"));
  put_entry(root, "fifo", volume_file, 8, 20);
  repair();
  EXPECT_EQ(path_of(clone_file), "/clone/lost+found/#" + std::to_string(clone_file.v));
  EXPECT_EQ(path_of(volume_file), "/vol/file");
  EXPECT_EQ(path_of(fifo), "/lost+found/#" + std::to_string(fifo.v));
  EXPECT_TRUE(path_of(Ino(kReclaimed, 1)).starts_with("#" + std::to_string(reclaimed_root.v)));
}

TEST_F(RepairVolumes, AVolumeWhoseNameIsTakenGoesToLostAndFound) {
  kvs.erase(v.job(JobKind::kReclaim, kReclaimed));
  repair();
  EXPECT_EQ(path_of(reclaimed_root), "/lost+found/" + volume(kReclaimed).name);
  EXPECT_EQ(path_of(volume_root), "/vol");
}

TEST_F(RepairVolumes, RebuildsTheRecordsOfARollback) {
  add_rollbacks();
  kvs.erase(v.lineage(kLineage));
  kvs[v.lineage(VolumeId{18})] = meta::encode_number(kVolume.v);
  kvs.erase(v.job(JobKind::kReclaim, kReclaimed));
  change_volume(kVolume, [](meta::Volume& record) { record.replaced = true; });
  repair();
  EXPECT_EQ(image().volume_records.lineages, (std::map<VolumeId, VolumeId>{{kLineage, kClone}}));
  EXPECT_TRUE(kvs.contains(v.job(JobKind::kReclaim, kReclaimed)));
  EXPECT_FALSE(volume(kVolume).replaced);
  EXPECT_EQ(path_of(volume_root), "/vol");
}

TEST_F(RepairVolumes, AReplacedVolumeIsDeletedAfterItsSuccessorWasRenamed) {
  add_rollbacks();
  change_volume(kReclaimed, [](meta::Volume& record) {
    record.name = "old";
    record.lineage = kLineage;
  });
  kvs.erase(v.job(JobKind::kReclaim, kReclaimed));
  repair();
  EXPECT_TRUE(kvs.contains(v.job(JobKind::kReclaim, kReclaimed)));
  EXPECT_EQ(image().volume_records.lineages.at(kLineage), kClone);
}

TEST_F(RepairVolumes, ALostRecordKeepsItsLineage) {
  add_rollbacks();
  kvs.erase(v.volume(kClone));
  repair();
  EXPECT_EQ(volume(kClone).lineage, kLineage);
}

TEST_F(RepairVolumes, ACopyHidesNoFilesAndKeepsItsInodeNumbers) {
  make_copy(kVolume);
  change_snapshot([](meta::Snapshot& snapshot) {
    snapshot.replica = {.link = 1, .id = 1, .state = meta::ReplicaState::kReceived};
  });
  repair();
  EXPECT_EQ(volume(kVolume).replica.copy_of, 0U);
  EXPECT_EQ(image().volume_records.next_snapshot.v, kSnapshot.v - 4);
}

TEST_F(RepairVolumes, ASentSnapshotKeepsANameThatReplicationFinds) {
  make_copy(kVolume);  // enables the feature
  change_snapshot([](meta::Snapshot& snapshot) {
    snapshot.name = "replica-1";  // its key has another name
    snapshot.replica = {.link = 1, .id = 1, .state = meta::ReplicaState::kSent};
  });
  repair();
  EXPECT_EQ(image().volume_records.snapshots.at(kSnapshot).name, "replica-1");
}

TEST_F(RepairVolumes, RemovesJobsThatWouldDeleteWhatIsInUse) {
  put_job(JobKind::kLoad, kVolume, {}, 1);
  put_job(JobKind::kReclaim, kClone);
  put_job(JobKind::kRelease, kSnapshot);
  put_job(JobKind::kSettle, kSnapshot);
  put_job(JobKind::kCreate, {}, kSnapshot);
  repair();
  EXPECT_EQ(differences(), List{});
}

TEST_F(RepairVolumes, AHoldOutweighsAReleaseJob) {
  add_chain();
  change_snapshot([](meta::Snapshot& s) { s.holds = {"audit"}; });
  const auto before = kvs;
  put_job(JobKind::kRelease, kSnapshot);
  kvs.erase(v.snapshot_name(kVolume, "snap"));
  repair();
  EXPECT_EQ(kvs.at(v.snapshot(kSnapshot)), before.at(v.snapshot(kSnapshot)));
  EXPECT_FALSE(kvs.contains(v.job(JobKind::kRelease, kSnapshot)));
}

TEST_F(RepairVolumes, ASnapshotGetsItsPinsBackWhateverItsChainHasLost) {
  add_chain();
  EXPECT_EQ(findings(), List{});
  for (const SnapshotId id : {kNewest, kMiddle, kSnapshot})
    for (const std::string& key : {v.pin(ArenaNo{1}, id, 0), v.chain_member(kVolume, id)})
      for (const bool lost : {true, false}) {
        Unmounted fs;
        fs.add_chain();
        fs.apply({{{key, lost ? std::nullopt : std::optional<std::string>("\xff\xff")}}});
        EXPECT_NE(fs.findings(), List{}) << key;
        fs.repair();
        const check::Image now = fs.image();
        EXPECT_EQ(pinned_blocks(now.volume_records, kSnapshot, *now.super).count(kSnapshotData), 8U)
            << key;
        EXPECT_EQ(fs.kvs.at(keys.inode(clone_file)), kvs.at(keys.inode(clone_file))) << key;
      }
}

TEST_F(RepairVolumes, AChainMemberWithoutASnapshotIsRemoved) {
  add_chain();
  const std::string key = v.chain_member(kVolume, SnapshotId{kSnapshot.v - 1});
  kvs[key] = "";
  EXPECT_EQ(findings(), List{"snapshot-missing " + key});
  repair();
  EXPECT_FALSE(kvs.contains(key));
}

TEST_F(RepairVolumes, ASnapshotWithoutARecordStaysForItsClonesAndIsThenReleased) {
  kvs.erase(v.snapshot(kSnapshot));
  const SnapshotId other{kSnapshot.v - 2};
  put_pins(other, {1, 5});
  repair();
  EXPECT_EQ(differences(),
            (List{v.backup(kSnapshot), v.snapshot_counter(), v.job(JobKind::kRelease, other),
                  v.pin(ArenaNo{0}, other, 0), v.snapshot_name(kVolume, "snap"), v.snapshot(other),
                  v.snapshot(kSnapshot)}));
}

TEST_F(RepairVolumes, AFileThatNamesTheManifestGetsACopyOutsideThePins) {
  put_pins(kSnapshot, {kDeviceBlocks - 10, 10});
  change(volume_file, [](meta::Inode& inode) {
    inode.extents.push_back({4, 8401, 1});
    inode.size += kBlockBytes;
  });
  const Plan done = repair();
  ASSERT_EQ(done.copies.size(), 1U);
  EXPECT_EQ(done.copies[0].to, kDeviceBlocks - 11);
  EXPECT_EQ(kvs.at(v.manifest_part(kSnapshot, 0)), meta::encode_freed({{8400, 2}}));
}

TEST_F(RepairVolumes, AManifestThatNamesAFilesBlocksIsDroppedOnlyWithTheDevice) {
  kvs[v.manifest_part(kSnapshot, 0)] = meta::encode_freed({{8305, 2}});
  EXPECT_TRUE(make_plan(image(), {}, {}, {}).needs_device);
  apply(plan().changes);
  EXPECT_EQ(findings(), List{"snapshot-damaged " + v.snapshot(kSnapshot)});
}

TEST_F(RepairVolumes, AFileTakesOverBorrowedBlocksThatNothingPins) {
  change(clone_file, [](meta::Inode& inode) { inode.extents[1].flags = meta::Extent::kBorrowed; });
  EXPECT_TRUE(make_plan(image(), {}, {}, {}).needs_device);
  repair();
  EXPECT_EQ(differences(), List{});
}

TEST_F(RepairVolumes, AnOriginWithoutAManifestPinsWhatItsClonesBorrow) {
  meta::Snapshot origin = *meta::decode_snapshot(kvs.at(v.snapshot(kSnapshot)));
  origin.removed = true;
  origin.last_pass.emplace();
  meta::Super super = *image().super;
  super.incompatible_features |= meta::kFeatureAdoption;
  kvs[keys.super()] = encode(super);
  kvs[v.snapshot(kSnapshot)] = encode(origin);
  for (const char* kind : {"snapname", "snapmap", "pin"}) erase_prefix(keys.all(kind));
  kvs[v.job(JobKind::kSettle, kSnapshot)] = encode(meta::Job{.owner = "c", .partial = true});
  const std::vector<meta::Extent> extents = image().inodes.at(clone_file).extents;

  EXPECT_TRUE(repair().copies.empty());
  const check::Image now = image();
  EXPECT_EQ(now.inodes.at(clone_file).extents, extents);
  block::BlockSet borrowed;
  for (const meta::Extent& e : extents)
    if (e.borrowed()) borrowed.add({e.device_block, e.blocks});
  EXPECT_EQ(pinned_blocks(now.volume_records, kSnapshot, *now.super).inside(block::BlockSet::kAll),
            borrowed.inside(block::BlockSet::kAll));
  EXPECT_TRUE(kvs.contains(v.job(JobKind::kSettle, kSnapshot)));
}

void damage_and_repair(std::uint64_t seed) {
  rt::Random random(seed);
  Unmounted fs;
  const KeyValues original = fs.kvs;
  const check::Image good = fs.image();
  Damage damage(random, original);
  std::set<std::string> damaged;
  for (const std::size_t count = 1 + random.below(8); damaged.size() < count;)
    if (const std::string& key = damage.some_key(); key != fs.keys.super()) damaged.insert(key);
  std::string trace;
  for (const std::string& key : damaged) {
    const Change change{key, damage.of(key)};
    fs.apply({&change, 1});
    trace += key + " = " + check::printable(change.value.value_or("(absent)")) + '\n';
  }
  SCOPED_TRACE(trace);
  const std::vector<Change> interrupted = fs.plan().changes;
  fs.apply(std::span(interrupted).first(random.below(interrupted.size() + 1)));
  for (int round = 0; round < 2; ++round) fs.apply(fs.plan().changes);

  const auto hit = [&](const std::string& prefix) {
    const auto key = damaged.lower_bound(prefix);
    return key != damaged.end() && key->starts_with(prefix);
  };
  const bool snapshot_hit = hit(fs.v.snapshot(fs.kSnapshot)) || hit(fs.keys.all("snapmap"));
  List findings = fs.findings();
  if (snapshot_hit) std::erase(findings, "snapshot-damaged " + fs.v.snapshot(fs.kSnapshot));
  ASSERT_EQ(findings, List{});
  check::Image repaired = fs.image();
  if (!snapshot_hit) {
    EXPECT_EQ(fs.kvs.at(fs.v.snapshot(fs.kSnapshot)), original.at(fs.v.snapshot(fs.kSnapshot)));
    EXPECT_EQ(repaired.volume_records.manifests.at(fs.kSnapshot),
              good.volume_records.manifests.at(fs.kSnapshot));
    EXPECT_EQ(pinned_blocks(repaired.volume_records, fs.kSnapshot, *repaired.super)
                  .count(fs.kSnapshotData),
              8U);
  }
  for (const Ino file : {fs.volume_file, fs.clone_file}) {
    if (hit(fs.keys.inode(file))) continue;
    ASSERT_TRUE(repaired.inodes.contains(file));
    EXPECT_EQ(repaired.inodes.at(file).size, good.inodes.at(file).size);
    if (damaged.size() == 1) {
      EXPECT_EQ(repaired.inodes.at(file).volume, good.inodes.at(file).volume);
    }
  }
}

TEST(RepairVolumesAtRandom, TheImageIsCleanAndTheSnapshotSurvives) {
  const char* chosen = std::getenv("ETCFS_FSCK_SEEDS");
  const std::string seeds = chosen != nullptr ? chosen : "1:500";
  const std::uint64_t first = std::stoull(seeds),
                      count = std::stoull(seeds.substr(seeds.find(':') + 1));
  for (std::uint64_t seed = first; seed < first + count && !HasFailure(); ++seed) {
    SCOPED_TRACE("ETCFS_FSCK_SEEDS=" + std::to_string(seed) + ":1");
    damage_and_repair(seed);
  }
}

// The image in the simulated etcd, with a real manifest on the simulated device.
struct Stored : Unmounted {
  Stored(rt::Runtime& runtime, rt::Group& group)
      : server(runtime), disk(runtime, kDeviceBlocks * kBlockBytes), kv(server, group) {
    std::string bytes;
    volume::ManifestWriter writer([&bytes](std::string_view more) -> Result<void> {
      bytes += more;
      return {};
    });
    meta::Inode file = image().inodes.at(volume_file);
    file.extents = {{0, kSnapshotData.block, kSnapshotData.blocks}};
    EXPECT_TRUE(writer.add_inode(volume_root, image().inodes.at(volume_root)));
    EXPECT_TRUE(writer.add_inode(volume_file, file));
    const std::uint64_t size = writer.finish().value();
    change_snapshot([&](meta::Snapshot& s) {
      s.manifest_bytes = size;
      s.families = 1;
    });
    write_block(8401, bytes);
    meta::Super super = *image().super;
    super.identity_hash = *block::write_identity(device, nullptr);
    kvs[keys.super()] = encode(super);
    for (const auto& [key, value] : kvs) set(key, value);
    std::filesystem::remove(options.undo_path);
  }
  ~Stored() { std::filesystem::remove(options.undo_path); }

  void write_block(std::uint64_t block, std::string bytes) {
    bytes.resize(kBlockBytes);
    block::Buffer buffer = block::Buffer::allocate(kBlockBytes);
    std::memcpy(buffer.data(), bytes.data(), kBlockBytes);
    const std::span<const std::byte> piece = buffer.span().first(kBlockBytes);
    EXPECT_TRUE(device.write(block * kBlockBytes, {&piece, 1}));
  }
  void set(const std::string& key, const Value& value) {
    const meta::KvOp op = value ? meta::KvOp(meta::PutOp{key, *value}) : meta::DeleteOp{key};
    EXPECT_TRUE(server.txn({.success = {op}}).done());
  }
  // The codes of the remaining findings, or the error.
  List run(Mode mode, bool with_device = true) {
    options.mode = mode;
    report = {};
    if (const auto done = fsck(kv, keys, with_device ? &device : nullptr, options, report); !done)
      return {done.failure().has_message() ? done.message()
                                           : std::string(reason_name(done.error()))};
    List codes;
    for (const check::Problem& problem : report.remaining)
      codes.emplace_back(code_name(problem.finding.code));
    return codes;
  }

  sim::SimKvServer server;
  sim::SimDisk disk;
  sim::SimKv kv;
  sim::SimDevice device{disk, "fsck"};
  Options options{.undo_path = "/dev/shm/etcfs-fsck-volumes-test-" + std::to_string(::getpid())};
  Report report;
};

void with_stored(const std::function<void(Stored&)>& body) {
  rt::Options options;
  options.simulated = true;
  rt::Runtime runtime(options);
  rt::Group group(runtime, "test");
  group.spawn([&] {
    Stored stored(runtime, group);
    body(stored);
    runtime.stop();
  });
  runtime.run();
}

TEST(FsckVolumes, RebuildsPinsFromTheManifestAndUndoesThat) {
  with_stored([](Stored& fs) {
    EXPECT_EQ(fs.run(Mode::kCheck), List{});
    const std::string key = fs.v.pin(ArenaNo{1}, fs.kSnapshot, 0);
    fs.set(key, std::nullopt);
    const List damage{"borrowed-unpinned", "snapshot-unpinned"};
    EXPECT_EQ(fs.run(Mode::kCheck), damage);
    EXPECT_TRUE(fs.run(Mode::kRepair, false).at(0).ends_with("add --device"));
    EXPECT_EQ(fs.run(Mode::kRepair), List{});
    EXPECT_EQ(fs.server.range({key}, {})->kvs.at(0).value, fs.kvs.at(key));
    EXPECT_EQ(fs.run(Mode::kUndo), List{});
    EXPECT_EQ(fs.run(Mode::kCheck), damage);
  });
}

TEST(FsckVolumes, ADamagedManifestIsAFindingUnlessTheSnapshotIsRemovedMeanwhile) {
  with_stored([](Stored& fs) {
    fs.write_block(8401, "other data");
    EXPECT_EQ(fs.run(Mode::kCheck, false), List{});
    EXPECT_EQ(fs.run(Mode::kRepair), List{"snapshot-damaged"});
    EXPECT_EQ(fs.report.remaining.at(0).paths, List{"/vol/.snapshots/snap"});
    fs.options.on_progress = [&fs](std::string_view phase, auto, auto) {
      if (phase != "snapshots") return;
      fs.change_snapshot([](meta::Snapshot& s) { s.removed = true; });
      fs.set(fs.v.snapshot(fs.kSnapshot), fs.kvs.at(fs.v.snapshot(fs.kSnapshot)));
    };
    EXPECT_EQ(fs.run(Mode::kCheck), List{});
  });
}

TEST(FsckVolumes, OneVolumeIsCheckedWithoutTheOthers) {
  with_stored([](Stored& fs) {
    fs.set(fs.keys.inode(fs.f), "damaged");
    for (const auto& [id, inodes] :
         {std::pair{fs.kVolume, 3U}, {fs.kClone, 2U}, {fs.kReclaimed, 2U}}) {
      fs.options.only_volume = id;
      EXPECT_EQ(fs.run(Mode::kCheck), List{});
      EXPECT_EQ(fs.report.inodes, inodes);
    }
    fs.options.only_volume = fs.d.family();
    EXPECT_EQ(fs.run(Mode::kCheck), List{std::string(reason_name(Reason::kNotFound))});
  });
}

TEST(FsckVolumes, TheCheckOfOneVolumeFindsItsDamage) {
  const Unmounted good;
  const meta::Keys& keys = good.keys;
  const std::vector<std::tuple<std::string, Value, List>> cases{
      {keys.dirent(good.clone_root, "file"), std::nullopt, {"inode-without-entry", "volume-usage"}},
      {keys.dirent(good.clone_root, "x"),
       encode(meta::Dirent{good.f, 8, 17}),
       {"entry-volume", "volume-usage"}},
      {keys.amap(ArenaNo{1}, 0),
       std::nullopt,
       {"map-missing", "map-missing", "map-missing", "map-missing"}},
      {keys.freed(ArenaNo{1}, "x"), meta::encode_freed({{8310, 1}}), {"blocks-shared"}},
      {good.v.folded_usage(good.kClone), std::nullopt, {"volume-usage"}},
      {good.v.clone(good.kSnapshot, good.kClone), std::nullopt, {"clone-key"}},
      {good.v.pin(ArenaNo{1}, good.kSnapshot, 0), std::nullopt, {"borrowed-unpinned"}}};
  for (const auto& [key, value, codes] : cases)
    with_stored([&](Stored& fs) {
      fs.set(key, value);
      fs.options.only_volume = fs.kClone;
      EXPECT_EQ(fs.run(Mode::kCheck, false), codes) << key;
      EXPECT_TRUE(std::ranges::any_of(fs.report.remaining, [](const check::Problem& problem) {
        return !problem.paths.empty();
      })) << key;
    });
}

}  // namespace
}  // namespace etcfs::repair
