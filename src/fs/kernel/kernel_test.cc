#include <gtest/gtest.h>

#include <chrono>

#include "fs/file/file_record.h"
#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

using namespace std::chrono_literals;
using Names = std::vector<FoundNames::Name>;
constexpr Time kNow{std::chrono::hours(1)};
const Ino kDir(Family(5), 0), kOther(Family(6), 0), kFile(Family(5), 1), kElse(Family(5), 2);
const FoundNames::Name kOld{kOther, "old"}, kNew{kDir, "new"}, kThird{kDir, "third"};

TEST(FoundNames, WhatWasLeftWithoutProofEverybodyMayHaveFound) {
  FoundNames found;
  found.left(kOld, kFile, kNow);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{kOld});
  EXPECT_EQ(found.others(2, kNew, kFile, kNow - 1s), Names{kOld});
  EXPECT_EQ(found.others(1, kNew, kFile, kNow + 1s),
            Names{kOld});  // it may have lost the processor
  EXPECT_EQ(found.others(1, kNew, kFile, kNow + 1s + 1ns), Names{});
  EXPECT_EQ(found.others(1, kOld, kFile, kNow), Names{});  // the name it asks for
  EXPECT_EQ(found.others(1, kNew, kElse, kNow), Names{});
}

TEST(FoundNames, WhatWasToldOnlyTheOneWhoAskedBefore) {
  FoundNames found;
  found.told(1, kOld, kFile, false, kNow);
  found.asks(1, kNew, kNow);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{kOld});
  EXPECT_EQ(found.others(2, kNew, kFile, kNow), Names{});
  found.told(1, kNew, kElse, false, kNow);  // what the kernel had there: it asks again
  found.asks(1, kNew, kNow);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{kOld});
  found.asks(1, kThird, kNow);
  EXPECT_EQ(found.others(1, kThird, kFile, kNow), Names{});
}

TEST(FoundNames, WhatMayBeCachedIsTheKernels) {
  FoundNames found;
  found.told(1, kOld, kFile, true, kNow);
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{});
}

TEST(FoundNames, ARenameThatWasSentEndsIt) {
  FoundNames found;
  found.told(1, kOld, kFile, false, kNow);
  found.left(kOld, kElse, kNow);
  const FoundNames::Found ended = found.ended(1);
  EXPECT_EQ(found.unprotected(kOld, ended), (std::vector{kFile, kElse}));
  EXPECT_EQ(found.unprotected(kNew, ended), std::vector<Ino>{});
  EXPECT_EQ(found.others(1, kNew, kFile, kNow), Names{});
}

TEST(SecondWalks, ARenameRetriesUntilItIsSent) {
  SecondWalks walks;
  walks.note_retry(1, kNow);
  EXPECT_TRUE(walks.is_second_walk(1, kNow + 20s));
  EXPECT_FALSE(walks.is_second_walk(1, kNow + 21s));
  EXPECT_FALSE(walks.is_second_walk(2, kNow));
  for (const Ino ino : {kDir, kFile, kElse}) walks.note_stand_in(1, ino, kNow);
  EXPECT_EQ(walks.end_rename(1), (std::vector{kFile, kElse}));
  EXPECT_FALSE(walks.is_second_walk(1, kNow));
}

TEST(SecondWalks, EverySecondInspectionOfANameIsARetry) {
  SecondWalks walks;
  EXPECT_FALSE(walks.inspects_again(1, kOld, kNow));
  EXPECT_FALSE(walks.inspects_again(2, kOld, kNow));
  EXPECT_TRUE(walks.inspects_again(1, kOld, kNow + 20s));
  EXPECT_FALSE(walks.inspects_again(1, kOld, kNow + 20s));
  EXPECT_FALSE(walks.inspects_again(1, kNew, kNow + 20s));
  EXPECT_FALSE(walks.inspects_again(2, kOld, kNow + 21s));
}

TEST(PendingIo, OrdersOverlappingRequests) {
  with_fs([](Fs&) {
    PendingIo pending;
    {
      PendingIo::Scope write(pending, PendingIo::kWrite, kFile, {.end = 10});
      const PendingIo::Scope read(pending, PendingIo::kRead, kFile, {.begin = 5, .end = 20});
      const auto earlier = [&](const PendingRequest& r) { return write.follows(r); };
      EXPECT_FALSE(pending.overlaps(PendingIo::kRead, kFile, 0, 10, earlier));
      write.requeue();
      EXPECT_TRUE(pending.overlaps(PendingIo::kRead, kFile, 0, 10, earlier));
      EXPECT_FALSE(pending.overlaps(PendingIo::kRead, kFile, 0, 5, earlier));
    }
    EXPECT_TRUE(pending.all(PendingIo::kRead).empty());
  });
}

