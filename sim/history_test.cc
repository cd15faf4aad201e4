#include "sim/history.h"

#include <gtest/gtest.h>
#include <sys/stat.h>

namespace etcfs::sim {
namespace {

class HistoryTest : public ::testing::Test {
 protected:
  Op op(unsigned node, OpKind kind, std::string name, Ino ino = kRootIno) {
    Op o;
    o.node = node;
    o.kind = kind;
    o.ino = ino;
    o.name = std::move(name);
    o.mode = kind == OpKind::kMknod ? S_IFREG | 0644 : 0755;
    return o;
  }
  Record& call(unsigned node, OpKind kind, std::string name, Ino ino = kRootIno) {
    return h_.call(op(node, kind, std::move(name), ino));
  }
  void ret(Record& r, Ino ino = {}, std::uint64_t step = 0) {
    Outcome out;
    out.ino = ino;
    h_.returned(r, out, StepNo{step});
  }
  void fail(Record& r, Reason reason) {
    Outcome out;
    out.error = reason;
    h_.returned(r, out, StepNo{});
  }
  void mkdir(unsigned node, std::string name, Ino ino, std::uint64_t step = 0) {
    ret(call(node, OpKind::kMkdir, std::move(name)), ino, step);
  }
  void sees(unsigned node, std::string name, Ino ino) {
    ret(call(node, OpKind::kLookup, std::move(name)), ino);
  }
  void write(unsigned node, Ino ino, std::uint64_t size) {
    Op o = op(node, OpKind::kWrite, "", ino);
    o.size = size;
    Record& r = h_.call(o);
    Outcome out;
    out.number = size;
    h_.returned(r, out, StepNo{});
    last_write_ = r.op.number;
  }
  void reads(unsigned node, Ino ino, std::string bytes) {
    Op o = op(node, OpKind::kRead, "", ino);
    o.size = 1000;
    Record& r = h_.call(o);
    Outcome out;
    out.bytes = std::move(bytes);
    h_.returned(r, out, StepNo{});
  }
  std::string written(std::uint64_t size) const {
    std::string s;
    for (std::uint64_t i = 0; i < size; i++) s += data_byte(last_write_, i);
    return s;
  }
  Record& call_link(unsigned node, std::string name) {
    return h_.call(
        {.node = node, .kind = OpKind::kLink, .ino = kF, .ino2 = kRootIno, .name2 = name});
  }
  Record& call_setattr(unsigned node, fs::SetAttr set) {
    return h_.call({.node = node, .kind = OpKind::kSetattr, .ino = kF, .set = set});
  }
  Record& call_write(unsigned node) {
    return h_.call({.node = node, .kind = OpKind::kWrite, .ino = kF, .size = 100});
  }
  void stats(unsigned node, fs::Attr attr) {
    h_.returned(call(node, OpKind::kGetattr, "", attr.ino), {.attr = attr}, StepNo{});
  }
  bool right() {
    const History::Verdict verdict = h_.check();
    EXPECT_FALSE(verdict.inconclusive);
    return verdict.right;
  }

