// The classes of load/, request/, attributes/ and data/.
#include <set>

#include "meta/paged_range.h"
#include "meta/schema/features.h"
#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

TEST(FamilyAllocator, TwoAllocatorsGetSeparateBlocks) {
  with_fs([](Fs& fs) {
    FamilyAllocator other({fs.keys, fs.reader, fs.guarded, fs.limits, fs.damage});
    EXPECT_FALSE(other.take());
    ASSERT_TRUE(fs.family_numbers.refill());
    ASSERT_TRUE(other.refill());
    EXPECT_EQ(other.take().value().v, fs.family_numbers.take().value().v + meta::kFamilyBlock);
  });
}

// A volume without any range, and processes that each take one number for it.
struct VolumeNumbers {
  static constexpr VolumeId kVolume{2};

  VolumeNumbers(Fs& node, std::uint64_t features) : fs(node) {
    meta::Super super = fs.world.super;
    super.incompatible_features = meta::kFeatureVolumes | features;
    fs.world.put(fs.keys.super(), encode(super));
    fs.world.put(keys.volume(kVolume), encode(meta::Volume{.name = "v", .parent = kRootIno}));
  }
  Result<Family> take_in_new_process() {
    StoreLimits limits({fs.keys, nullptr, fs.reader, 0});
    FamilyAllocator numbers({fs.keys, fs.reader, fs.guarded, limits, fs.damage});
    ETCFS_CHECK(numbers.refill(kVolume));
    return numbers.take(kVolume).value();
  }
  std::vector<meta::KeyValue> records() const {
    return catalog.list(keys.family_blocks(kVolume)).value();
  }

  Fs& fs;
  const meta::VolumeKeys keys{fs.keys};
  const volume::Catalog catalog{fs.kv, fs.keys, [] { return Result<void>(); }};
};

TEST(FamilyAllocator, ProcessesShareTheRangesOfAVolume) {
  with_fs([](Fs& fs) {
    VolumeNumbers volume(fs, meta::kFeatureMetadataQuota);
    std::set<Family> taken;
    for (const auto& [processes, records] : {std::pair{256U, 9U}, {512U, 10U}, {769U, 12U}}) {
      while (taken.size() < processes)
        ASSERT_TRUE(taken.insert(volume.take_in_new_process().value()).second);
      EXPECT_EQ(volume.records().size(), records);
    }
    const std::string all = volume.keys.family_blocks(volume.kVolume);
    ASSERT_TRUE(fs.guarded.attempt(
        {.success = {erase_prefix(all), meta::DeleteOp{volume.keys.volume(volume.kVolume)}}}));
    EXPECT_EQ(volume.take_in_new_process().error(), Reason::kStale);
  });
}

TEST(FamilyAllocator, ConcurrentProcessesGetSeparateBlocksDespiteLostMessages) {
  with_fs([](Fs& fs) {
    VolumeNumbers volume(fs, meta::kFeatureMetadataQuota);
    std::vector<Family> taken;
    rt::Group processes(fs.world.runtime, "processes");
    for (const auto fault :
         {sim::SimFault::kLoseRequest, sim::SimFault::kLoseReply, sim::SimFault::kLate}) {
      const std::size_t expected = taken.size() + 16;
      fs.kv.fail_txn(1, fault);
      for (int i = 0; i < 16; ++i)
        processes.spawn([&] { taken.push_back(volume.take_in_new_process().value()); });
      while (taken.size() < expected) rt::sleep_for(100ms);
    }
    EXPECT_EQ(std::set(taken.begin(), taken.end()).size(), 48U);
    const auto owned = volume.catalog.families(volume.kVolume).value();
    for (const Family family : taken) EXPECT_TRUE(volume::contains(owned, family)) << family.v;
  });
}

TEST(FamilyAllocator, ADamagedRangeOffersNoNumbers) {
  for (const bool beyond_counter : {false, true})
    with_fs([beyond_counter](Fs& fs) {
      VolumeNumbers volume(fs, meta::kFeatureMetadataQuota);
      for (int i = 0; i < 3; ++i) ASSERT_TRUE(volume.take_in_new_process());
      const Family used = volume.take_in_new_process().value();
      fs.world.put(fs.keys.inode(Ino(used, 0)), encode(meta::Inode{.mode = S_IFDIR}));
      const std::uint64_t count = (beyond_counter ? 9 : 2) * meta::kFamilyBlock;
      fs.world.put(volume.records().back().key,
                   encode(meta::VolumeFamilies{count, meta::kFamilyBlock}));
      EXPECT_EQ(volume.take_in_new_process().value().v, used.v + meta::kFamilyBlock);
      EXPECT_EQ(volume.records().at(2).value, encode(meta::VolumeFamilies{count, 0}));
    });
}

