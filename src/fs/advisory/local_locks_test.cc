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

TEST(LocalLocks, AProcessKeepsItsLocksWhileItsOtherThreadIsUnidentified) {
  const rt::Runtime clock({.simulated = true});
  LocalLocks locks(nullptr);
  locks.add(kLockedFile, byte_lock(10, 1), {1, std::make_shared<Process>(process_with(10))});
  locks.add(kLockedFile, byte_lock(10, 3), {2, std::make_shared<Process>()});
  EXPECT_TRUE(locks.released({}).value().empty());
  EXPECT_EQ(id_of(locks.origins().at({kLockedFile, 7}).taker).pid, 10);
}

TEST(LocalLocks, AReusedOwnerIdGetsItsOwnOriginBeforeTheFirstIsIdentified) {
  const rt::Runtime clock({.simulated = true});
  LocalLocks locks(nullptr);
  const auto first = std::make_shared<Process>();
  locks.add(kLockedFile, byte_lock(10, 1), {1, first});
  locks.add(kLockedFile, byte_lock(11, 1), {2, std::make_shared<Process>(process_with(11))});
  *first = process_with(10);
  locks.remove(kLockedFile, byte_lock(11, 1));
  const std::vector<ReleasedLocks> all = locks.released({}).value();
  std::set<std::int32_t> takers;
  for (const ReleasedLocks& released : all) takers.insert(id_of(released.origin.taker).pid);
  EXPECT_EQ(takers, (std::set{10, 11}));
}

}  // namespace
}  // namespace etcfs::fs
