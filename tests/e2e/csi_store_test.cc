// Calls the CSI driver's VolumeStore on the empty mount in $ETCFS_TEST_MOUNT. test_csi_store.py
// runs PlainStore without the feature `volumes`, StoreWithVolumes with it, and AnyStore both ways.
#include <gtest/gtest.h>
#include <sys/file.h>
#include <sys/mount.h>
#include <sys/stat.h>
#include <sys/xattr.h>

#include <filesystem>
#include <fstream>

#include "csi/volume_store.h"

namespace etcfs::csi {
namespace {

namespace stdfs = std::filesystem;
using namespace std::chrono_literals;
using Names = std::vector<std::string>;

constexpr Code kOk{};
constexpr std::int64_t kMebibyte = 1 << 20;

template <class T>
Code code_of(const Outcome<T>& outcome) {
  return outcome ? kOk : outcome.error().code;
}

Ownership ownership_of(const stdfs::path& path) {
  struct stat status {};
  EXPECT_EQ(::stat(path.c_str(), &status), 0) << path;
  return {status.st_mode & ALLPERMS, status.st_uid, status.st_gid};
}

Names names_in(const stdfs::path& path) {
  return *list_names(Fd(::open(path.c_str(), O_RDONLY | O_DIRECTORY)));
}

class AnyStore : public testing::Test {
 protected:
  void SetUp() override { ASSERT_TRUE(store.mounted()) << "run this through test_csi_store.py"; }
  void TearDown() override {
    if (!store.mounted()) return;
    const auto snapshots = store.list_snapshots("");
    for (const SnapshotRecord& snapshot : *snapshots)
      EXPECT_TRUE(store.remove_snapshot(snapshot.id));
    for (const std::string& id : listed()) EXPECT_TRUE(store.remove(id));
    for (const std::string& name : names_in(top)) stdfs::remove_all(top / name);
  }

  // Returns the capacity.
  std::int64_t create(const std::string& id, std::int64_t bytes = kMebibyte) {
    return store.create(id, {.size = {bytes}})->capacity_bytes;
  }
  Names listed(const std::string& after = "", std::size_t limit = SIZE_MAX) {
    const auto volumes = store.list(after, limit);
    Names ids;
    for (const ListedVolume& volume : *volumes) ids.push_back(volume.id);
    return ids;
  }

