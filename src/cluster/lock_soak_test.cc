// Several nodes over few families, with lost and late messages, cut connections and crashes.
// Checked: I3 at every revision of the store; what a node reads under a lock is what was written
// last under X; all operations end (no deadlock, no starvation).
#include <gtest/gtest.h>

#include "tests/fixtures/lock_test_bed.h"

namespace etcfs::cluster {
namespace {

using namespace test;

struct Soak {
  std::uint64_t families = 3;
  int nodes = 3, fibers = 3, ops = 30;
  unsigned faults = 0;  // per 10,000 and kind
  bool crash = false;
};

LockModes any_modes(rt::Runtime& runtime) {
  while (true) {
    const auto mode = [&] { return static_cast<LockMode>(runtime.random_below(3)); };
    const LockModes m{mode(),
                      runtime.random_below(3) == 0 ? FileModes(mode()) : FileModes::one(1, mode())};
    if (!m.none()) return m;
  }
}

void soak(std::uint64_t seed, const Soak& what) {
  SCOPED_TRACE("seed " + std::to_string(seed));
  run_sim(seed, [&](rt::Runtime& runtime) {
    sim::SimKvServer server(runtime);
    sim::SimKvOptions faults;
    faults.lose_request = faults.lose_reply = faults.late = what.faults;
    std::vector<std::unique_ptr<Node>> nodes;
    for (int n = 0; n < what.nodes; ++n)
      nodes.push_back(
          std::make_unique<Node>(server, "n" + std::to_string(n), LockService::Options{}, faults));
    std::map<std::pair<Family, bool>, int> truth;
    int running = what.nodes * what.fibers;
    rt::Condition done;
    std::vector<std::unique_ptr<rt::Group>> groups;
    for (auto& node : nodes) {
      groups.push_back(std::make_unique<rt::Group>(runtime));
      for (int f = 0; f < what.fibers; ++f)
        groups.back()->spawn([&, n = node.get()] {
          for (int i = 0; i < what.ops; ++i) {
            const Family family{5 + runtime.random_below(what.families)};
            const Result<void> ok = n->operate(family, any_modes(runtime), truth);
            if (!ok && ok.error() == Reason::kFenced) break;  // many lost beats
            EXPECT_TRUE(ok);
            if (runtime.random_below(3) == 0)
              rt::sleep_for(Nanos(runtime.random_below(30'000'000)));
          }
          --running;
          done.notify_all();
        });
    }
    EXPECT_TRUE(done.wait_until(rt::now() + 600s, [&] { return running == 0; }))
        << running << " fibers never end";
    for (auto& g : groups) g->kill();
    expect_exclusion(server);
  });
}

TEST(LockSoak, WithoutFaults) {
  for (std::uint64_t seed = 1; seed <= 20; ++seed) soak(seed, {});
}

TEST(LockSoak, OneFamilyFourNodes) {
  for (std::uint64_t seed = 100; seed <= 115; ++seed) {
    Soak what;
    what.families = 1;
    what.nodes = 4;
    soak(seed, what);
  }
}

// Lost, unanswered and late requests. A node may be fenced by it (three lost beats in a row), and
// its last steps with it; so the truth is not followed here, only I3 and that all ends.
TEST(LockSoak, LostAndLateMessages) {
  for (std::uint64_t seed = 200; seed <= 230; ++seed) {
    Soak what;
    what.faults = 100;
    soak(seed, what);
  }
}

// A node dies in the middle; the others go on. What it had not committed is lost, so counters are
// read anew by whoever loads them first.
TEST(LockSoak, CrashAndReturn) {
  for (std::uint64_t seed = 300; seed <= 315; ++seed) {
    SCOPED_TRACE("seed " + std::to_string(seed));
    run_sim(seed, [&](rt::Runtime& runtime) {
      sim::SimKvServer server(runtime);
      Node a(server, "a"), b(server, "b");
      auto victim = std::make_unique<Node>(server, "v");
      bool end = false;
      std::map<NodeName, int> served;
      const auto hammer = [&](Node* n) {
        while (!end) {
          const Family family{5 + runtime.random_below(3)};
          const LockModes modes = any_modes(runtime);
          if (!n->acquire(family, modes)) return;
          n->locks->note_served(family);
          ++served[n->name];
          rt::sleep_for(Nanos(runtime.random_below(2'000'000)));
        }
      };
      rt::Group steady(runtime);
      for (Node* n : {&a, &b}) steady.spawn([&, n] { hammer(n); });
      for (int round = 0; round < 3; ++round) {
        rt::Group ops(runtime);
        for (int i = 0; i < 3; ++i) ops.spawn([&] { hammer(victim.get()); });
        rt::sleep_for(Nanos(runtime.random_below(1'000'000'000)));
        ops.kill();
        victim.reset();
        const int before = served["a"] + served["b"];
        rt::sleep_for(Nanos(runtime.random_below(6'000'000'000)));
        victim = std::make_unique<Node>(server, "v");  // the host proves the old process gone
        rt::sleep_for(1s);
        EXPECT_GT(served["a"] + served["b"], before);
      }
      end = true;
      steady.wait();
      expect_exclusion(server);
    });
  }
}

}  // namespace
}  // namespace etcfs::cluster
