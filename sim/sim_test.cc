// Whole clusters in simulation, by seed. Any change to the code changes what a seed does, so a
// regression test belongs in sim/scenarios, with a mutation in sim/mutations.py.
#include <gtest/gtest.h>

#include <map>
#include <set>
#include <string>

#include "sim/simulate.h"

namespace etcfs::sim {
namespace {

SimOptions options(std::uint64_t seed) {
  SimOptions o;
  o.seed = seed;
  o.steps = 200;
  return o;
}

class Seeds : public ::testing::TestWithParam<std::uint64_t> {};

TEST_P(Seeds, RunsRight) {
  std::printf("replay with: ./dev sim %s\n", replay_arguments(options(GetParam())).c_str());
  std::fflush(stdout);
  const SimReport r = simulate(options(GetParam()));
  EXPECT_TRUE(r.right) << r.text;
  EXPECT_GE(r.operations, 200u);
}
INSTANTIATE_TEST_SUITE_P(Sim, Seeds, ::testing::Range<std::uint64_t>(1, 31));

TEST(Sim, SameSeedSameRun) {
  for (std::uint64_t seed : {1, 2, 3, 4, 5}) {
    const SimReport a = simulate(options(seed)), b = simulate(options(seed));
    EXPECT_EQ(a.trace_hash, b.trace_hash) << "seed " << seed;
    EXPECT_EQ(a.operations, b.operations) << "seed " << seed;
    EXPECT_EQ(a.virtual_seconds, b.virtual_seconds) << "seed " << seed;
  }
}

TEST(Sim, DifferentSeedsAreDifferentRuns) {
  std::set<std::uint64_t> hashes;
  for (std::uint64_t seed = 1; seed <= 8; seed++) hashes.insert(simulate(options(seed)).trace_hash);
  EXPECT_EQ(hashes.size(), 8u);
}

// The world is not asleep: every kind of fault does occur.
TEST(Sim, RunsExerciseWhatTheyShould) {
  std::map<std::string, std::size_t> faults;
  std::size_t images = 0;
  for (std::uint64_t seed = 1; seed <= 40; seed++) {
    const SimReport r = simulate(options(seed));
    for (const auto& [fault, times] : r.faults) faults[fault] += times;
    EXPECT_TRUE(r.right) << r.text << "\nreplay with: ./dev sim "
                         << replay_arguments(options(seed));
    images += r.images_checked;
  }
  for (const char* fault :
       {"crash", "restart", "successor", "cut off", "replies cut off", "requests cut off",
        "stopped", "fenced", "device errors", "short partition", "new leader", "no quorum",
        "NOSPACE alarm", "leases revoked", "compaction", "growth", "lost request", "lost reply",
        "late request"})
    EXPECT_GE(faults[fault], 1u) << fault;
  EXPECT_GE(images, 80u);
}

}  // namespace
}  // namespace etcfs::sim