  const char* const mountpoint = std::getenv("ETCFS_TEST_MOUNT");
  const stdfs::path top = mountpoint ? mountpoint : "";
  const VolumeStore store{top};
};

class PlainStore : public AnyStore {
 protected:
  const stdfs::path state = top / ".etcfs-csi";
};

using StoreWithVolumes = AnyStore;

TEST_F(AnyStore, ASecondCreationReturnsTheFirstVolume) {
  const Parameters parameters{.ownership = {02750, 12, 34}};
  EXPECT_TRUE(store.create("a", {.size = {kMebibyte}, .parameters = parameters}));
  const auto second = store.create("a", {.size = {2 * kMebibyte}});
  EXPECT_EQ(second->capacity_bytes, kMebibyte);
  EXPECT_EQ(second->parameters.ownership, parameters.ownership);
  EXPECT_EQ(second->parameters.inodes, parameters.inodes);
  EXPECT_EQ(ownership_of(top / "a"), parameters.ownership);
  EXPECT_EQ(names_in(top / "a"), Names{});
}

TEST_F(AnyStore, NeitherAdoptsNorDeletesWhatItDidNotCreate) {
  stdfs::create_directory(top / "directory");
  std::ofstream(top / "file") << "data";
  stdfs::create_directory_symlink("directory", top / "link");
  for (const char* id : {"directory", "file", "link"})
    EXPECT_EQ(code_of(store.create(id, {})), Code::kAlreadyExists) << id;
  EXPECT_EQ(code_of(store.remove("directory")), Code::kFailedPrecondition);
  for (const char* id : {"file", "link", "missing", ".etcfs-csi", ".."})
    EXPECT_EQ(code_of(store.remove(id)), kOk) << id;
  EXPECT_EQ(names_in(top), (Names{".etcfs-csi", "directory", "file", "link"}));
}

TEST_F(AnyStore, RefusesToDeleteAVolumeOfWhichAPartIsMounted) {
  create("a");
  create("ab");
  const stdfs::path target = top / "target";
  stdfs::create_directory(target);
  stdfs::create_directory(top / "ab/part");
  ASSERT_EQ(::mount((top / "ab/part").c_str(), target.c_str(), nullptr, MS_BIND, nullptr), 0);
  EXPECT_EQ(code_of(store.remove("ab")), Code::kFailedPrecondition);
  EXPECT_EQ(code_of(store.remove("a")), kOk);
  EXPECT_EQ(code_of(store.open("target")), Code::kNotFound);
  EXPECT_EQ(code_of(VolumeStore(target).mounted()), Code::kUnavailable);
  ASSERT_EQ(::umount(target.c_str()), 0);
  EXPECT_EQ(code_of(store.remove("ab")), kOk);
  EXPECT_EQ(code_of(store.record("ab")), Code::kNotFound);
}

TEST_F(AnyStore, IsUnavailableOnAnotherFilesystem) {
  const stdfs::path other = top / "other";
  stdfs::create_directory(other);
  ASSERT_EQ(::mount("tmpfs", other.c_str(), "tmpfs", 0, nullptr), 0);
  EXPECT_EQ(code_of(VolumeStore(other).create("a", {})), Code::kUnavailable);
  EXPECT_EQ(names_in(other), Names{});
  EXPECT_EQ(::umount(other.c_str()), 0);
}

TEST_F(AnyStore, ACapacityNeverShrinks) {
  create("a");
  EXPECT_EQ(*store.expand("a", {3 * kMebibyte}), 3 * kMebibyte);
  EXPECT_EQ(*store.expand("a", {2 * kMebibyte}), 3 * kMebibyte);
  EXPECT_EQ(store.record("a")->value().capacity_bytes, 3 * kMebibyte);
  EXPECT_EQ(code_of(store.expand("missing", {kMebibyte})), Code::kNotFound);

  stdfs::create_directory(top / "static");
  EXPECT_EQ(*store.expand("static", {5000}), 5000);
  EXPECT_FALSE(store.record("static")->has_value());
}

TEST_F(AnyStore, ListsDynamicVolumesInPages) {
  for (const char* id : {"e", "a", "c"}) create(id);
  stdfs::create_directory(top / "b");
  stdfs::create_directory_symlink("a", top / "d");
  EXPECT_EQ(listed("", 2), (Names{"a", "c"}));
  EXPECT_EQ(listed("c", 2), Names{"e"});
  EXPECT_EQ(listed("aa", 1), Names{"c"});
  EXPECT_EQ(listed("e", 2), Names{});
}

TEST_F(AnyStore, CreatesAStaticVolumeOnlyInAnExistingDirectory) {
  const Ownership owner{0750, 12, 34};
  create("a");
  for (const char* id : {"static", "a/static"}) {
    EXPECT_TRUE(store.open_or_create_static(id, owner)) << id;
    EXPECT_TRUE(store.open_or_create_static(id, {})) << id;
    EXPECT_EQ(ownership_of(top / id), owner) << id;
    EXPECT_FALSE(store.record(id)->has_value()) << id;
  }
  EXPECT_EQ(names_in(top / "a"), Names{"static"});
  stdfs::create_directory_symlink("a", top / "link");
  for (const char* id : {"missing/static", "link", "link/static"})
    EXPECT_EQ(code_of(store.open_or_create_static(id, owner)), Code::kNotFound) << id;
}

TEST_F(AnyStore, RefusesAStateDirectoryThatOthersCanChange) {
  stdfs::create_directory(top / ".etcfs-csi");
  stdfs::permissions(top / ".etcfs-csi", stdfs::perms::all);
  EXPECT_EQ(code_of(store.create("a", {})), Code::kFailedPrecondition);
  EXPECT_EQ(names_in(top), Names{".etcfs-csi"});
}

TEST_F(PlainStore, TheRecordBelongsToTheNameOfTheDirectory) {
  EXPECT_EQ(create("a", 5000), 5000);
  stdfs::rename(top / "a", top / "b");
  EXPECT_FALSE(store.record("b")->has_value());
  stdfs::rename(top / "b", top / "a");
  EXPECT_EQ(store.record("a")->value().capacity_bytes, 5000);
}

TEST_F(PlainStore, ADamagedRecordIsListedButNotDeleted) {
  create("a");
  ASSERT_EQ(::setxattr((top / "a").c_str(), "trusted.etcfs.csi.a", "x", 1, XATTR_REPLACE), 0);
  EXPECT_EQ(code_of(store.record("a")), Code::kDataLoss);
  EXPECT_EQ(code_of(store.remove("a")), Code::kDataLoss);
  EXPECT_EQ(listed(), Names{"a"});
  stdfs::remove(top / "a");
}

TEST_F(PlainStore, HasNoInodeLimitsSnapshotsOrClones) {
  create("a");
  EXPECT_EQ(code_of(store.create("b", {.parameters = {.inodes = 10}})), Code::kFailedPrecondition);
  EXPECT_EQ(code_of(store.create("b", {.source = {Source::kVolume, "a"}})), Code::kInvalidArgument);
  EXPECT_EQ(code_of(store.create_snapshot("s", "a")), Code::kFailedPrecondition);
  EXPECT_EQ(listed(), Names{"a"});
}

TEST_F(PlainStore, OneProcessAtATimeEmptiesTheTrash) {
  EXPECT_EQ(code_of(store.purge()), kOk);
  EXPECT_EQ(names_in(top), Names{});
  create("a");
  create("kept");
  std::ofstream(top / "kept/file") << "data";
  stdfs::create_directory_symlink(top / "kept", top / "a/link");
  EXPECT_EQ(code_of(store.remove("a")), kOk);
  {
    const Fd lock(::open((state / "purge.lock").c_str(), O_RDONLY));
    ASSERT_EQ(::flock(lock.get(), LOCK_EX), 0);
    EXPECT_EQ(code_of(store.purge()), Code::kAborted);
    EXPECT_EQ(names_in(state / "trash").size(), 1U);
  }
  EXPECT_EQ(code_of(store.purge()), kOk);
  EXPECT_EQ(names_in(state / "trash"), Names{});
  EXPECT_EQ(names_in(top / "kept"), Names{"file"});
}

TEST_F(PlainStore, AStagedDirectoryIsAbandonedAfterAnHour) {
  create("a");
  for (const auto age : {50min, 70min}) {
    const stdfs::path staged = state / "staging" / std::to_string(age.count());
    stdfs::create_directory(staged);
    stdfs::last_write_time(staged, stdfs::file_time_type::clock::now() - age);
  }
  EXPECT_EQ(code_of(store.purge()), kOk);
  EXPECT_EQ(names_in(state / "staging"), Names{"50"});
}

TEST_F(StoreWithVolumes, ACapacityIsAWholeNumberOfBlocksWithinTheRange) {
  EXPECT_EQ(create("up", 4097), 8192);
  EXPECT_EQ(*store.expand("up", {8193}), 12288);
  EXPECT_EQ(store.create("down", {.size = {.limit = 8191}})->capacity_bytes, 4096);
  for (const SizeRange size : {SizeRange{4097, 8191}, SizeRange{0, 4095}, SizeRange{INT64_MAX}})
    EXPECT_EQ(code_of(store.create("none", {.size = size})), Code::kOutOfRange) << size.required;

  EXPECT_EQ(create("unlimited", 0), 0);
  EXPECT_EQ(*store.expand("unlimited", {kMebibyte}), kMebibyte);
  EXPECT_EQ(store.record("unlimited")->value().capacity_bytes, 0);
}

TEST_F(StoreWithVolumes, TheUsageIsThatOfTheVolume) {
  EXPECT_TRUE(store.create("a", {.size = {kMebibyte}, .parameters = {.inodes = 10}}));
  const auto usage = VolumeStore::usage(*store.open("a"));
  EXPECT_EQ(std::tuple(usage->bytes.total, usage->bytes.used, usage->bytes.available),
            std::tuple(kMebibyte, 0, kMebibyte));
  EXPECT_EQ(std::tuple(usage->inodes.total, usage->inodes.used, usage->inodes.available),
            std::tuple(10, 1, 9));
}

TEST_F(StoreWithVolumes, ASnapshotHasOneNameAmongAllVolumesAndOutlivesItsOwn) {
  create("a");
  create("b");
  const std::string id = store.create_snapshot("s", "a")->id;
  EXPECT_EQ(store.create_snapshot("s", "b")->id, id);
  EXPECT_EQ(code_of(store.create_snapshot("t", "missing")), Code::kNotFound);
  EXPECT_EQ(code_of(store.remove("a")), kOk);
  const SnapshotRecord kept = store.list_snapshots(id)->at(0);
  EXPECT_EQ(kept.volume, "a");
  EXPECT_EQ(kept.size_bytes, kMebibyte);

  EXPECT_EQ(code_of(store.remove_snapshot(id + "x")), kOk);  // the same number, another name
  EXPECT_EQ(store.list_snapshots("")->size(), 1U);
  EXPECT_EQ(code_of(store.remove_snapshot(id)), kOk);
  EXPECT_EQ(code_of(store.remove_snapshot(id)), kOk);
  EXPECT_EQ(store.list_snapshots("")->size(), 0U);
}

TEST_F(StoreWithVolumes, ACloneHasTheContentsAndAtLeastTheSizeOfItsSource) {
  create("a");
  std::ofstream(top / "a/early") << "data";
  const Source snapshot{Source::kSnapshot, store.create_snapshot("s", "a")->id};
  const Source volume{Source::kVolume, "a"};
  std::ofstream(top / "a/late") << "data";
  for (const Source& source : {snapshot, volume}) {
    EXPECT_EQ(code_of(store.create("x", {.size = {kMebibyte - 4096}, .source = source})),
              Code::kOutOfRange);
    EXPECT_EQ(code_of(store.create("x", {.parameters = {.inodes = 1}, .source = source})),
              Code::kInvalidArgument);
    EXPECT_EQ(code_of(store.create("x", {.source = {source.kind, "missing"}})), Code::kNotFound);
  }
  EXPECT_EQ(store.create("b", {.source = snapshot})->capacity_bytes, kMebibyte);
  EXPECT_EQ(store.create("c", {.size = {2 * kMebibyte}, .source = volume})->source, volume);
  EXPECT_EQ(names_in(top / "b"), Names{"early"});
  EXPECT_EQ(names_in(top / "c"), (Names{"early", "late"}));
  EXPECT_EQ(store.list_snapshots("")->size(), 1U);
}

}  // namespace
}  // namespace etcfs::csi
