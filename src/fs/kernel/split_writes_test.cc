#include "fs/kernel/split_writes.h"

#include <gtest/gtest.h>

namespace etcfs::fs {
namespace {

constexpr Ino kSplitFile{77};
constexpr Handle kSplitHandle = 5;

// The kernel has the size 100. Another node has made it 150.
SplitWrites after_two_appends_and_a_refusal() {
  SplitWrites writes;
  writes.note_stored(kSplitFile, {kSplitHandle, 100, 10}, 150, 150, 160);
  writes.note_stored(kSplitFile, {kSplitHandle, 110, 10}, 160, 160, 170);
  writes.note_refused(kSplitFile, {kSplitHandle, 120, 10}, 170, Reason::kQuota);
  return writes;
}

TEST(SplitWrites, UndoesOnlyThePartsBeyondTheKernelsSize) {
  const SplitWrites writes = after_two_appends_and_a_refusal();
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle, 100, 170), 150U);
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle, 110, 170), 160U);
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle, 120, 170), std::nullopt);
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle, 0, 170), 150U);
}

TEST(SplitWrites, UndoesNothingAfterAnyOtherChange) {
  SplitWrites writes = after_two_appends_and_a_refusal();
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle + 1, 100, 170), std::nullopt);
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle, 100, 171), std::nullopt);
  writes.forget(kSplitFile);
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle, 100, 170), std::nullopt);
}

TEST(SplitWrites, UndoesNothingWithoutARefusalOrIfTheKernelsSizeWasTooLarge) {
  SplitWrites writes;
  writes.note_stored(kSplitFile, {kSplitHandle, 0, 10}, 0, 0, 10);
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle, 0, 10), std::nullopt);
  writes.note_stored(kSplitFile, {kSplitHandle, 1000, 10}, 10, 10, 20);
  writes.note_refused(kSplitFile, {kSplitHandle, 1010, 10}, 20, Reason::kNoSpace);
  EXPECT_EQ(writes.size_without_call(kSplitFile, kSplitHandle, 10, 20), std::nullopt);
}

TEST(SplitWrites, RefusesTheNextPartButNotANewCall) {
  const SplitWrites writes = after_two_appends_and_a_refusal();
  EXPECT_EQ(writes.refusal_before(kSplitFile, {kSplitHandle, 130, 1}, 170), Reason::kQuota);
  EXPECT_EQ(writes.refusal_before(kSplitFile, {kSplitHandle, 120, 1}, 170), std::nullopt);
  EXPECT_EQ(writes.refusal_before(kSplitFile, {kSplitHandle, 170, 1}, 170), std::nullopt);
}

}  // namespace
}  // namespace etcfs::fs
