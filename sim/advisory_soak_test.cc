// Advisory locks between whole nodes, at random.
#include "sim/advisory_bed.h"

namespace etcfs::sim::advisory {
namespace {

// Everything at once, with the family going back and forth, pauses in which lists come home, lost
// replies and late requests. The truth is kept beside it.
struct Truth {
  struct Held {
    std::string who;
    fs::LockRequest what;
  };
  std::vector<Held> held;
  void check(const std::string& who, const fs::LockRequest& what) {
    for (const Held& h : held)
      if (h.who != who && h.what.start <= what.end && what.start <= h.what.end) {
        EXPECT_FALSE(h.what.type == Type::kWrite || what.type == Type::kWrite)
            << who << " got what " << h.who << " has";
      }
  }
};

void soak(std::uint64_t seed) {
  SCOPED_TRACE(seed);
  run(seed, [&](Bed& bed) {
    SimKvOptions faults;
    if (seed % 2) faults = {.late_max = 3s, .lose_request = 200, .lose_reply = 300, .late = 200};
    std::vector<Machine*> machines;
    for (const char* name : {"a", "b", "c"}) machines.push_back(&bed.boot(name, faults));
    auto truth = std::make_shared<Truth>();
    unsigned running = 0;
    rt::Condition ended;
    const Time begin = rt::now();
    for (Machine* m : machines)
      for (std::uint64_t owner = 1; owner <= 2; owner++) {
        running++;
        m->spawn([&, m, owner] {
          auto& rt = bed.runtime;
          const std::string who = std::to_string(m->file.v) + "/" + std::to_string(owner) + "@" +
                                  std::to_string(reinterpret_cast<std::uintptr_t>(m) & 0xfffff);
          for (int i = 0; i < 40; i++) {
            const std::uint64_t start = rt.random_below(10);
            auto what = lock(owner, rt.random_below(2) ? Type::kWrite : Type::kRead, start,
                             start + rt.random_below(6));
            const bool wait = rt.random_below(2);
            const Time until = rt::now() + Nanos(rt.random_below(500'000'000));
            const auto r = m->set(what, wait, [until] { return rt::now() >= until; });
            if (r) {
              truth->check(who, what);
              truth->held.push_back({who, what});
              rt::sleep_for(Nanos(rt.random_below(20'000'000)));
              if (rt.random_below(4) == 0) (void)m->fs().getattr(m->file);
              if (rt.random_below(4) == 0) {
                fs::SetAttr set;
                set.mode = 0600;
                (void)m->fs().setattr({}, m->file, set);
              }
              std::erase_if(truth->held, [&](const auto& h) { return h.who == who; });
              EXPECT_TRUE(m->set(unlock(owner)));
            } else {
              EXPECT_TRUE(r.error() == Reason::kWouldBlock || r.error() == Reason::kInterrupted);
            }
            // At times one node is alone with the file, long enough for the list to come home.
            if (i % 10 == 9 && m != machines[seed % 3])
              rt::sleep_until(begin + std::chrono::seconds(2 * i));
            if (rt.random_below(30) == 0) rt::sleep_for(Nanos(rt.random_below(2'000'000'000)));
          }
          if (--running == 0) ended.notify_all();
        });
      }
    EXPECT_TRUE(ended.wait_until(rt::now() + std::chrono::minutes(10), [&] { return !running; }));
    rt::sleep_for(std::chrono::seconds(5));
    const auto left = bed.key(machines[0]->file);
    EXPECT_TRUE(!left || left->empty());
    for (Machine* m : machines) m->kv().set_options({});
    for (Machine* m : machines) {
      EXPECT_TRUE(m->set(lock(1)));
      EXPECT_TRUE(m->set(unlock(1)));
    }
  });
}
TEST(Advisory, Soak) {
  for (std::uint64_t seed = 1; seed <= 130; seed++) soak(seed);
}

}  // namespace
}  // namespace etcfs::sim::advisory
