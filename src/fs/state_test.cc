// The classes of lifecycle/, cache/, store/ and open/.
#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

TEST(Lifecycle, CloseWaitsForOperationsAndStopWakesWorkers) {
  with_fs([](Fs&) {
    Lifecycle lifecycle;
    const Time begin = rt::now();
    lifecycle.spawn([&] {
      const GatePass pass = lifecycle.enter();
      rt::sleep_for(1s);
    });
    lifecycle.spawn([&] { EXPECT_FALSE(lifecycle.sleep_for(50s)); });
    rt::sleep_for(1ms);
    lifecycle.close();
    EXPECT_EQ(rt::now(), begin + 1s);
    EXPECT_FALSE(lifecycle.enter());
    lifecycle.stop();
    lifecycle.join();
    EXPECT_EQ(rt::now(), begin + 1s);
  });
}

TEST(LeaseMonitor, InvalidatesBeforeExpiryAndResumes) {
  with_fs([](Fs& fs) {
    LeaseMonitor lease({fs.stream, fs.membership, fs.lifecycle, 100ms});
    std::vector<Time> invalidations;
    fs.lifecycle.spawn([&] { lease.run([&] { invalidations.push_back(rt::now()); }); });
    EXPECT_TRUE(lease.valid());
    fs.lose_lease();
    EXPECT_EQ(invalidations, std::vector{fs.membership.deadline() - fs.membership.ttl() / 4});
    lease.invalidate_again();
    EXPECT_EQ(lease.failure(Reason::kIo), Reason::kTimeout);
    EXPECT_EQ(invalidations.size(), 2U);
    fs.world.server.set_available(true);
    rt::sleep_for(10s);
    EXPECT_EQ(lease.failure(Reason::kIo), Reason::kIo);
    fs.lifecycle.stop();
    lease.wake();
    fs.lifecycle.join();
  });
}

TEST(RequestContext, BelongsToOneFiber) {
  with_fs([](Fs& fs) {
    {
      RequestContext request;
      request.note_cached_attributes(kRootIno);
      fs.lifecycle.spawn([&] {
        EXPECT_EQ(RequestContext::current(), nullptr);
        fs.root();  // a retry discards only its own reply
      });
      fs.lifecycle.join();
      EXPECT_EQ(RequestContext::current(), &request);
      EXPECT_EQ(request.cached_attributes().size(), 1U);
    }
    EXPECT_EQ(RequestContext::current(), nullptr);
  });
}

TEST(RemovedInodes, KeepsARemovedDirectoryWhileTheKernelUsesIt) {
  with_fs([](Fs& fs) {
    RemovedInodes removed([&](Ino ino) { return fs.coherence.may_use(ino); });
    const Ino used(Family{7}, 0), alive(Family{8}, 0);
    fs.coherence.add_reference(used, kRootIno);
    for (const Ino ino : {used, alive}) {
      removed.note_unlocked(ino, {.uid = 5, .nlink = 2});
      removed.note_locked(ino, ino == alive);
    }
    EXPECT_FALSE(removed.contains(alive));
    for (std::uint32_t i = 1; i <= kLeastSweep; ++i) removed.add(Ino(Family{9}, i), {});
    EXPECT_FALSE(removed.contains(Ino(Family{9}, 1)));
    ASSERT_TRUE(removed.find(used));
    EXPECT_EQ(removed.find(used)->rec().uid, 5U);
    EXPECT_EQ(removed.find(used)->rec().nlink, 0U);
  });
}

TEST(MetadataCache, CountsInodesAndKeepsTombstones) {
  with_fs([](Fs& fs) {
    MetadataCache cache({fs.stream, fs.locks});
    FamilyState& fam = cache.family(Family{7});
    for (std::uint32_t i = 0; i < 4; ++i) {
      cache.insert(fam, std::make_shared<InodeState>(Ino(fam.family, i), meta::Inode{},
                                                     InodeState::Origin::kCreated));
    }
    const InodeRef file = fam.files.find(1);
    EXPECT_FALSE(cache.find_locked(file->ino));
    EXPECT_FALSE(cache.try_pin(*file));
    cache.delete_file(*file, StepNo{9});
    EXPECT_TRUE(file->gone());
    EXPECT_TRUE(fam.files.knows(1) && !fam.files.find(1));
    EXPECT_EQ(cache.inode_count(), 3U);
    cache.drop_files(fam, {cluster::whole_family(), {kNone, FileModes::one(2, kShared)}});
    cache.drop_names(fam);
    EXPECT_EQ(cache.inode_count(), 1U);
    EXPECT_FALSE(fam.files.knows(1));
  });
}

