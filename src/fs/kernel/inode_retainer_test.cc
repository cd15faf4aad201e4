#include "fs/kernel/inode_retainer.h"

#include <gtest/gtest.h>

#include <set>

#include "tests/fixtures/fs_fixture.h"

namespace etcfs::fs::test {
namespace {

Ino nth_file(std::uint32_t n) { return {Family(9), n}; }
const Ino kFirstFile = nth_file(1), kSecondFile = nth_file(2), kThirdFile = nth_file(3);

// A retainer between the simulated kernel and a table of handles. Every file is at risk at first.
struct RetainerBed {
  explicit RetainerBed(rt::Runtime& runtime) : kernel(runtime) {
    kernel.inodes().on_forget([this](Ino ino, std::uint64_t lookups) { forget(ino, lookups); });
  }

  // A lookup whose reply the kernel has yet to process.
  void reply(Ino ino) { references.add(ino, kRootIno, rt::now()); }
  void use(Ino ino) {
    reply(ino);
    kernel.inodes().get(ino);
  }
  // The kernel keeps the name, and sends no FORGET.
  void cache(Ino ino) {
    use(ino);
    kernel.inodes().put(ino);
  }
  void forget(Ino ino, std::uint64_t lookups) {
    references.forget(ino, lookups);
    retainer.on_forget(ino);
  }
  // A file's handle is its number.
  Inodes retained() const { return {handles.begin(), handles.end()}; }
  long expected_frees() const { return expectation.use_count() - 1; }

