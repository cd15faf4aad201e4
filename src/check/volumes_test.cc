// The states that the volume protocol passes through are clean, and each fault gives its finding.
#include <gtest/gtest.h>

#include "check/paths.h"
#include "tests/fixtures/volume_test_image.h"

namespace etcfs::check {
namespace {

using meta::JobKind;
using List = std::vector<std::string>;

std::string with(std::string_view code, const std::string& key) {
  return std::string(code) + " " + printable(key);
}

struct CheckVolumes : ::testing::Test, VolumeTestImage {
  const meta::VolumeKeys& v = volume_keys;
  const SnapshotId next{kSnapshot.v - 2};

  void expect(const List& list) { EXPECT_EQ(findings(), list); }
  void remove_snapshot() {
    change_snapshot([](meta::Snapshot& s) { s.removed = true; });
    kvs.erase(v.snapshot_name(kVolume, "snap"));
    kvs.erase(v.backup(kSnapshot));
  }
};

TEST_F(CheckVolumes, AGoodImageIsCleanAndOmitsTheLoadingVolume) {
  expect({});
  EXPECT_EQ(image().inodes.size(), TestImage().image().inodes.size() + 7);
  EXPECT_EQ(image().entry_count, TestImage().image().entry_count + 6);
}

TEST_F(CheckVolumes, ARecordThatDoesNotDecodeIsOneFinding) {
  for (const auto& [key, value] : kvs) {
    if (!v.parse(key)) continue;
    VolumeTestImage broken;
    broken.kvs[key] = "\xff\xff\xff";
    const List list = broken.findings();
    ASSERT_FALSE(list.empty()) << key;
    EXPECT_EQ(list[0], with("record-corrupt", key));
    // Without these, nothing explains the inodes or the blocks.
    if (key.starts_with(keys.all("job")) || key.starts_with(keys.all("snapmap"))) continue;
    EXPECT_EQ(list.size(), 1U) << key << ": " << list.back();
  }
}

TEST_F(CheckVolumes, EveryStepOfAnAbortedSnapshotIsClean) {
  put_job(JobKind::kCreate, {}, next);
  expect({});
  put_pins(next, {1, 5});
  expect({});
  kvs.erase(v.intent());
  expect({with("snapshot-missing", v.pin(ArenaNo{0}, next, 0))});
  put_job(JobKind::kRelease, next);
  expect({});
  kvs.erase(v.pin(ArenaNo{0}, next, 0));
  kvs.erase(v.job(JobKind::kRelease, next));
  put_job(JobKind::kSettle, next);
  expect({});
}

TEST_F(CheckVolumes, ARemovedSnapshotNeedsACloneOrAJob) {
  remove_snapshot();
  expect({});
  kvs[v.snapshot(next)] = encode(meta::Snapshot{.name = "old", .families = 1, .removed = true});
  kvs[v.snapshot_counter()] = meta::encode_number(next.v - 1);
  expect({with("snapshot-unreleased", v.snapshot(next))});
  put_job(JobKind::kSettle, next);
  expect({});
}

TEST_F(CheckVolumes, AReclaimedVolumeMayHaveOnlyOrphans) {
  const Ino file(kReclaimed, 1);
  kvs.erase(keys.dirent(reclaimed_root, "file"));
  kvs.erase(keys.inode(reclaimed_root));
  change(file, [](meta::Inode& inode) { inode.nlink = 0; });
  kvs[keys.orphan(file)] = "";
  kvs[v.usage(kReclaimed, "b", Epoch{5})] = encode(meta::Amount{0, -1});
  expect({});
}

TEST_F(CheckVolumes, FeatureMissing) {
  kvs[keys.super()] = TestImage().kvs[keys.super()];
  expect({with("feature-missing", keys.super())});
}
TEST_F(CheckVolumes, VolumeMissing) {
  kvs.erase(v.volume(kVolume));
  expect({with("volume-missing", v.family_block(kVolume, kVolume))});
}
TEST_F(CheckVolumes, RangesOverlapOrAreNotReserved) {
  kvs[v.family_block(kClone, Family{39})] = meta::encode_number(2);
  expect({with("volume-range", v.family_block(kClone, Family{39})),
          with("family-beyond-counter", v.family_block(kClone, Family{39}))});
}
TEST_F(CheckVolumes, AUsedFamilyIsNotSpare) {
  const std::string range = v.family_block(kVolume, sub.family());
  kvs[range] = encode(meta::VolumeFamilies{10, 9});
  expect({});
  change(sub, [](meta::Inode& inode) { ++inode.birth_family.v; });
  expect({with("volume-range", range)});
}
TEST_F(CheckVolumes, ALostRangeIsOneFinding) {
  kvs.erase(v.family_block(kClone, kClone));
  expect({with("inode-volume", keys.inode(clone_root))});
}
TEST_F(CheckVolumes, InodeVolume) {
  change(volume_file, [](meta::Inode& inode) { inode.volume = {}; });
  expect({with("inode-volume", keys.inode(volume_file))});
}
TEST_F(CheckVolumes, ADirectoryAllocatesOutsideItsVolume) {
  change(sub, [](meta::Inode& inode) { inode.birth_family = Family{31}; });
  expect({});
  change(sub, [](meta::Inode& inode) { inode.birth_family = Family{15}; });
  expect({with("birth-family", keys.inode(sub))});
}
TEST_F(CheckVolumes, EntryVolume) {
  put_entry(clone_root, "link", volume_file, 8, 17);
  change(volume_file, [](meta::Inode& inode) { inode.nlink = 2; });
  expect({with("entry-volume", keys.dirent(clone_root, "link")),
          with("volume-usage", v.volume(kClone))});
}
TEST_F(CheckVolumes, VolumeRoot) {
  kvs.erase(keys.dirent(root, "vol"));
  put_entry(root, "other", volume_root, 4, 22);
  expect({with("volume-root", v.volume(kVolume))});
}
TEST_F(CheckVolumes, Usage) {
  kvs.erase(v.usage(kVolume, "c", Epoch{1}));
  expect({with("volume-usage", v.volume(kVolume))});
  const Image whole = image();
  const std::vector<Problem> problems = locate(whole, check_all(whole));
  EXPECT_EQ(problems.at(0).paths, List{"/vol"});
  EXPECT_EQ(problems.at(0).finding.message,
            "the usage is -4 blocks and 2 inodes, the volume has 4 and 3");
}
TEST_F(CheckVolumes, MetadataUsageMattersOnlyWhereItIsCounted) {
  for (const Ino file : {volume_file, Ino(kReclaimed, 1)})
    change(file, [](meta::Inode& inode) { inode.xattrs = {{"user.a", "bc"}}; });
  expect({with("volume-usage", v.volume(kVolume))});
  EXPECT_EQ(check_all(image()).at(0).message,
            "the usage is 822 bytes of metadata, the volume has 838");
}
TEST_F(CheckVolumes, Allowance) {
  kvs.erase(v.allowance(kVolume, "a", Epoch{2}));
  expect({with("volume-allowance", v.usage(kVolume, "a", Epoch{2}))});
}

TEST_F(CheckVolumes, TheRecordsOfARollbackMustAgree) {
  add_rollbacks();
  expect({});
  kvs.erase(v.lineage(kLineage));
  expect({with("volume-lineage", v.volume(kClone))});
  kvs[v.lineage(kLineage)] = meta::encode_number(kVolume.v);
  expect({with("volume-lineage", v.volume(kClone)), with("volume-lineage", v.lineage(kLineage))});
  add_rollbacks();
  change_volume(kVolume, [](meta::Volume& volume) { volume.replaced = true; });
  expect({with("volume-lineage", v.volume(kVolume))});
}

TEST_F(CheckVolumes, TheRecordsOfReplicationMustAgree) {
  add_rollbacks();
  change_volume(kVolume, [](meta::Volume& volume) { volume.replica.copy_of = 1; });
  expect({with("feature-missing", keys.super()), with("volume-copy", v.volume(kVolume))});
  make_copy(kVolume);
  expect({with("volume-copy", v.volume(kVolume))});
  change_volume(kVolume, [](meta::Volume& volume) { volume.replica = {}; });
  change_snapshot([](meta::Snapshot& snapshot) {
    snapshot.replica = {.link = 1, .id = 1, .state = meta::ReplicaState::kReceived};
  });
  expect({with("snapshot-counter", v.snapshot(kSnapshot))});
}

TEST_F(CheckVolumes, JobsThatWouldDeleteWhatIsInUse) {
  put_job(JobKind::kLoad, kVolume, {}, 1);
  put_job(JobKind::kLoad, Family{2}, {}, 2);
  put_job(JobKind::kReclaim, kClone);
  put_job(JobKind::kRelease, kSnapshot);
  put_job(JobKind::kSettle, kSnapshot);
  put_job(JobKind::kCreate, {}, kSnapshot);
  expect({with("job-invalid", v.job(JobKind::kReclaim, kClone)),
          with("job-invalid", v.job(JobKind::kLoad, Family{2})),
          with("job-invalid", v.job(JobKind::kLoad, kVolume)),
          with("job-invalid", v.job(JobKind::kSettle, kSnapshot)),
          with("job-invalid", v.job(JobKind::kRelease, kSnapshot)),
          with("job-invalid", v.intent())});
}

TEST_F(CheckVolumes, JobsAndAllowancesOfEpochsThatNeverEnd) {
  kvs[v.job(JobKind::kTemporary, kSnapshot)] = encode(meta::Job{"nobody", Epoch{1}});
  kvs[v.allowance(kVolume, "a", Epoch{3})] = "";
  expect({with("epoch-unknown", v.job(JobKind::kTemporary, kSnapshot)),
          with("epoch-unknown", v.allowance(kVolume, "a", Epoch{3}))});
}

TEST_F(CheckVolumes, ALostSnapshotRecordIsOneFinding) {
  kvs.erase(v.snapshot(kSnapshot));
  expect({with("snapshot-missing", v.snapshot_name(kVolume, "snap"))});
}
TEST_F(CheckVolumes, SnapshotName) {
  change_snapshot([](meta::Snapshot& s) { s.name = "other"; });
  expect({with("snapshot-name", v.snapshot(kSnapshot)),
          with("snapshot-name", v.snapshot_name(kVolume, "snap"))});
}
TEST_F(CheckVolumes, SnapshotCounter) {
  kvs[v.snapshot_counter()] = meta::encode_number(kSnapshot.v - 1);
  expect({with("snapshot-counter", v.snapshot(kSnapshot))});
}
TEST_F(CheckVolumes, ManifestBlocksAreInTheMapAndInNoFile) {
  kvs[v.manifest_part(kSnapshot, 1)] = meta::encode_freed({{8300, 1}, {8402, 1}});
  expect({with("blocks-shared", v.manifest_part(kSnapshot, 1)),
          with("map-missing", keys.amap(ArenaNo{1}, 0))});
  erase_prefix(v.manifest_parts(kSnapshot));
  expect({with("map-leak", keys.amap(ArenaNo{1}, 0)),
          with("snapshot-damaged", v.snapshot(kSnapshot))});
  const Image whole = image();
  EXPECT_EQ(locate(whole, check_all(whole)).at(1).paths, List{"/vol/.snapshots/snap"});
}
TEST_F(CheckVolumes, CloneKey) {
  kvs.erase(v.clone(kSnapshot, kClone));
  kvs[v.clone(kSnapshot, kVolume)] = "";
  expect({with("clone-key", v.volume(kClone)), with("clone-key", v.clone(kSnapshot, kVolume))});
}
TEST_F(CheckVolumes, BorrowedExtentsNeedThePinsOfTheOrigin) {
  put_pins(kSnapshot, {8300, 7});
  expect({with("borrowed-unpinned", keys.inode(clone_file))});
  put_pins(kSnapshot, {8300, 8});
  change(volume_file, [](meta::Inode& inode) { inode.extents[0].flags = meta::Extent::kBorrowed; });
  expect({with("map-leak", keys.amap(ArenaNo{1}, 0)),
          with("borrowed-unpinned", keys.inode(volume_file))});
}
TEST_F(CheckVolumes, PinsPastTheDevice) {
  put_pins(kSnapshot, {kDeviceBlocks - 1, 2});
  expect({with("record-corrupt", v.pin(ArenaNo{2}, kSnapshot, 0))});
}

}  // namespace
}  // namespace etcfs::check