TEST(FamilyAllocator, AFilesystemOfReleaseTwoGetsNoSpareNumbers) {
  with_fs([](Fs& fs) {
    VolumeNumbers volume(fs, 0);
    for (int i = 0; i < 4; ++i) ASSERT_TRUE(volume.take_in_new_process());
    ASSERT_EQ(volume.records().size(), 4U);
    for (const meta::KeyValue& stored : volume.records())
      EXPECT_EQ(stored.value, meta::encode_number(meta::kFamilyBlock));
  });
}

TEST(MetadataLoader, TheCacheWinsOverEtcd) {
  with_fs([](Fs& fs) {
    for (const char* name : {"a", "b", "c", "d", "e", "f"}) fs.file(name);
    fs.release(kRootFamily);
    FamilyState& root = fs.root();
    EXPECT_FALSE(root.names.complete());
    Transaction uncommitted(fs.store);
    uncommitted.erase_entry(root, "a");
    ASSERT_TRUE(fs.loader.load_complete(kRootFamily, /*small_only=*/false));
    EXPECT_TRUE(root.names.complete());
    EXPECT_FALSE(root.names.find("a"));
    EXPECT_EQ(root.names.entries().size(), 5U);
    EXPECT_EQ(root.files.all().size(), 6U);
  });
}

TEST(DirectoryPrefetcher, LoadsTheSubtreeOnce) {
  with_fs([](Fs& fs) {
    const Ino child = fs.directory("c"), grandchild = fs.directory("g", child);
    fs.release(child.family());
    fs.release(grandchild.family());
    fs.lifecycle.spawn([&] { fs.prefetcher.run(); });
    EXPECT_TRUE(fs.prefetcher.prefetch_children(fs.root()));
    EXPECT_FALSE(fs.prefetcher.prefetch_children(fs.root()));
    rt::sleep_for(1s);
    EXPECT_TRUE(fs.cache.find_locked(grandchild));
  });
}

TEST(CacheEvictor, ReleasesIdleFamiliesButNoPinnedOne) {
  const FsOptions options{.cached_inodes = 1};
  with_fs(
      [](Fs& fs) {
        const Pin pin(fs.cache, fs.file("f"));
        const Ino idle = fs.directory("d");
        fs.lifecycle.spawn([&] { fs.evictor.run(); });
        rt::sleep_for(900ms);
        EXPECT_TRUE(fs.cache.find_locked(idle));
        rt::sleep_for(2s);
        EXPECT_FALSE(fs.cache.find_locked(idle));
        EXPECT_EQ(fs.cache.inode_count(), 2U);
      },
      options);
}

TEST(Attempt, FetchesWhatWasMissing) {
  with_fs([](Fs& fs) {
    Attempt first(fs.attempts);
    EXPECT_FALSE(first.names(kRootFamily, kShared));
    ASSERT_TRUE(first.satisfy());
    Attempt second(fs.attempts);
    FamilyState* root = second.names(kRootFamily, kShared);
    ASSERT_TRUE(root);
    EXPECT_TRUE(second.require_absent(*root, "x"));
    EXPECT_EQ(error_of(second.inode(Ino(kRootFamily, 1), kShared)), Reason::kStale);
  });
}

TEST(OperationRunner, OnlyWritebackRunsWithoutALease) {
  const FsOptions options{.soft = 1s};
  with_fs(
      [](Fs& fs) {
        fs.root();
        fs.lose_lease();
        EXPECT_TRUE(fs.runner.lock_inode(Access::kWriteback, kRootIno, kShared));
        EXPECT_EQ(error_of(fs.runner.lock_inode(Access::kRead, kRootIno, kShared)),
                  Reason::kTimeout);
        fs.lifecycle.close();
        EXPECT_EQ(error_of(fs.runner.lock_inode(Access::kWriteback, kRootIno, kShared)),
                  Reason::kShutdown);
      },
      options);
}

TEST(MountPoint, KnowsTheRootWithoutALease) {
  with_fs([](Fs& fs) {
    ASSERT_TRUE(fs.mount_point.load());
    fs.world.server.set_available(false);
    EXPECT_TRUE(fs.mount_point.unreachable());
    EXPECT_EQ(fs.cache.root()->rec().nlink, 2U);
  });
}

TEST(ReplyCache, KeepsResultsUntilTheReplyOrTheReplayTimeout) {
  with_fs([](Fs& fs) {
    ReplyCache cache({fs.memory.get(), fs.lifecycle});
    cache.inherit({{.request = 1}, {.request = 2}});
    cache.record({.request = 3}, kRootIno, 0, 42);
    cache.start_replay();
    cache.note_replayed(2);
    fs.lifecycle.join();
    EXPECT_FALSE(cache.find(1));
    EXPECT_TRUE(cache.find(2));
    cache.reply_sent(2);
    ASSERT_EQ(fs.journal().effects.size(), 1U);
    EXPECT_EQ(fs.journal().effects[0].value, 42U);
  });
}