TEST(PageInvalidator, SkipsThePagesOfBufferedReads) {
  with_fs([](Fs& fs) {
    using Ranges = std::set<std::pair<std::uint64_t, std::uint64_t>>;
    Ranges ranges;
    fs.kernel.on_call([&](const Fs::Call& call) { ranges.emplace(call.offset, call.length); });
    fs.kernel_parts.pending.add(PendingIo::kRead, kFile, {.begin = 4096, .end = 8192});
    fs.kernel_parts.pending.add(PendingIo::kRead, kFile, {.end = 4096, .direct = true});
    fs.kernel_parts.pages.invalidate({kFile});
    EXPECT_EQ(std::exchange(ranges, {}), (Ranges{{0, 4096}, {8192, 0}}));
    fs.kernel_parts.pages.invalidate_covered(kFile, 1, 16000);
    EXPECT_EQ(ranges, (Ranges{{8192, 4096}}));
  });
}

TEST(SizeRefresher, AsksTheKernelOnlyAfterAResize) {
  with_fs([](Fs& fs) {
    const InodeRef file = fs.file("f");
    fs.opens.open(file->ino, O_RDONLY, false, false);
    for (const std::size_t growth : {0U, 1U}) {
      fs.kernel_parts.sizes.note_unlocked(*file);
      EXPECT_FALSE(fs.kernel_parts.sizes.is_current(file->ino));
      FileRecord(*file).resize(growth);
      EXPECT_TRUE(fs.kernel_parts.sizes.refresh(file));
      EXPECT_EQ(fs.notified(Fs::Call::Type::kTeachSize).size(), growth);
    }
  });
}

TEST(KernelCopies, InvalidatesPagesAndAclsAfterFencing) {
  with_fs([](Fs& fs) {
    const InodeRef mapped = fs.file("a"), with_acl = fs.file("b");
    fs.kernel_parts.copies.note_pages(*mapped);
    fs.kernel_parts.copies.note_acl(*with_acl);
    fs.kernel_parts.copies.note_inherited(kFile);
    fs.stream.fence_now();
    fs.kernel_parts.copies.abandon();
    EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidate), (Inodes{mapped->ino, kFile}));
    EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidateAttributes), Inodes{with_acl->ino});
    EXPECT_EQ(fs.kernel_parts.copies.inherited(), Inodes{});
  });
}

TEST(ReplyBuilder, TimeoutsEndBeforeTheLeaseAndAtARelease) {
  with_fs([](Fs& fs) {
    FamilyState& root = fs.root();
    EXPECT_EQ(rt::now() + fs.kernel_parts.replies.reply_of(*root.dir()).attr_timeout,
              fs.membership.deadline() - kReplySlack);
    EXPECT_TRUE(KernelCopies::has_copies(*root.dir()));
    EXPECT_EQ(fs.kernel_parts.replies.negative(root, "x").entry_timeout, 1s);
    fs.kernel_parts.stale_names.add(root.family, rt::now() + 1s);
    EXPECT_EQ(fs.kernel_parts.replies.reply_of(*root.dir()).attr_timeout, 0s);
    fs.kernel_parts.stale_names.remove(root.family);
    fs.during_release([&] {
      EXPECT_EQ(fs.kernel_parts.replies.getattr_reply(*root.dir()).attr_timeout, 0s);
      EXPECT_EQ(fs.kernel_parts.replies.negative(root, "y").entry_timeout, 0s);
    });
  });
}

TEST(CachedReplies, ExpiresOnlyEntriesThatMayBeCached) {
  with_fs([](Fs& fs) {
    fs.file("old");
    rt::sleep_for(2s);
    fs.file("new");
    fs.kernel_parts.replies.negative(fs.root(), "missing");
    const Time replied = rt::now();
    fs.kernel_parts.cached.expire_names(fs.root());
    EXPECT_EQ(rt::now(), replied + 50ms);
    EXPECT_EQ(fs.kernel.calls().at(0).type, Fs::Call::Type::kInvalidateAttributes);
    EXPECT_EQ(fs.kernel.calls().at(1).names, (std::vector<std::string>{"new", "missing"}));
  });
}

TEST(UnconfirmedReplies, OnlyTheAskingThreadConfirmsItsReply) {
  with_fs([](Fs& fs) {
    const auto wait_after_request_of = [&](std::int32_t asker, std::int32_t next) {
      UnconfirmedReplies replies;
      RequestContext request;
      request.set_thread(asker);
      const Time begin = rt::now();
      replies.add();
      fs.lifecycle.spawn([&] {
        rt::sleep_for(1ms);
        replies.confirm(next);
      });
      replies.wait(begin);
      return rt::now() - begin;
    };
    EXPECT_EQ(wait_after_request_of(7, 7), 1ms);
    EXPECT_EQ(wait_after_request_of(7, 8), kReplyDelay);
    EXPECT_EQ(wait_after_request_of(0, 0), kReplyDelay);
  });
}

