#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

std::optional<std::uint64_t> poll(InodeCounter& counter, std::uint64_t estimate = 0) {
  counter.refresh(estimate);
  counter.wait();
  return counter.last();
}

TEST(InodeCounter, SlicesCoverEveryInodeOnce) {
  World w(80, meta::Overwrite::kRedirect);
  w.put(w.keys.family_counter(), meta::encode_family_counter(Family{30}));
  on_node(w, [&](Node& n) {
    for (std::uint64_t family = 1; family <= 40; ++family) n.create(Ino{Family{family}, 1});
    for (const std::uint64_t estimate : {0U, 50'000U, 333'333U, 9'000'000U}) {
      InodeCounter counter(n.kv, w.keys, n.stream);
      EXPECT_EQ(poll(counter, estimate), 40U) << estimate;
    }
  });
}

TEST(InodeCounter, ALargerCountIsCachedForLonger) {
  World w(81, meta::Overwrite::kRedirect);
  on_node(w, [&](Node& n) {
    InodeCounter counter(n.kv, w.keys, n.stream);
    EXPECT_EQ(poll(counter), 0U);
    for (std::uint32_t i = 1; i <= 20'000; ++i) n.create(Ino{Family{1}, i});
    EXPECT_EQ(poll(counter), 0U);
    ASSERT_TRUE(n.stream.sync());
    rt::sleep_for(1s);
    EXPECT_EQ(poll(counter), 20'000U);
    n.create(Ino{Family{2}, 1});
    rt::sleep_for(1500ms);
    EXPECT_EQ(poll(counter), 20'000U);
    rt::sleep_for(500ms);
    EXPECT_EQ(poll(counter), 20'001U);
  });
}

TEST(Recovery, RestoresJournaledDataAsDirty) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    const Bytes data(kBlockBytes, std::byte{7});
    const Legacy legacy{.open = {{.handle = 5, .ino = ino, .flags = O_RDWR}},
                        .files = {{.ino = ino,
                                   .size = 10,
                                   .cut = UINT64_MAX,
                                   .mode = S_IFREG | 0644,
                                   .segments = {{.ino = ino, .blocks = 1, .data = data.data()}}}}};
    fs.recovery.inherit(legacy);
    ASSERT_TRUE(fs.recovery.restore(legacy));
    EXPECT_EQ(fs.recovery.uncommitted_inodes(), Inodes{ino});
    EXPECT_EQ(fs.recovery.open_descriptors().at(0).handle, 5U);
    ASSERT_TRUE(fs.syncer.fsync(ino, 5, false));
    EXPECT_EQ(fs.recovery.uncommitted_inodes(), Inodes{});
    EXPECT_EQ(fs.world.published(ino).read(0, 100), Bytes(10, std::byte{7}));
  });
}

TEST(MountStatus, BuildsPathsAsFarAsTheyAreKnown) {
  with_fs([](Fs& fs) {
    const Ino a = fs.directory("a"), b = fs.directory("b", a);
    fs.coherence.add_reference(b, a);
    EXPECT_EQ(fs.status.cached_path(b), "<inode " + std::to_string(a.v) + ">/b");
    fs.coherence.add_reference(a, kRootIno);
    EXPECT_EQ(fs.status.cached_path(b), "/a/b");
  });
}

TEST(ControlRequests, PassesOrdinaryAttributesOnAndReportsErrors) {
  with_fs([](Fs& fs) {
    EXPECT_FALSE(fs.control.get("user.a"));
    EXPECT_FALSE(fs.control.set("user.a", ""));
    EXPECT_EQ(error_of(fs.control.set(kEvacuateRequest, "").value()), Reason::kInvalid);
    EXPECT_EQ(*fs.control.get(kSyncRequest).value(), "");
    fs.lifecycle.close();
    EXPECT_EQ(error_of(fs.control.get(kSyncRequest).value()), Reason::kShutdown);
  });
}

}  // namespace
}  // namespace etcfs::fs::test
