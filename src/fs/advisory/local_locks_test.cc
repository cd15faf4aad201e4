#include "fs/advisory/local_locks.h"

#include <gtest/gtest.h>

#include "rt/rt.h"

namespace etcfs::fs {
namespace {

constexpr Ino kLockedFile{Family{2}, 1};

// All have one owner id.
AdvisoryLock byte_lock(std::int32_t pid, std::uint64_t byte) {
  return {"a", Epoch{1}, false, 7, byte, byte, true, pid};
}

Process process_with(std::int32_t pid) { return {.lineage = {{.id = {pid}}}}; }

LockOrigin origin_of(std::int32_t pid, Handle handle) {
  return {.handle = handle, .taker = std::make_shared<Process>(process_with(pid)), .pid = pid};
}

std::set<std::int32_t> released_takers(const LocalLocks& locks) {
  const std::vector<ReleasedLocks> all = locks.released({}).value();
  std::set<std::int32_t> takers;
  for (const ReleasedLocks& released : all) takers.insert(id_of(released.origin.taker).pid);
  return takers;
}

TEST(LocalLocks, AProcessKeepsItsLocksWhileItsOtherThreadIsUnidentified) {
  const rt::Runtime clock({.simulated = true});
  LocalLocks locks(nullptr);
  locks.add(kLockedFile, byte_lock(10, 1), origin_of(10, 1));
  locks.add(kLockedFile, byte_lock(10, 3),
            {.handle = 2, .taker = std::make_shared<Process>(), .pid = 10});
  EXPECT_TRUE(released_takers(locks).empty());
  EXPECT_EQ(id_of(locks.origins().at({kLockedFile, 7}).taker).pid, 10);
}

TEST(LocalLocks, ALockFromBeforeAReloadStaysHeldIfAnotherProcessUsesItsDescriptor) {
  const rt::Runtime clock({.simulated = true});
  LocalLocks locks(nullptr);
  locks.add(kLockedFile, byte_lock(10, 1));
  locks.add(kLockedFile, byte_lock(11, 3), origin_of(11, 1));
  EXPECT_TRUE(released_takers(locks).empty());
}

TEST(LocalLocks, AReusedOwnerIdGetsItsOwnOriginBeforeTheFirstIsIdentified) {
  const rt::Runtime clock({.simulated = true});
  LocalLocks locks(nullptr);
  const auto first = std::make_shared<Process>();
  locks.add(kLockedFile, byte_lock(10, 1), {.handle = 1, .taker = first, .pid = 10});
  locks.add(kLockedFile, byte_lock(11, 1), origin_of(11, 2));
  *first = process_with(10);
  locks.remove(kLockedFile, byte_lock(11, 1));
  EXPECT_EQ(released_takers(locks), (std::set{10, 11}));
}

// The client of a lock master records a downgrade before it has the grant and its origin.
TEST(LocalLocks, AReusedOwnerIdGetsItsOwnOriginAfterADowngrade) {
  const rt::Runtime clock({.simulated = true});
  LocalLocks locks(nullptr);
  locks.add(kLockedFile, byte_lock(10, 1), origin_of(10, 1));
  AdvisoryLock shared = byte_lock(11, 1);
  shared.exclusive = false;
  locks.add(kLockedFile, shared);
  locks.add(kLockedFile, shared, origin_of(11, 2));
  locks.remove(kLockedFile, shared);
  EXPECT_EQ(released_takers(locks), (std::set{10, 11}));
}

}  // namespace
}  // namespace etcfs::fs