TEST(StaleNames, RestartedProcessWaitsInEveryDirectory) {
  with_fs([](Fs& fs) {
    const Time until = rt::now() + 1s;
    StaleNames first(fs.memory.get());
    first.add(Family{5}, until);
    EXPECT_TRUE(first.contains(Family{5}) && !first.contains(Family{6}));
    StaleNames second(nullptr);
    second.inherit(fs.journal().stale_names_until);
    second.wait(Family{6});
    EXPECT_EQ(rt::now(), until);
    EXPECT_FALSE(second.contains(Family{5}));
  });
}

TEST(CachedReplies, RevokesOnlyALateReply) {
  with_fs([](Fs& fs) {
    for (const Nanos stall : {kReplySlack, kReplySlack + 1ms}) {
      RequestContext request;
      request.note_cached_attributes(kFile);
      rt::sleep_for(stall);
      fs.kernel_parts.cached.reply_sent(request);
      fs.lifecycle.join();
      EXPECT_EQ(fs.kernel.calls().size(), stall > kReplySlack ? 2U : 0U);
    }
  });
}

TEST(ReleaseGate, WaitsForAdmittedReadsAndThenAdmitsNoMore) {
  with_fs([](Fs& fs) {
    const Ino ino = fs.file("f")->ino;
    const auto admits = [&, &root = fs.root()] {
      return fs.kernel_parts.gate.admits_read(root, ino, kShared);
    };
    EXPECT_TRUE(admits());
    fs.lifecycle.spawn([&] {
      const PendingIo::Scope read(fs.kernel_parts.pending, PendingIo::kRead, ino,
                                  {.admitted = kShared});
      rt::sleep_for(1s);
      EXPECT_EQ(fs.cache.file_lock(ino), kExclusive);
      EXPECT_FALSE(admits());
    });
    fs.release(kRootFamily);
    fs.lifecycle.join();
  });
}

TEST(ReleaseGate, RepeatsThePassAfterANewReply) {
  with_fs([](Fs& fs) {
    const InodeRef file = fs.file("f");
    bool replied = false;
    fs.kernel.on_call([&](const Fs::Call& call) {
      if (call.ino == file->ino && !std::exchange(replied, true))
        fs.kernel_parts.copies.note_pages(*file);
    });
    fs.release(kRootFamily);
    EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidate), (Inodes{kRootIno, file->ino, file->ino}));
  });
}

TEST(ReleaseGate, ADowngradeKeepsThePagesOfReaders) {
  with_fs([](Fs& fs) {
    const InodeRef file = fs.file("f");
    fs.kernel_parts.copies.note_pages(*file);
    fs.world.put(fs.keys.epoch("b"), meta::encode_epoch(Epoch{2}));
    fs.world.put(fs.keys.want(kRootFamily, "b", Epoch{2}),
                 meta::encode(meta::LockRecord{.files = {{1, 1, kShared}}, .serial = 1}));
    rt::sleep_for(1s);
    EXPECT_EQ(fs.cache.file_lock(file->ino), kShared);
    EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidate), Inodes{});
  });
}

TEST(InheritedCopies, WaitsForEntriesAndInvalidatesTheRest) {
  const FsOptions options{.generation = 1, .copies_last = 3s};
  with_fs(
      [](Fs& fs) {
        const Time begin = rt::now();
        const Ino own(kRootFamily, 1), other(Family{7}, 1);
        fs.kernel_parts.copies.note_inherited(own);
        fs.kernel_parts.copies.note_inherited(other);
        fs.kernel_parts.inherited.invalidate_family(kRootFamily, true);
        EXPECT_GT(rt::now(), begin + 1s);
        EXPECT_LT(rt::now(), begin + 2s);
        EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidateAttributes), Inodes{kRootIno});
        EXPECT_EQ(fs.notified(Fs::Call::Type::kInvalidate), Inodes{own});
        EXPECT_EQ(fs.kernel_parts.copies.inherited(), Inodes{other});
      },
      options);
}

TEST(KernelCoherence, ExpiresAChangedNameThatThePreviousProcessMayHaveGivenOut) {
  const auto expiries = [](Fs& fs) {
    fs.coherence.expire_name(kRootIno, "volume", fs.coherence.entry_changed(fs.root(), "volume"));
    return fs.notified(Fs::Call::Type::kExpireNames).size();
  };
  with_fs([&](Fs& fs) { EXPECT_EQ(expiries(fs), 0U); });
  with_fs([&](Fs& fs) {
    fs.root();
    fs.during_release([&] { EXPECT_EQ(expiries(fs), 1U); });
  });
  with_fs([&](Fs& fs) { EXPECT_EQ(expiries(fs), 1U); }, {.generation = 1, .copies_last = 3s});
}

}  // namespace
}  // namespace etcfs::fs::test