TEST(Transaction, ReportsOldAndNewValuesOfALoadedInode) {
  with_fs([](Fs& fs) {
    const InodeRef root = fs.lock(kRootIno);
    for (const std::uint32_t uid : {1U, 2U}) {
      Transaction txn(fs.store);
      txn.edit(*root).uid = 9;
      txn.edit(*root).uid = uid;
      txn.commit();
      EXPECT_EQ(fs.usage.last_inode.before.value().uid, uid - 1);
      EXPECT_EQ(fs.usage.last_inode.after.value().uid, uid);
    }
    EXPECT_EQ(fs.stored(kRootIno).uid, 2U);
  });
}

TEST(Transaction, ChangesCachedAndStoredEntriesTogether) {
  with_fs([](Fs& fs) {
    const Ino a = fs.file("a")->ino, b = fs.file("b")->ino;
    Transaction txn(fs.store);
    txn.put_entry(fs.root(), "a", *fs.root().names.find("b"));
    EXPECT_EQ(fs.usage.last_entry.before, a);
    EXPECT_EQ(fs.usage.last_entry.after, b);
    txn.erase_entry(fs.root(), "b");
    txn.commit();
    EXPECT_EQ(fs.root().names.find("a")->ino, b);
    EXPECT_EQ(meta::decode_dirent(fs.stored(fs.keys.dirent(kRootIno, "a")).value())->ino, b);
    EXPECT_FALSE(fs.root().names.find("b"));
    EXPECT_FALSE(fs.stored(fs.keys.dirent(kRootIno, "b")));
  });
}

TEST(Transaction, AnObserverCanKeepExactUsage) {
  with_fs([](Fs& fs) {
    fs.usage.key = "usage";
    const Ino a = fs.file("a")->ino, b = fs.file("b")->ino, dir = fs.directory("d");
    ASSERT_TRUE(fs.create_ops.link({}, a, dir, "a"));
    EXPECT_EQ(fs.stored("usage"), "3");
    EXPECT_EQ(fs.usage.entries, 4);
    fs.release(kRootFamily);
    ASSERT_TRUE(fs.link_ops.rename({}, {{dir, "a"}, {kRootIno, "b"}, RenameMode::kReplace, false}));
    EXPECT_FALSE(fs.stored(fs.keys.inode(b)));
    ASSERT_TRUE(fs.link_ops.rmdir({}, kRootIno, "d"));
    EXPECT_EQ(fs.stored("usage"), "1");
    EXPECT_EQ(fs.usage.entries, 2);
  });
}

TEST(Transaction, SeesEveryBlockThatIsMappedOrFreed) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    for (std::uint64_t i = 0; i < 100; ++i) fs.write(ino, 2 * i * kBlockBytes, 1);
    ASSERT_TRUE(fs.syncer.sync());
    EXPECT_TRUE(fs.stored(ino).external_extents);
    EXPECT_EQ(fs.usage.blocks, 100);
    fs.write(ino, 0, 1);
    ASSERT_TRUE(fs.attribute_ops.setattr({}, ino, {.size = 6 * kBlockBytes}));
    ASSERT_TRUE(fs.syncer.sync());
    EXPECT_EQ(fs.usage.blocks, 3);
    ASSERT_TRUE(fs.link_ops.unlink({}, kRootIno, "f"));
    EXPECT_EQ(fs.usage.blocks, 0);
    EXPECT_EQ(fs.usage.inodes, 0);
  });
}

TEST(RecordReader, OutlastsAnOutageButNotAShutdown) {
  with_fs([](Fs& fs) {
    const RecordReader reader({fs.kv, fs.stream, fs.lifecycle});
    fs.world.server.set_available(false);
    fs.lifecycle.spawn([&] {
      rt::sleep_for(15s);
      fs.world.server.set_available(true);
    });
    EXPECT_EQ(reader.range({.key = fs.keys.super()})->kvs.size(), 1U);
    fs.lifecycle.close();
    EXPECT_EQ(error_of(reader.range({.key = fs.keys.super()})), Reason::kShutdown);
  });
}

