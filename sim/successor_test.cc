// A process dies and another goes on, scene by scene: what it must find in the memory file
// (docs/architecture/successor.md).
#include <gtest/gtest.h>
#include <sys/mman.h>
#include <unistd.h>

#include <cstring>

#include "daemon/handover.h"
#include "fs/lifecycle/request_context.h"
#include "fuse/ops.h"
#include "sim/advisory_bed.h"

namespace etcfs::sim {
namespace {

using advisory::Bed;
using advisory::flocked;
using advisory::lock;
using advisory::Machine;
using Type = fs::LockRequest::Type;

// The processes of one mount, one after the other.
class Mount {
 public:
  explicit Mount(Bed& bed) : bed_(bed) {}
  ~Mount() {
    if (now_) now_->crash();
    for (auto& left : left_) left.reset();
    for (int fd : fds_) ::close(fd);
  }
  // Kills the last process, if there was one, and starts the next.
  Machine& next(bool give_up = false, bool seals = true) {
    daemon::Predecessor before;
    if (now_) {
      now_->crash();
      if (!sealed_) {  // the one before that has left all there is
        ::close(fds_.back());
        fds_.pop_back();
        left_.back().reset();
        left_.pop_back();
      }
      before = daemon::predecessor_of(*MemoryFile::open(fds_.back()));
      before.give_up = before.give_up || give_up;
    }
    sealed_ = seals;
    fds_.push_back(::memfd_create("sim", MFD_CLOEXEC));
    left_.push_back(MemoryFile::create(fds_.back(), SIZE_MAX / 2));
    now_ = &bed_.boot("a", {}, [&](daemon::NodeConfig& config) {
      config.memory = left_.back().get();
      if (left_.size() > 1)
        config.predecessor = std::make_shared<const daemon::Predecessor>(std::move(before));
    });
    if (seals) seal();
    return *now_;
  }
  MemoryFile& memory() { return *left_.back(); }
  void seal(bool stale = false) { daemon::seal(memory(), now_->node(), left_.size(), stale); }
  fs::Legacy left() {
    memory().commit();
    return fs::legacy_of(memory());
  }
  bool lost(fs::Handle handle) {
    for (const fs::OpenDescriptor& o : left().open)
      if (o.handle == handle) return o.lost;
    ADD_FAILURE() << "no descriptor " << handle;
    return false;
  }

