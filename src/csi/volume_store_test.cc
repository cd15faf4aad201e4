// The rules of the store that need no mount. tests/e2e/csi_store_test.cc has the others.
#include "csi/volume_store.h"

#include <gtest/gtest.h>
#include <unistd.h>

#include <cstdlib>

namespace etcfs::csi {
namespace {

using std::string_literals::operator""s;  // NOLINT(misc-unused-using-decls)

template <class T>
Code code_of(const Outcome<T>& outcome) {
  return outcome ? Code{} : outcome.error().code;
}

TEST(VolumeStore, AnIdIsANormalRelativePathOutsideTheDriversDirectory) {
  const VolumeStore store(testing::TempDir() + "no-such-mount");
  for (const std::string& id : {""s, "/a"s, "a/"s, "a//b"s, "."s, "./a"s, ".."s, "a/../b"s, "a\0b"s,
                                ".etcfs-csi"s, ".etcfs-csi/trash"s}) {
    EXPECT_EQ(code_of(store.open(id)), Code::kNotFound) << id;
    EXPECT_EQ(code_of(store.open_or_create_static(id, {})), Code::kNotFound) << id;
    EXPECT_EQ(code_of(store.expand(id, {})), Code::kNotFound) << id;
  }
  for (const char* id : {"a", "teams/a", "...", ".a", "a..b", ".etcfs-csi2", "a/.etcfs-csi"})
    EXPECT_EQ(code_of(store.open(id)), Code::kUnavailable) << id;
}

// A volume that seemed to be missing would count as deleted.
TEST(VolumeStore, IsUnavailableWithoutAMount) {
  std::string empty = testing::TempDir() + "volume-store-XXXXXX";
  ASSERT_TRUE(::mkdtemp(empty.data()));
  for (const std::string& path : {empty, empty + "/missing"}) {
    const VolumeStore store(path);
    EXPECT_EQ(code_of(store.mounted()), Code::kUnavailable) << path;
    EXPECT_EQ(code_of(store.record("a")), Code::kUnavailable) << path;
    EXPECT_EQ(code_of(store.create("a", {})), Code::kUnavailable) << path;
    EXPECT_EQ(code_of(store.remove("a")), Code::kUnavailable) << path;
    EXPECT_EQ(code_of(store.list("", 1)), Code::kUnavailable) << path;
    EXPECT_EQ(code_of(store.remove_snapshot("1-a")), Code::kUnavailable) << path;
  }
  EXPECT_EQ(::rmdir(empty.c_str()), 0);
}

TEST(VolumeStore, RecognizesTheBindMountOfAVolumeEvenAfterItsDeletion) {
  const auto shows_a = [](const char* root, const char* type = "fuseblk.etcfs") {
    return VolumeStore::is_bind_of({.type = type, .root = root}, "a");
  };
  for (const char* root :
       {"/a", "/a//deleted", "/.etcfs-csi/trash/a~01", "/.etcfs-csi/trash/a~01//deleted"})
    EXPECT_TRUE(shows_a(root)) << root;
  for (const char* root : {"/", "/ab", "/a/b", "/b/a", "/.etcfs-csi/trash/ab~01"})
    EXPECT_FALSE(shows_a(root)) << root;
  EXPECT_TRUE(shows_a("/a", "fuse.etcfs"));
  EXPECT_FALSE(shows_a("/a", "ext4"));
}

// Drivers of different versions share the remaining forms.

TEST(StoredForms, AnUnsafeNameBecomesAPrefixAndItsHash) {
  EXPECT_EQ(id_for("pvc-1.a_b"), "pvc-1.a_b");
  EXPECT_EQ(id_for(std::string(128, 'a')), std::string(128, 'a'));
  EXPECT_EQ(
      id_for(std::string(129, 'a')),
      std::string(48, 'a') + "+c12cb024a2e5551cca0e08fce8f1c5e314555cc3fef6329ee994a3db752166ae");
  EXPECT_EQ(id_for("../a"),
            "_._a+61b4c98bfb92bdc9391613020e5b8cbf68460066e4af7ef9708da61728f61156");
  EXPECT_EQ(lock_offset_for("abc"), 0xba7816bf8f01cf);
}

TEST(StoredForms, TheAttributeOfADirectoryHasAFixedWidthCapacity) {
  const VolumeRecord record{.capacity_bytes = 5000, .parameters = {.ownership = {02750, 12, 34}}};
  const std::string text = "0000000000000005000 2750 12 34";
  EXPECT_EQ(attribute_for(record), text);
  EXPECT_EQ(parse_attribute(text).value().capacity_bytes, 5000);
  EXPECT_EQ(parse_attribute(text).value().parameters, record.parameters);
  EXPECT_FALSE(parse_attribute("5000 2750 12"));
}

TEST(StoredForms, LabelsHoldTheParametersAndTheSource) {
  const NewVolume volume{.parameters = {{0750, 12, 34}, 100}, .source = {Source::kVolume, "x/a b"}};
  const std::string label = "etcfs-csi/1 750 12 34 100 vx/a b";
  EXPECT_EQ(volume_label_for(volume), label);
  EXPECT_EQ(parse_volume_label(label).value().parameters, volume.parameters);
  EXPECT_EQ(parse_volume_label(label).value().source, volume.source);
  EXPECT_EQ(volume_label_for({}), "etcfs-csi/1 777 0 0 0 -");
  EXPECT_FALSE(parse_volume_label("etcfs-csi/2 777 0 0 0 -"));
  EXPECT_FALSE(parse_volume_label("etcfs-csi/1 777 0 0 0"));

  EXPECT_EQ(snapshot_label_for("x/a"), "etcfs-csi/1 x/a");
  EXPECT_EQ(parse_snapshot_label("etcfs-csi/1 x/a"), "x/a");
  EXPECT_EQ(parse_snapshot_label("nightly"), std::nullopt);
}

}  // namespace
}  // namespace etcfs::csi