TEST(InodeWriter, DoesNotStoreADeletedInode) {
  with_fs([](Fs& fs) {
    const InodeRef file = fs.file("f");
    const auto chown = [](meta::Inode& rec) { rec.uid = 7; };
    fs.writer.commit(*file, chown);
    EXPECT_EQ(fs.stored(file->ino).uid, 7U);
    ASSERT_TRUE(fs.link_ops.unlink({}, kRootIno, "f"));
    EXPECT_EQ(fs.writer.commit(*file, chown), StepNo{});
    EXPECT_FALSE(fs.stored(fs.keys.inode(file->ino)));
  });
}

TEST(AttributeOps, ChecksTheOwnerAndTheType) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    EXPECT_EQ(error_of(fs.attribute_ops.setattr({.uid = 5}, ino, {.mode = 0600})),
              Reason::kPermission);
    EXPECT_EQ(error_of(fs.attribute_ops.setattr({}, kRootIno, {.size = 0})), Reason::kIsDirectory);
    ASSERT_TRUE(fs.attribute_ops.setattr({}, ino, {.size = 9}));
    EXPECT_EQ(fs.attribute_ops.getattr(ino)->attr.size, 9U);
  });
}

TEST(XattrOps, HonoursCreateAndReplace) {
  with_fs([](Fs& fs) {
    EXPECT_EQ(error_of(fs.xattr_ops.change({}, kRootIno, {"user.a", "0", XattrMode::kReplace})),
              Reason::kNoAttribute);
    ASSERT_TRUE(fs.xattr_ops.change({}, kRootIno, {"user.a", "1", XattrMode::kCreate}));
    EXPECT_EQ(error_of(fs.xattr_ops.change({}, kRootIno, {"user.a", "2", XattrMode::kCreate})),
              Reason::kExists);
    fs.release(kRootFamily);
    EXPECT_EQ(*fs.xattr_ops.getxattr(kRootIno, "user.a"), "1");
  });
}

TEST(ReadOp, WaitsForAnEarlierOverlappingWrite) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    fs.lifecycle.spawn([&] {
      const PendingIo::Scope write(fs.kernel_parts.pending, PendingIo::kWrite, ino, {.end = 5});
      rt::sleep_for(1s);
      fs.write(ino, 0, 5);
    });
    rt::sleep_for(1ms);
    EXPECT_EQ(fs.read_op.read(ino, 0, 0, 4096, false)->bytes(), 5U);
  });
}

TEST(WriteOp, InvalidatesAnAppendThatTheKernelMisplaced) {
  with_fs([](Fs& fs) {
    const InodeRef file = fs.file("f");
    fs.write(file->ino, 0, 10);
    EXPECT_TRUE(fs.kernel.calls().empty());
    fs.write(file->ino, 0, 4096, {.append = true});
    EXPECT_EQ(file->size(), 4106U);
    EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidate), Inodes{file->ino});
  });
}

TEST(HandleOps, OpenTruncatesAndReleaseUnlocks) {
  with_fs([](Fs& fs) {
    const InodeRef file = fs.file("f");
    fs.write(file->ino, 0, 10);
    const Handle handle = fs.handle_ops.open({}, file->ino, O_RDWR | O_TRUNC)->handle;
    EXPECT_EQ(file->size(), 0U);
    ASSERT_TRUE(fs.handle_ops.setlk({}, file->ino, handle,
                                    {.type = LockRequest::Type::kWrite, .owner = 1}, false));
    EXPECT_EQ(error_of(fs.handle_ops.release(kRootIno, handle, 0)), Reason::kInvalid);
    EXPECT_TRUE(fs.advisory.held_here(file->ino));
    ASSERT_TRUE(fs.handle_ops.release(file->ino, handle, 0));
    EXPECT_FALSE(fs.advisory.held_here(file->ino));
  });
}

TEST(RangeOps, ACopyPreservesHoles) {
  with_fs([](Fs& fs) {
    const Ino from = fs.file("a")->ino, to = fs.file("b")->ino;
    fs.write(from, 8192, 10);
    EXPECT_EQ(*fs.range_ops.copy_range({}, {.from = from, .to = to, .length = kMiB}), 8202U);
    EXPECT_EQ(*fs.range_ops.lseek(to, 0, SeekWhat::kData), 8192U);
  });
}

TEST(RequestContext, KeepsNoTimeoutThatTheReplyDoesNotCarry) {
  const FsOptions options{.sync = true};
  with_fs(
      [](Fs& fs) {
        RequestContext request;
        const Ino from = fs.file("a")->ino, to = fs.file("b")->ino;
        EXPECT_FALSE(request.first_timeout());
        fs.write(from, 0, 10);
        ASSERT_TRUE(fs.range_ops.copy_range({}, {.from = from, .to = to, .length = 10}));
        EXPECT_FALSE(request.first_timeout());
      },
      options);
}

TEST(Syncer, FsyncCommitsTheData) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    fs.write(ino, 0, 10);
    EXPECT_EQ(fs.stored(ino).size, 0U);
    ASSERT_TRUE(fs.syncer.fsync(ino, 0, false));
    EXPECT_EQ(fs.world.published(ino).read(0, 100), Bytes(10, std::byte{1}));
  });
}

}  // namespace
}  // namespace etcfs::fs::test
