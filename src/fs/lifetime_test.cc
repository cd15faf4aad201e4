// The classes of lifetime/ and handoff/: how inodes and locks begin and end.
#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

TEST(InodeAllocator, ReservesAheadAndReturnsUnusedNumbers) {
  with_fs([](Fs& fs) {
    EXPECT_EQ(fs.file("a")->ino, Ino(kRootFamily, 1));
    EXPECT_EQ(fs.stored(kRootIno).birth_bound, 8193U);
    fs.release(kRootFamily);
    EXPECT_EQ(fs.stored(kRootIno).birth_bound, 2U);
    EXPECT_EQ(fs.file("b")->ino, Ino(kRootFamily, 2));
  });
}

TEST(InodeAllocator, ContinuesInANewFamily) {
  with_fs([](Fs& fs) {
    fs.root().numbers.resume_at(kMaxIndex);
    EXPECT_EQ(fs.file("a")->ino, Ino(kRootFamily, kMaxIndex));
    const Family next{kRootFamily.v + 1};
    EXPECT_EQ(fs.file("b")->ino, Ino(next, 1));
    EXPECT_EQ(fs.stored(kRootIno).birth_family, next);
  });
}

TEST(InodeDeleter, LeavesAPinnedFileAlone) {
  with_fs([](Fs& fs) {
    const InodeRef file = fs.file("f");
    Transaction txn(fs.store);
    {
      const Pin pin(fs.cache, file);
      EXPECT_FALSE(fs.deleter.try_delete(file, txn));
      EXPECT_TRUE(txn.step().mutations.empty());
    }
    EXPECT_TRUE(fs.deleter.try_delete(file, txn));
    txn.commit();
    EXPECT_FALSE(fs.stored(fs.keys.inode(file->ino)));
  });
}

TEST(OrphanReaper, DeletesOnlyUnusedOrphans) {
  with_fs([](Fs& fs) {
    const Ino used = fs.create_ops.tmpfile({}, kRootIno, 0600, O_RDWR)->entry.ino;
    const Created unused = *fs.create_ops.tmpfile({}, kRootIno, 0600, O_RDWR);
    fs.opens.close(unused.open.handle);
    ASSERT_TRUE(fs.stream.sync());
    ASSERT_TRUE(fs.reaper.scan());
    fs.lifecycle.spawn([&] { fs.reaper.run(); });
    rt::sleep_for(1s);
    EXPECT_TRUE(fs.stored(fs.keys.inode(used)));
    EXPECT_FALSE(fs.stored(fs.keys.inode(unused.entry.ino)));
    EXPECT_FALSE(fs.stored(fs.keys.orphan(unused.entry.ino)));
  });
}

TEST(OrphanAnnouncer, SkipsFilesWithLinks) {
  with_fs([](Fs& fs) {
    const Ino linked = fs.file("f")->ino;
    const Ino orphan = fs.create_ops.tmpfile({}, kRootIno, 0600, O_RDWR)->entry.ino;
    ASSERT_TRUE(fs.stream.sync());
    fs.announcer.start({linked, orphan});
    fs.lifecycle.join();
    EXPECT_EQ(fs.notified(Fs::Call::Type::kTeachSize), Inodes{orphan});
  });
}

TEST(FileOpener, TheLastCloseDeletesAnUnlinkedFile) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    const OpenReply plain = fs.opener.open(ino, O_WRONLY, false);
    const OpenReply append = fs.opener.open(ino, O_WRONLY | O_APPEND, false);
    EXPECT_FALSE(plain.direct_io);
    EXPECT_TRUE(append.direct_io);
    ASSERT_TRUE(fs.link_ops.unlink({}, kRootIno, "f"));
    ASSERT_TRUE(fs.opener.close(plain.handle));
    EXPECT_TRUE(fs.stored(fs.keys.inode(ino)));
    ASSERT_TRUE(fs.opener.close(append.handle));
    EXPECT_FALSE(fs.stored(fs.keys.inode(ino)));
  });
}

TEST(ReleasePolicy, KeepsWhatIsInUse) {
  with_fs([](Fs& fs) {
    fs.opener.open(fs.file("written")->ino, O_WRONLY, false);
    fs.file("idle");
    rt::sleep_for(2s);
    // The modes kept of the written file, the idle file and the next unused index.
    const auto kept = [&](const LockModes& asked, bool spread) {
      const LockModes all{kExclusive, kExclusive};
      const FileModes files = fs.policy.choose_keep(kRootFamily, all, all, asked, spread).files;
      return std::vector{files.at(1), files.at(2), files.at(3)};
    };
    EXPECT_EQ(kept({kExclusive, {}}, false), (std::vector{kExclusive, kExclusive, kNone}));
    EXPECT_EQ(kept({kShared, {}}, false), (std::vector{kExclusive, kShared, kExclusive}));
    const LockModes one_file{kNone, FileModes::one(9, kExclusive)};
    EXPECT_EQ(kept(one_file, false), (std::vector{kExclusive, kShared, kExclusive}));
    EXPECT_EQ(kept(one_file, true), (std::vector{kExclusive, kNone, kExclusive}));
    EXPECT_EQ(kept({kExclusive, one_file.files}, true), (std::vector{kExclusive, kNone, kNone}));
  });
}

TEST(LockRevoker, StoresWhatTheNextHolderNeeds) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    fs.opener.open(ino, O_WRONLY, false);
    fs.write(ino, 0, 10);
    fs.release(kRootFamily);
    EXPECT_EQ(fs.stored(ino).size, 10U);
    EXPECT_TRUE(fs.stored(fs.keys.hold(ino, "a")));
    EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidate), (Inodes{kRootIno, ino}));
    EXPECT_EQ(fs.cache.inode_count(), 0U);
  });
}

}  // namespace
}  // namespace etcfs::fs::test
