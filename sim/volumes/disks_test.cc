// Directed scenarios for the guard against opens (models/open_guard.pml) and for group snapshots.
#include <fcntl.h>

#include "fs/filesystem.h"
#include "fs/open/own_open.h"
#include "sim/volumes/file_ops.h"
#include "sim/volumes/scene.h"

namespace etcfs::sim {
namespace {

int remove_if_unused(Scene& s, Host& host) {
  return s.send(host, {.operation = meta::ControlOperation::kRemoveVolume,
                       .volume = s.volume.id,
                       .if_unused = true});
}

Ino first_file(Scene& s, Host& host) {
  Ino found;
  EXPECT_TRUE(host.run("look up", [&](fs::Filesystem& fs) -> Result<void> {
    ETCFS_TRY(found, resolve(fs, kRootIno, s.volume.name + "/a"));
    return {};
  }));
  return found;
}

// Returns an errno. The file stays open for so long.
int open_for(Host& host, Ino file, Nanos time, int flags = O_RDWR) {
  const Result<void> done = host.run("open", [&](fs::Filesystem& fs) -> Result<void> {
    ETCFS_TRY(const fs::OpenReply opened, fs.open({}, file, flags));
    rt::sleep_for(time);
    return fs.release(file, opened.handle, 0);
  });
  return done ? 0 : reason_errno(done.error());
}

TEST(OpenGuard, AnOpenFileRefusesTheRemoval) {
  play({}, [](Scene& s) {
    const Ino file = first_file(s, s.b);
    const auto user = s.begin([&] { return open_for(s.b, file, 2s); });
    rt::sleep_for(100ms);
    EXPECT_EQ(remove_if_unused(s, s.a), EBUSY);
    s.ok(s.join(user));
    s.ok(s.verify(s.a, s.volume));
  });
}

TEST(OpenGuard, AnOpenInProgressRefusesTheRemoval) {
  play({}, [](Scene& s) {
    const Ino file = first_file(s, s.b);
    s.write(s.a, s.volume, 0, 1);  // takes the lock from b
    const Barrier loading(s.b, Barrier::kBeforeWrite, s.all("want"));
    const auto user = s.begin([&] { return open_for(s.b, file, 0s); });
    loading.await(s);
    EXPECT_EQ(remove_if_unused(s, s.a), EBUSY);
    loading.open();
    s.ok(s.join(user));
  });
}

TEST(OpenGuard, AnOpenAfterTheCheckWaitsAndFails) {
  play({}, [](Scene& s) {
    const Ino file = first_file(s, s.b);
    const Barrier removing(s.a, Barrier::kBeforeWrite, s.keys.jobs(meta::JobKind::kReclaim));
    const auto removal = s.begin([&] { return remove_if_unused(s, s.a); });
    removing.await(s);
    const auto user = s.begin([&] { return open_for(s.b, file, 0s); });
    rt::sleep_for(300ms);
    removing.open();
    EXPECT_EQ(s.join(user), ESTALE);
    s.ok(s.join(removal));
    s.volume.doomed = true;
  });
}

TEST(OpenGuard, TheDaemonsOwnOpenDoesNotWait) {
  play({}, [](Scene& s) {
    const Ino file = first_file(s, s.b);
    s.ok(open_for(s.b, file, 0s));
    const Barrier removing(s.a, Barrier::kBeforeWrite, s.keys.jobs(meta::JobKind::kReclaim));
    const auto removal = s.begin([&] { return remove_if_unused(s, s.a); });
    removing.await(s);
    s.ok(open_for(s.b, file, 0s, O_RDONLY | fs::kOpenByDaemon));
    removing.open();
    s.ok(s.join(removal));
    s.volume.doomed = true;
  });
}

TEST(OpenGuard, OpensGoOnWhenTheCoordinatorDies) {
  play({}, [](Scene& s) {
    const Ino file = first_file(s, s.b);
    const Barrier removing(s.a, Barrier::kBeforeWrite, s.keys.jobs(meta::JobKind::kReclaim));
    const auto removal = s.begin([&] { return remove_if_unused(s, s.a); });
    removing.await(s);
    s.a.crash_for(10s);
    s.ok(open_for(s.b, file, 0s));
    EXPECT_EQ(s.join(removal), kInterrupted);
  });
}

// The scene's volume and a second one.
class Pair {
 public:
  explicit Pair(Scene& s) : s_(s), second_(s.new_volume()) {
    s.ok(s.create(s.a, second_));
    s.write(s.b, second_, 1, 5);
  }
  int create() {
    group_ = {&s_.new_snapshot(s_.volume), &s_.new_snapshot(second_)};
    return s_.create_group(s_.a, group_);
  }
  // Returns whether the snapshots exist, which must then outlast changes of their volumes.
  bool conclude() {
    s_.settle();
    const auto exists = [&](const TestSnapshot* it) {
      return s_.has(s_.keys.snapshot_name(it->volume->id, it->name));
    };
    EXPECT_EQ(exists(group_[0]), exists(group_[1]));
    if (!exists(group_[0])) return false;
    for (TestSnapshot* snapshot : group_) s_.ok(s_.verify(s_.b, *snapshot));
    s_.write(s_.a, s_.volume, 0, 8);
    s_.write(s_.b, second_, 1, 5);
    s_.reuse_free_blocks(s_.b);
    for (TestSnapshot* snapshot : group_) s_.ok(s_.verify(s_.a, *snapshot));
    return true;
  }
  TestVolume& second() { return second_; }

 private:
  Scene& s_;
  TestVolume& second_;
  std::vector<TestSnapshot*> group_;
};

TEST(SnapshotGroup, AllOrNoneAppearAfterACrashAtAnyStep) {
  for (unsigned step = 1, error = 1; error != 0; step++)
    play({}, [&](Scene& s) {
      Pair pair(s);
      unsigned left = step;
      s.a.before_write = [&](const meta::Txn&) {
        if (left == 0 || --left > 0) return;
        s.begin([&] { return s.a.crash_for(1s), 0; });
        rt::sleep_for(1ms);
      };
      error = pair.create() != 0;
      s.a.before_write = {};
      EXPECT_EQ(pair.conclude(), error == 0);
      EXPECT_EQ(s.has(s.all("pin")) || s.has(s.all("snapmap")), error == 0);
    });
}

TEST(SnapshotGroup, ALateLastStepFindsItsManifestsOrFails) {
  play({}, [](Scene& s) {
    Pair pair(s);
    std::optional<Barrier> aborting;
    s.interrupt(
        s.a, s.all("snapname"), [&] { return pair.create(); },
        [&] { aborting.emplace(s.a, Barrier::kBeforeWrite, s.keys.intent()); });
    aborting->open();
    EXPECT_TRUE(pair.conclude());
  });
}

TEST(SnapshotGroup, ARemovalWaitsForIt) {
  play({}, [](Scene& s) {
    Pair pair(s);
    const Barrier finishing(s.a, Barrier::kBeforeWrite, s.all("snapname"));
    const auto creation = s.begin([&] { return pair.create(); });
    finishing.await(s);
    const auto removal = s.begin([&] {
      return s.send(
          s.b, {.operation = meta::ControlOperation::kRemoveVolume, .volume = pair.second().id});
    });
    rt::sleep_for(1s);
    finishing.open();
    s.ok(s.join(creation));
    EXPECT_EQ(s.join(removal), ENOTEMPTY);
    EXPECT_TRUE(pair.conclude());
  });
}

}  // namespace
}  // namespace etcfs::sim