  static constexpr Ino kA{Family{10}, 0}, kB{Family{11}, 0}, kF{kRootFamily, 1};
  std::uint64_t last_write_ = 0;
  History h_;
};

TEST_F(HistoryTest, OneAfterTheOther) {
  mkdir(0, "a", kA);
  sees(1, "a", kA);
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, AStaleAnswerIsWrong) {
  mkdir(0, "a", kA);
  sees(1, "a", Ino{});  // called after mkdir had returned
  EXPECT_FALSE(right());
  EXPECT_NE(h_.check().text.find("Lookup"), std::string::npos);
}

TEST_F(HistoryTest, WhatOverlapsMayHaveEitherOrder) {
  Record& mk = call(0, OpKind::kMkdir, "a");
  sees(1, "a", Ino{});
  sees(1, "a", kA);
  ret(mk, kA);
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, OnceSeenItStaysSeen) {
  Record& mk = call(0, OpKind::kMkdir, "a");
  sees(1, "a", kA);
  sees(2, "a", Ino{});
  ret(mk, kA);
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, ARenameThatWouldChangeNothingMayStillTakeEffectLater) {
  ret(call(0, OpKind::kMknod, "f"), kF);
  Op link = op(0, OpKind::kLink, "", kF);
  link.ino2 = kRootIno;
  link.name2 = "g";
  ret(h_.call(link));
  Op rename = op(1, OpKind::kRename, "f");
  rename.ino2 = kRootIno;
  rename.name2 = "g";
  Record& pending = h_.call(rename);
  ret(call(0, OpKind::kUnlink, "g"));
  ret(pending);
  sees(0, "g", kF);
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, OnlyOneOfTwoExclusiveBirthsSucceeds) {
  Record& x = call(0, OpKind::kMkdir, "a");
  Record& y = call(1, OpKind::kMkdir, "a");
  ret(x, kA);
  ret(y, kB);
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, ALoserOfARaceMustHaveHadAWinner) {
  Record& x = call(0, OpKind::kMkdir, "a");
  Record& y = call(1, OpKind::kMkdir, "a");
  fail(y, Reason::kExists);
  ret(x, kA);
  EXPECT_TRUE(right());
  h_ = History{};
  fail(call(1, OpKind::kMkdir, "a"), Reason::kExists);
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, ACrashLosesASuffixOnly) {
  mkdir(0, "a", kA, 1);
  mkdir(0, "b", kB, 2);
  h_.crashed({{0, StepNo{0}}});
  sees(1, "a", kA);
  sees(1, "b", Ino{});
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, ACrashCannotLoseThePrefix) {
  mkdir(0, "a", kA, 1);
  mkdir(0, "b", kB, 2);
  h_.crashed({{0, StepNo{0}}});
  sees(1, "a", Ino{});
  sees(1, "b", kB);
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, ACrashCannotLoseWhatWasCommitted) {
  mkdir(0, "a", kA, 1);
  h_.crashed({{0, StepNo{1}}});
  sees(1, "a", Ino{});
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, ACrashCannotLoseWhatWasSynced) {
  mkdir(0, "a", kA, 1);
  ret(call(0, OpKind::kSyncfs, "", Ino{}));
  h_.crashed({{0, StepNo{0}}});
  sees(1, "a", Ino{});
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, ACrashCannotLoseWhatAnotherNodeBuiltOn) {
  mkdir(0, "a", kA, 1);
  ret(call(1, OpKind::kMkdir, "x", kA), kB, 1);  // a/x by another node
  h_.crashed({{0, StepNo{0}}});
  sees(1, "a", Ino{});
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, ACrashTakesNothingFromOthers) {
  mkdir(0, "a", kA, 1);
  mkdir(1, "b", kB, 1);
  h_.crashed({{0, StepNo{0}}});
  sees(1, "b", Ino{});
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, WhatWasUnderWayInACrashMayHaveHappened) {
  call(0, OpKind::kMkdir, "a");
  h_.crashed({{0, StepNo{0}}});
  sees(1, "a", kA);
  sees(1, "a", kA);
  EXPECT_TRUE(right());
  sees(1, "a", kB);
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, SyncedDataIsWholeAfterACrash) {
  for (const bool whole : {true, false}) {
    h_ = History{};
    ret(call(0, OpKind::kMknod, "f"), kF, 1);
    write(0, kF, 100);
    ret(call(0, OpKind::kFsync, "", kF));
    h_.crashed({{0, StepNo{1}}});
    reads(1, kF, whole ? written(100) : "");
    EXPECT_EQ(right(), whole);
  }
}

TEST_F(HistoryTest, UnsyncedDataMayBeLostButIsNeverGarbage) {
  for (const char* what : {"lost", "part", "whole", "garbage"}) {
    h_ = History{};
    ret(call(0, OpKind::kMknod, "f"), kF, 1);
    write(0, kF, 100);
    h_.crashed({{0, StepNo{1}}});
    std::string bytes;
    if (what == std::string("part")) bytes = written(50);
    if (what == std::string("whole")) bytes = written(100);
    if (what == std::string("garbage")) bytes = std::string(100, '\x01') + "x";
    reads(1, kF, bytes);
    EXPECT_EQ(right(), what != std::string("garbage")) << what;
  }
}

TEST_F(HistoryTest, TwoNodesMayCrashAtOnce) {
  mkdir(0, "a", kA, 1);
  mkdir(1, "b", kB, 1);
  h_.crashed({{0, StepNo{0}}, {1, StepNo{0}}});
  sees(2, "a", Ino{});
  sees(2, "b", kB);
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, ANumberIsNeverGivenTwiceEvenIfItsBirthWasLost) {
  mkdir(0, "a", kA, 1);
  h_.crashed({{0, StepNo{0}}});
  sees(1, "a", Ino{});
  mkdir(1, "b", kA, 1);
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, TooManyStatesIsInconclusiveAndRetried) {
  for (const bool crash : {false, true}) {
    h_ = History{};
    for (const char* name : {"a", "b", "c", "d"}) call(0, OpKind::kMkdir, name);
    if (crash)
      h_.crashed({{0, StepNo{0}}});
    else
      sees(1, "d", kA);
    EXPECT_FALSE(h_.check(4, 4).right);
    EXPECT_TRUE(h_.check(4, 4).inconclusive);
    EXPECT_TRUE(h_.check(4000, 4).right);
  }
}

TEST_F(HistoryTest, ACrashMayLoseEitherOfTwoConcurrentOperations) {
  Record &first = call(0, OpKind::kMkdir, "a"), &second = call(0, OpKind::kMkdir, "b");
  ret(first, kA, 2);
  ret(second, kB, 2);
  h_.crashed({{0, StepNo{0}}});
  sees(1, "a", Ino{});
  sees(1, "b", kB);
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, ACachedNegativeEntryOutlivesItsDirectory) {
  mkdir(0, "a", kA);
  ret(call(0, OpKind::kRmdir, "a"));
  ret(h_.call({.kind = OpKind::kLookup, .ino = kA, .name = "x", .cached = true}));
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, ALostUnlinkRevealsAConcurrentChmod) {
  ret(call(0, OpKind::kMknod, "f"), kF, 1);
  Record& chmod = call_setattr(0, {.mode = 0600});
  ret(call(0, OpKind::kUnlink, "f"), {}, 3);
  ret(chmod, {}, 3);
  h_.crashed({{0, StepNo{1}}});
  sees(1, "f", kF);
  stats(1, {.ino = kF, .mode = S_IFREG | 0600, .nlink = 1});
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, ARenameWithoutEffectGainsNoneInACrash) {
  ret(call(0, OpKind::kMknod, "f"), kF, 1);
  Record& rename = h_.call(
      {.kind = OpKind::kRename, .ino = kRootIno, .ino2 = kRootIno, .name = "f", .name2 = "g"});
  ret(call_link(0, "g"), kF, 2);
  ret(rename, {}, 2);
  h_.crashed({{0, StepNo{1}}});
  sees(1, "g", kF);
  EXPECT_TRUE(right());
  sees(1, "f", Ino{});
  EXPECT_FALSE(right());
}

TEST_F(HistoryTest, ALostUtimeRevealsEitherEarlierTime) {
  for (const std::int64_t seconds : {1000, 5000}) {  // set explicitly, or by the write
    h_ = History{};
    ret(call(0, OpKind::kMknod, "f"), kF, 1);
    Record& write = call_write(1);
    ret(call_setattr(2, {.mtime = fs::SetAttr::When{false, {1000, 0}}}));
    h_.returned(write, {.number = 100}, StepNo{});
    ret(call_setattr(0, {.mtime = fs::SetAttr::When{false, {2000, 0}}}), {}, 2);
    h_.crashed({{0, StepNo{1}}});
    stats(1, {.ino = kF, .mode = S_IFREG | 0644, .nlink = 1, .size = 100, .mtime = {seconds, 0}});
    EXPECT_TRUE(right());
  }
}

TEST_F(HistoryTest, ALostUnlinkRevealsEitherOrderOfWrites) {
  for (const bool first_wins : {false, true}) {
    h_ = History{};
    ret(call(0, OpKind::kMknod, "f"), kF, 1);
    Record &first = call_write(1), &second = call_write(2);
    for (Record* write : {&first, &second}) h_.returned(*write, {.number = 100}, StepNo{});
    ret(call(0, OpKind::kUnlink, "f"), {}, 2);
    h_.crashed({{0, StepNo{1}}});
    sees(1, "f", kF);
    last_write_ = (first_wins ? first : second).op.number;
    reads(1, kF, written(100));
    EXPECT_TRUE(right());
  }
}

TEST_F(HistoryTest, ATruncateMayOutliveALinkThatItsReplyCounted) {
  ret(call(0, OpKind::kMknod, "f"), kF, 1);
  ret(call_link(0, "g"), kF, 2);
  fs::Attr attr{.ino = kF, .mode = S_IFREG | 0644, .nlink = 2, .size = 50};
  h_.returned(call_setattr(0, {.size = 50}), {.attr = attr}, StepNo{2});
  h_.crashed({{0, StepNo{1}}});
  attr.nlink = 1;
  stats(1, attr);
  EXPECT_TRUE(right());
}

TEST_F(HistoryTest, HashIsOfEverything) {
  History x, y, z;
  for (History* h : {&x, &y}) h->returned(h->call(op(0, OpKind::kStatfs, "")), Outcome{}, StepNo{});
  z.returned(z.call(op(1, OpKind::kStatfs, "")), Outcome{}, StepNo{});
  EXPECT_EQ(x.hash(), y.hash());
  EXPECT_NE(x.hash(), z.hash());
}

}  // namespace
}  // namespace etcfs::sim