  sim::SimKernelCache kernel;
  KernelReferences references;
  std::multiset<Ino> handles;
  std::set<Ino> safe, open_by_user;
  std::vector<Inodes> announced;
  const std::shared_ptr<void> expectation = std::make_shared<int>();
  InodeRetainer retainer{
      kernel,
      references,
      {.open = [this](Ino ino) { return Handle{handles.insert(ino)->v}; },
       .close = [this](Handle handle) { EXPECT_EQ(handles.erase(Ino(handle)), 1U); },
       .at_risk = [this](Ino ino) { return !safe.contains(ino); },
       .open_by_user = [this](Ino ino) { return open_by_user.contains(ino); },
       .expect_free = [this] { return expectation; },
       .announce_orphans = [this](const Inodes& files) { announced.push_back(files); }}};
};

void with_retainer(const std::function<void(RetainerBed&)>& body) {
  World world(1, meta::Overwrite::kRedirect);
  world.run([&] {
    RetainerBed bed(world.runtime);
    rt::Group background(world.runtime, "retainer");
    background.spawn([&] { bed.retainer.run(); });
    rt::sleep_for(1ms);
    body(bed);
    bed.retainer.stop();
    background.wait();
    EXPECT_EQ(bed.retained(), Inodes{});
  });
}

TEST(InodeRetainer, RetainsAFileOnceIfItIsAtRiskAndInUse) {
  with_retainer([](RetainerBed& bed) {
    bed.use(kFirstFile);
    bed.use(kSecondFile);
    bed.safe = {kSecondFile};
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
    EXPECT_FALSE(bed.retainer.protect(kSecondFile));
    EXPECT_FALSE(bed.retainer.protect(kThirdFile));
    EXPECT_EQ(bed.retained(), Inodes{kFirstFile});
  });
}

TEST(InodeRetainer, ALookupReplyCountsAsUseForTwoSeconds) {
  with_retainer([](RetainerBed& bed) {
    bed.reply(kFirstFile);
    bed.reply(kSecondFile);
    rt::sleep_for(2s - 1us);
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
    rt::sleep_for(1us);
    EXPECT_FALSE(bed.retainer.protect(kSecondFile));
    rt::sleep_for(30ms);
    EXPECT_EQ(bed.retained(), Inodes{});
  });
}

TEST(InodeRetainer, AFileWithoutALookupCountIsRetainedOnlyIfTheKernelCanEvict) {
  with_retainer([](RetainerBed& bed) {
    bed.kernel.inodes().get(kFirstFile);  // before a restart
    bed.kernel.inodes().set_prunes(false);
    EXPECT_FALSE(bed.retainer.protect(kFirstFile));
    bed.kernel.inodes().set_prunes(true);
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
  });
}

TEST(InodeRetainer, TheLastForgetReleasesAFile) {
  with_retainer([](RetainerBed& bed) {
    bed.reply(kFirstFile);
    bed.reply(kFirstFile);
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
    bed.forget(kFirstFile, 1);
    EXPECT_EQ(bed.retained(), Inodes{kFirstFile});
    bed.forget(kFirstFile, 1);
    EXPECT_EQ(bed.retained(), Inodes{});
  });
}

TEST(InodeRetainer, AFileIsEvictedWithinTwoSecondsOfItsLastUse) {
  with_retainer([](RetainerBed& bed) {
    bed.use(kFirstFile);
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
    rt::sleep_for(60s);
    EXPECT_EQ(bed.retained(), Inodes{kFirstFile});
    bed.kernel.inodes().put(kFirstFile);
    rt::sleep_for(2s);
    EXPECT_EQ(bed.retained(), Inodes{});
    EXPECT_FALSE(bed.kernel.has_inode(kFirstFile));
  });
}

TEST(InodeRetainer, AFileIsReleasedOnceItIsSafeOrOpen) {
  with_retainer([](RetainerBed& bed) {
    for (const Ino ino : {kFirstFile, kSecondFile, kThirdFile}) {
      bed.use(ino);
      EXPECT_TRUE(bed.retainer.protect(ino));
    }
    bed.safe = {kFirstFile};
    bed.open_by_user = {kSecondFile};
    rt::sleep_for(30ms);
    EXPECT_EQ(bed.retained(), Inodes{kThirdFile});
  });
}

TEST(InodeRetainer, WritersExpectTheSpaceOfAFileOnlyAtFirst) {
  with_retainer([](RetainerBed& bed) {
    bed.use(kFirstFile);
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
    rt::sleep_for(100ms);
    EXPECT_EQ(bed.expected_frees(), 1);
    rt::sleep_for(100ms);
    EXPECT_EQ(bed.expected_frees(), 0);
    EXPECT_EQ(bed.retained(), Inodes{kFirstFile});
  });
}

TEST(InodeRetainer, WritersExpectTheSpaceOfAnEvictedFileUntilItsForget) {
  with_retainer([](RetainerBed& bed) {
    bed.kernel.inodes().on_forget([](Ino, std::uint64_t) {});
    bed.cache(kFirstFile);
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
    rt::sleep_for(500ms);
    EXPECT_EQ(bed.expected_frees(), 1);
    bed.forget(kFirstFile, 1);
    EXPECT_EQ(bed.expected_frees(), 0);
  });
}

TEST(InodeRetainer, FilesThatStayInUseForASecondAreAnnouncedInOrder) {
  with_retainer([](RetainerBed& bed) {
    for (const Ino ino : {kSecondFile, kFirstFile}) {
      bed.use(ino);
      EXPECT_TRUE(bed.retainer.protect(ino));
    }
    rt::sleep_for(1s);
    EXPECT_EQ(bed.announced, std::vector<Inodes>{});
    rt::sleep_for(1s);
    EXPECT_EQ(bed.announced, std::vector<Inodes>(1, {kFirstFile, kSecondFile}));
  });
}

TEST(InodeRetainer, ALockReleaseEvictsIdleFilesAndRetainsThoseWithoutAHandle) {
  with_retainer([](RetainerBed& bed) {
    const Ino in_flight = nth_file(4);
    bed.cache(kFirstFile);
    bed.use(kSecondFile);
    bed.use(kThirdFile);
    bed.open_by_user = {kThirdFile};
    bed.reply(in_flight);
    bed.retainer.protect_unlocked({in_flight, kThirdFile, kSecondFile, kFirstFile});
    EXPECT_EQ(bed.retained(), (Inodes{kSecondFile, in_flight}));
    EXPECT_FALSE(bed.kernel.has_inode(kFirstFile));
  });
}

TEST(InodeRetainer, ALockReleaseRetainsEveryFileInUse) {
  with_retainer([](RetainerBed& bed) {
    Inodes files;
    for (std::uint32_t n = 1; n <= 5000; ++n) files.push_back(nth_file(n));
    for (const Ino ino : files) bed.use(ino);
    bed.retainer.protect_unlocked(files);
    EXPECT_EQ(bed.retained(), files);
  });
}

TEST(InodeRetainer, WithoutEvictionALockReleaseRetainsTheLatestFiles) {
  with_retainer([](RetainerBed& bed) {
    bed.kernel.inodes().set_prunes(false);
    Inodes files;
    for (std::uint32_t n = 1; n <= 33; ++n) files.push_back(nth_file(n));
    bed.use(files.back());
    rt::sleep_for(1ms);
    const Inodes latest(files.begin(), files.end() - 1);
    for (const Ino ino : latest) bed.use(ino);
    bed.retainer.protect_unlocked(files);
    EXPECT_EQ(bed.retained(), latest);
  });
}

TEST(InodeRetainer, WithoutEvictionOnlyCurrentNamesKeepAFileBeyondTwoSeconds) {
  with_retainer([](RetainerBed& bed) {
    bed.kernel.inodes().set_prunes(false);
    bed.cache(kFirstFile);
    bed.use(kSecondFile);
    bed.retainer.protect_unlocked({kFirstFile});
    EXPECT_TRUE(bed.retainer.protect(kSecondFile));
    rt::sleep_for(2s);
    EXPECT_EQ(bed.retained(), (Inodes{kFirstFile, kSecondFile}));
    rt::sleep_for(2s);
    EXPECT_EQ(bed.retained(), Inodes{kSecondFile});
  });
}

TEST(InodeRetainer, ARequestWaitsBrieflyForAForgetThatIsDue) {
  with_retainer([](RetainerBed& bed) {
    const auto waited = [&bed](Ino ino) {
      EXPECT_TRUE(bed.retainer.protect(ino));
      const Time start = rt::now();
      bed.retainer.await_forget();
      return rt::now() - start;
    };
    bed.use(kFirstFile);
    EXPECT_EQ(waited(kFirstFile), 0ms);
    bed.reply(kSecondFile);
    EXPECT_EQ(waited(kSecondFile), 20ms);

    rt::Group kernel(rt::Runtime::current(), "kernel");
    bed.reply(kThirdFile);
    kernel.spawn([&bed] {
      rt::sleep_for(3ms);
      bed.forget(kThirdFile, 1);
    });
    EXPECT_EQ(waited(kThirdFile), 3ms);
    kernel.wait();
  });
}

TEST(InodeRetainer, AnInheritedHandleIsClosedUnlessTheKernelHasTheFile) {
  for (const bool evicts : {true, false})
    with_retainer([evicts](RetainerBed& bed) {
      bed.kernel.inodes().set_prunes(evicts);
      bed.kernel.inodes().get(kFirstFile);
      bed.handles = {kFirstFile, kSecondFile};
      for (const Ino ino : bed.retained()) bed.retainer.adopt(ino, ino.v);
      rt::sleep_for(30ms);
      EXPECT_EQ(bed.retained(), Inodes{kFirstFile});
    });
}

TEST(InodeRetainer, AStoppedRetainerHoldsNothing) {
  with_retainer([](RetainerBed& bed) {
    bed.use(kFirstFile);
    EXPECT_TRUE(bed.retainer.protect(kFirstFile));
    bed.retainer.stop();
    EXPECT_FALSE(bed.retainer.protect(kFirstFile));
    bed.retainer.protect_unlocked({kFirstFile});
    EXPECT_EQ(bed.retained(), Inodes{});
  });
}

}  // namespace
}  // namespace etcfs::fs::test