TEST(StoreLimits, LearnsOfAnUpgrade) {
  with_fs([](Fs& fs) {
    StoreLimits limits({fs.keys, nullptr, fs.reader, 0});
    EXPECT_EQ(error_of(limits.require_feature(1)), Reason::kNotSupported);
    fs.world.super.incompatible_features = 1;
    fs.world.put(fs.keys.super(), meta::encode(fs.world.super));
    EXPECT_TRUE(limits.require_feature(1));
  });
}

TEST(OpenFileTable, ReportsAnErrorOncePerHandleAndJournalsItUntilTheReply) {
  with_fs([](Fs& fs) {
    OpenFileTable table({fs.memory.get(), nullptr, 0});
    const Ino ino(Family{7}, 1);
    RequestContext request;
    const Handle early = table.open(ino, O_WRONLY, false, false);
    table.note_write_error(ino);
    EXPECT_TRUE(table.take_write_error(table.open(ino, O_RDONLY, false, false)));
    EXPECT_EQ(error_of(table.take_write_error(early)), Reason::kIo);
    EXPECT_TRUE(table.take_write_error(early));
    EXPECT_TRUE(fs.journal().open.at(0).lost);
    table.reply_sent(request);
    EXPECT_FALSE(fs.journal().open.at(0).lost);
    EXPECT_EQ(table.close(early).handles, 1U);
    EXPECT_FALSE(table.has_writers(ino));
    EXPECT_EQ(fs.journal().open.size(), 1U);
  });
}

TEST(OpenFileTable, TheNextHandleReportsALossOfAClosedFile) {
  with_fs([](Fs& fs) {
    OpenFileTable table({fs.memory.get(), nullptr, 0});
    const Ino ino(Family{7}, 1);
    table.note_loss(ino);
    EXPECT_EQ(fs.journal().lost, Inodes{ino});
    EXPECT_EQ(error_of(table.take_write_error(table.open(ino, O_RDONLY, false, false))),
              Reason::kIo);
    EXPECT_TRUE(table.take_write_error(table.open(ino, O_RDONLY, false, false)));
    EXPECT_EQ(fs.journal().lost, Inodes{});
  });
}

TEST(OpenFileTable, AReaderDoesNotHideALossFromTheNextHandle) {
  with_fs([](Fs& fs) {
    OpenFileTable table({fs.memory.get(), nullptr, 0});
    const Ino ino(Family{7}, 1);
    table.open(ino, O_RDONLY, false, false);
    table.note_loss(ino);
    EXPECT_EQ(error_of(table.take_write_error(table.open(ino, O_RDWR, false, false))), Reason::kIo);
    EXPECT_TRUE(table.take_write_error(table.open(ino, O_RDWR, false, false)));
  });
}

TEST(OpenReferences, PublishesOnceAndOnlyWhenTheLockEnds) {
  with_fs([](Fs& fs) {
    const Ino ino(Family{7}, 1);
    fs.opens.open(ino, O_RDONLY, false, false);
    std::vector<meta::Mutation> out;
    fs.open_refs.publish(ino.family(), kExclusive, kShared, out);
    EXPECT_TRUE(out.empty());
    for (int i = 0; i < 2; ++i) fs.open_refs.publish(ino.family(), kExclusive, kNone, out);
    ASSERT_EQ(out.size(), 1U);
    EXPECT_EQ(out[0].key, fs.keys.hold(ino, "a"));
  });
}

TEST(OpenReferences, DeletesOnlyThoseOfEndedEpochs) {
  with_fs([](Fs& fs) {
    const Ino live(kRootFamily, 1), dead(kRootFamily, 2);
    fs.world.put(fs.keys.epoch("b"), meta::encode_epoch(Epoch{2}));
    fs.world.put(fs.keys.hold(live, "b"), meta::encode_hold(Epoch{2}, true));
    fs.world.put(fs.keys.hold(dead, "b"), meta::encode_hold(Epoch{1}));
    rt::sleep_for(1s);
    EXPECT_TRUE(fs.root().peers.is_open(live));
    EXPECT_TRUE(*fs.open_refs.runs_elsewhere(live));
    EXPECT_FALSE(fs.root().peers.is_open(dead));
    EXPECT_FALSE(fs.stored(fs.keys.hold(dead, "b")));
  });
}

}  // namespace
}  // namespace etcfs::fs::test