 private:
  Bed& bed_;
  std::vector<int> fds_;
  std::vector<std::unique_ptr<MemoryFile>> left_;
  Machine* now_ = nullptr;
  bool sealed_ = true;
};

void write(Machine& m, fs::Handle handle, char what, const fs::Caller& caller = {}) {
  const std::vector<std::byte> data(5000, static_cast<std::byte>(what));
  const auto written = m.fs().write(caller, m.file, handle, 0, data, {});
  EXPECT_TRUE(written) << reason_name(written.error());
}

TEST(Successor, TellsOfAnErrorThatHasNotBeenHeard) {
  advisory::run([](Bed& bed) {
    Mount mount(bed);
    Machine& a = mount.next();
    const Ino file = a.file;
    const fs::Handle heard = a.handle;
    fs::Handle unheard = 0;
    bed.in(a, [&] {
      fs::RequestContext request;
      unheard = a.fs().open({}, file, O_RDWR)->handle;
      write(a, heard, 'x');
      a.device().set_error(Reason::kMedia);
      a.device().fail_writes(1);
      EXPECT_EQ(a.fs().fsync(file, heard, false).error(), Reason::kIo);
      EXPECT_TRUE(mount.lost(unheard));
      EXPECT_TRUE(mount.lost(heard));  // the answer has not been given yet
      a.fs().answered(0);
    });
    EXPECT_FALSE(mount.lost(heard));
    Machine& next = mount.next();
    EXPECT_EQ(next.node().generation(), 1u);
    bed.in(next, [&] {
      EXPECT_TRUE(next.fs().fsync(file, heard, false));
      EXPECT_EQ(next.fs().fsync(file, unheard, false).error(), Reason::kIo);
      EXPECT_TRUE(next.fs().fsync(file, unheard, false));
    });
  });
}

// What it has sent carries numbers of its generation, and some of it may still arrive.
TEST(Successor, OneThatDiesBeforeItHasTakenOverCounts) {
  advisory::run([](Bed& bed) {
    Mount mount(bed);
    Machine& first = mount.next();
    const Ino file = first.file;
    const fs::Handle handle = first.handle;
    bed.in(first, [&] { write(first, handle, 'x'); });
    mount.memory().commit();  // as with the answer
    EXPECT_EQ(mount.next(false, /*seals=*/false).node().generation(), 1u);
    Machine& third = mount.next();
    EXPECT_EQ(third.node().generation(), 2u);
    bed.in(third, [&] {
      const auto read = third.fs().read(file, handle, 0, 5000, false);
      ASSERT_TRUE(read);
      ASSERT_EQ(read->bytes(), 5000u);
      EXPECT_EQ(read->pieces.front().front(), std::byte{'x'});
      EXPECT_TRUE(third.fs().fsync(file, handle, false));
    });
  });
}

// The kernel has asked again, and the answer takes longer than the time in which it must ask.
TEST(Successor, KnowsWhatItIsStillAnswering) {
  advisory::run([](Bed& bed) {
    Mount mount(bed);
    Machine& first = mount.next();
    bed.in(first, [&] {
      write(first, first.handle, 'x', {.request = 12});
      write(first, first.handle, 'x', {.request = 13});
    });
    mount.memory().commit();  // killed before it has answered
    Machine& second = mount.next();
    bed.in(second, [&] {
      second.fs().asked_again(12);
      second.fs().kernel_asks_again();
      rt::sleep_for(62s);
      EXPECT_NE(second.fs().effect_of(12), nullptr);
      EXPECT_EQ(second.fs().effect_of(13), nullptr);  // nobody has asked
    });
  });
}

TEST(Successor, FindsWhatIsOpenWhileOneFilesystemTakesAnothersPlace) {
  const int fd = ::memfd_create("sim", MFD_CLOEXEC);
  const auto memory = MemoryFile::create(fd, kMiB);
  const Ino file{kRootFamily, 7};
  const auto kept = fs::keep(
      memory.get(), {.open = {{.handle = 3, .ino = file, .lost = true}, {.handle = 4, .ino = file}},
                     .effects = {{.request = 12, .ino = file, .value = 9}},
                     .lost = {Ino{kRootFamily, 8}}});
  Kept again;
  again.put(memory.get(), MemoryFile::Table::kOpens,
            fs::record_of(fs::OpenDescriptor{.handle = 3, .ino = file, .unlocked = true}));
  memory->commit();
  const fs::Legacy left = fs::legacy_of(*memory);
  ASSERT_EQ(left.open.size(), 2u);
  EXPECT_EQ(left.open[0].handle, 3u);
  EXPECT_TRUE(left.open[0].lost && left.open[0].unlocked);
  EXPECT_FALSE(left.open[1].lost || left.open[1].unlocked);
  ASSERT_EQ(left.effects.size(), 1u);
  EXPECT_EQ(left.effects[0].request, 12u);
  EXPECT_EQ(left.effects[0].ino, Ino{});  // not to be had again, nor to be answered as done
  EXPECT_EQ(left.lost, (std::vector<Ino>{Ino{kRootFamily, 8}}));
  ::close(fd);
}

// Pages of an epoch that is over are in the kernel until somebody has dropped them, whoever dies
// meanwhile.
TEST(Successor, DropsThePagesThatAnotherOneHadGivenUp) {
  advisory::run([](Bed& bed) {
    Mount mount(bed);
    Machine& first = mount.next();
    const Ino file = first.file;
    bed.in(first, [&] {
      write(first, first.handle, 'x');
      EXPECT_TRUE(first.fs().fsync(file, first.handle, false));
    });
    EXPECT_EQ(mount.left().pages, std::vector<Ino>{file});
    const Epoch epoch = first.node().epoch();

    Machine& second = mount.next(/*give_up=*/true);
    EXPECT_EQ(second.node().epoch().v, epoch.v + 1);
    mount.seal(/*stale=*/true);  // and dies before it has dropped them
    Machine& third = mount.next();
    EXPECT_EQ(third.node().epoch().v, epoch.v + 2);
    EXPECT_EQ(mount.left().pages, std::vector<Ino>{file});
    third.kernel().clear_calls();
    bed.in(third, [&] { third.fs().drop_noted_pages(); });
    ASSERT_EQ(third.kernel().calls().size(), 1u);
    EXPECT_EQ(third.kernel().calls()[0].ino, file);
    EXPECT_TRUE(mount.left().pages.empty());
    mount.seal();
    EXPECT_EQ(mount.next().node().epoch().v, epoch.v + 2);
  });
}

TEST(Successor, RemembersForAWhileWhatIsNotToBeDoneAgain) {
  advisory::run([](Bed& bed) {
    Mount mount(bed);
    Machine& a = mount.next();
    bed.in(a, [&] {
      fs::Caller caller;
      caller.request = 12;
      EXPECT_TRUE(a.fs().mkdir(caller, kRootIno, "d", 0755));
    });
    ASSERT_EQ(a.fs().unanswered().size(), 1u);
    mount.memory().commit();
    Machine& next = mount.next(/*give_up=*/true);
    ASSERT_TRUE(next.fs().effect_of(12));
    EXPECT_EQ(next.fs().effect_of(12)->ino, Ino{});
    // Another Filesystem in its place hears of it, too.
    ASSERT_EQ(next.fs().unanswered().size(), 1u);
    rt::sleep_for(61s);
    EXPECT_TRUE(next.fs().effect_of(12));  // the kernel has not had an occasion to ask
    bed.in(next, [&] { next.fs().kernel_asks_again(); });
    rt::sleep_for(61s);
    EXPECT_FALSE(next.fs().effect_of(12));
  });
}

// The kernel asks again for a change that was made, and what it has changed is gone by now.
TEST(Successor, DoesNothingAgainWhereTheAnswerCannotBeLookedUp) {
  advisory::run([](Bed& bed) {
    Mount mount(bed);
    Machine& a = mount.next();
    fuse_in_header header{};
    header.opcode = FUSE_SETATTR;
    header.unique = 12;
    bed.in(a, [&] {
      const Ino file = a.fs().mknod({}, kRootIno, "g", S_IFREG | 0644, 0)->ino;
      fs::Caller caller;
      caller.request = header.unique;
      fs::SetAttr mode;
      mode.mode = 0600;
      EXPECT_TRUE(a.fs().setattr(caller, file, mode));
    });
    mount.memory().commit();
    Machine& next = mount.next();
    int ends[2];
    ASSERT_EQ(::pipe2(ends, O_NONBLOCK), 0);
    bed.in(next, [&] {
      EXPECT_TRUE(next.fs().unlink({}, kRootIno, "g"));
      EXPECT_TRUE(fuse::answer_again(next.fs(), nullptr, ends[1], header));
    });
    fuse_out_header answer{};
    ASSERT_EQ(::read(ends[0], &answer, sizeof answer), ssize_t{sizeof answer});
    EXPECT_EQ(answer.unique, 12u);
    EXPECT_EQ(answer.error, -ESTALE);
    for (int end : ends) ::close(end);
  });
}

// Who believes to have a lock must not write under it unwarned.
TEST(Successor, TellsThoseWhoseLocksAreGone) {
  advisory::run([](Bed& bed) {
    Mount mount(bed);
    Machine& a = mount.next();
    const Ino file = a.file;
    fs::Handle flock = 0, released = 0, none = 0;
    bed.in(a, [&] {
      for (fs::Handle* h : {&flock, &released, &none}) *h = a.fs().open({}, file, O_RDWR)->handle;
      EXPECT_TRUE(a.fs().setlk({}, file, a.handle, lock(1, Type::kWrite, 0, 9), false));
      EXPECT_TRUE(a.fs().setlk({}, file, released, lock(2, Type::kWrite, 10, 19), false));
      EXPECT_TRUE(a.fs().setlk({}, file, released, advisory::unlock(2), false));
      EXPECT_TRUE(a.fs().setlk({}, file, flock, flocked(3, Type::kRead), false));
      EXPECT_TRUE(a.fs().fsync(file, none, false));
    });
    const fs::Handle posix = a.handle;
    mount.memory().commit();
    Machine& kept = mount.next(/*give_up=*/true);
    EXPECT_EQ(kept.node().losses().locks, 0u);
    EXPECT_EQ(kept.fs().locked_handles().size(), 2u);

    Machine& b = bed.boot("b");
    mount.memory().commit();
    kept.kv().set_partitioned(true);
    bed.in(b, [&] {
      EXPECT_TRUE(b.fs().setlk({}, file, b.handle, lock(9, Type::kWrite, 0, 9), true));
    });
    Machine& next = mount.next();
    EXPECT_EQ(next.node().losses().locks, 1u);  // b's open moved the list into its key
    bed.in(next, [&] {
      const std::vector<std::byte> data(10);
      const auto write = [&](fs::Handle h) { return next.fs().write({}, file, h, 0, data, {}); };
      EXPECT_TRUE(write(none));
      EXPECT_TRUE(write(released));
      for (int tries = 0; tries < 2; tries++) {
        EXPECT_EQ(write(posix).error(), Reason::kIo);
        EXPECT_EQ(next.fs().setlk({}, file, posix, lock(1, Type::kRead, 20, 29), false).error(),
                  Reason::kIo);
      }
      EXPECT_TRUE(write(flock));
    });
    bed.in(b, [&] {
      EXPECT_EQ(b.fs().setlk({}, file, b.handle, flocked(9, Type::kWrite), false).error(),
                Reason::kWouldBlock);
    });
  });
}

TEST(Successor, TreatsALockAsLostUntilItsHolderWasCheckedAfterALoss) {
  for (const bool checked : {false, true}) {
    advisory::run([checked](Bed& bed) {
      Mount mount(bed);
      Machine& a = mount.next();
      Machine& b = bed.boot("b");
      const std::vector<std::byte> data(10);
      fs::Handle locked = 0;
      bed.in(a, [&] {
        // The lock returns only if the other node has not entered its directory.
        const auto directory = a.fs().mkdir({}, kRootIno, "d", 0755);
        const auto other = a.fs().create({}, directory->ino, "locked", 0644, O_RDWR);
        locked = other->open.handle;
        EXPECT_TRUE(a.fs().setlk({}, other->entry.attr.ino, locked, flocked(3, Type::kWrite), false));
        EXPECT_TRUE(a.fs().syncfs());
        EXPECT_TRUE(a.fs().write({}, a.file, a.handle, 0, data, {}));
      });
      mount.memory().commit();
      a.kv().set_partitioned(true);
      bed.in(b, [&] {
        EXPECT_TRUE(b.fs().write({}, b.file, b.handle, 0, data, {}));
        EXPECT_TRUE(b.fs().fsync(b.file, b.handle, false));
      });
      a.kv().set_partitioned(false);
      rt::sleep_for(10s);  // it learns of the fence
      bed.in(a, [&] { a.rejoin(); });
      mount.seal();
      EXPECT_EQ(a.node().losses().files.size(), 1u);
      EXPECT_TRUE(a.fs().lost_locks().empty());
      if (checked)
        bed.in(a, [&] {
          EXPECT_TRUE(a.fs().stop_holders([](const auto&) { return fs::StoppedHolders{}; }));
        });
      mount.memory().commit();
      const std::vector<fs::LockedHandle> lost = mount.next().fs().lost_locks();
      EXPECT_EQ(std::ranges::count(lost, locked, &fs::LockedHandle::handle), checked ? 0 : 1);
    });
  }
}

TEST(Successor, AnotherNodeWaitsASecondForItsFiles) {
  advisory::run([](Bed& bed) {
    Machine& b = bed.boot("b");
    Mount mount(bed);
    Machine& a = mount.next();
    bed.in(a, [&] { write(a, a.handle, 'x'); });
    mount.memory().commit();
    Machine& next = mount.next();
    EXPECT_EQ(next.node().generation(), 1u);
    const Time begin = rt::now();
    bed.in(b, [&] { write(b, b.handle, 'y'); });
    EXPECT_LT(rt::now() - begin, 1500ms);
  });
}

TEST(Successor, AnUnmountDeletesTheLockRecordsThatWereNeverAdopted) {
  advisory::run([](Bed& bed) {
    const std::string locks = bed.keys.all("lock");
    const auto records = [&] {
      return bed.etcd.range({locks, meta::prefix_end(locks)}, Revision{})->kvs.size();
    };
    Mount mount(bed);
    Machine& a = mount.next();
    bed.in(a, [&] {
      EXPECT_TRUE(a.fs().mkdir({}, kRootIno, "d", 0755));
      EXPECT_TRUE(a.fs().sync());
    });
    mount.memory().commit();
    Machine& next = mount.next();
    EXPECT_EQ(records(), 2u);
    bed.in(next, [&] { EXPECT_TRUE(next.node().stop()); });
    EXPECT_EQ(records(), 0u);
  });
}

// The kernel counts a timeout from the answer; this process may have been stopped before it gave
// that.
TEST(LateAnswer, IsTakenBack) {
  advisory::run([](Bed& bed) {
    Machine& a = bed.boot("a");
    using Call = SimKernelCache::Call::Type;
    for (const Nanos stopped : {Nanos{0}, Nanos{300ms}}) {
      a.kernel().clear_calls();
      bed.in(a, [&] {
        fs::RequestContext request;
        EXPECT_TRUE(a.fs().lookup({}, kRootIno, "f")->entry_timeout > Nanos{0});
        rt::sleep_for(stopped);
        a.fs().answered(0);
      });
      rt::sleep_for(100ms);
      bool name = false, attributes = false;
      for (const auto& call : a.kernel().calls()) {
        name = name || (call.type == Call::kExpireNames && call.ino == kRootIno &&
                        call.names == std::vector<std::string>{"f"});
        attributes = attributes || (call.type == Call::kInvalidateAttributes && call.ino == a.file);
      }
      EXPECT_EQ(name, stopped > Nanos{0});
      EXPECT_EQ(attributes, stopped > Nanos{0});
    }
  });
}

}  // namespace
}  // namespace etcfs::sim
