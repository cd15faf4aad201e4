#include "ctl/qualify/qualification.h"

#include <gtest/gtest.h>

#include "tests/fixtures/qualify_site.h"

namespace etcfs::ctl::qualify {
namespace {

using enum block::ReservationAction;

#define EXPECT_HAS(text, part) EXPECT_PRED_FORMAT2(testing::IsSubstring, part, text)

void on_site(sim::SimTarget kind, const std::function<void(Site&)>& script) {
  rt::Runtime runtime({.simulated = true});
  rt::Group group(runtime, "test");
  Site site(kind);
  bool finished = false;
  group.spawn([&] {
    script(site);
    site.hosts.clear();
    finished = true;
    runtime.stop();
  });
  runtime.run();
  EXPECT_TRUE(finished);
}

void on_all_targets(const std::function<void(Site&)>& script) {
  using enum sim::SimTarget;
  for (const auto kind : {kScsi, kScsiAllPorts, kNvme}) on_site(kind, script);
}

// Calls `fault` at every `stride`-th transaction of a run, each time in a new run.
void at_each_step(const std::function<void(Site&, Host&, Host&)>& fault, std::uint64_t stride = 7) {
  std::uint64_t txns = 2;
  for (bool running = true; running; txns += stride)
    on_site(txns % 4 < 2 ? sim::SimTarget::kScsi : sim::SimTarget::kNvme, [&](Site& site) {
      SCOPED_TRACE(txns);
      Host &a = site.start("a"), &b = site.start("b");
      running = site.advance(txns);
      if (running) fault(site, txns % 2 ? a : b, txns % 2 ? b : a);
    });
  EXPECT_GT(txns, 90U);
}

TEST(Qualify, ASharedDiskWithReservationsIsSuitableAndKeepsItsContents) {
  on_all_targets([](Site& site) {
    site.fill(kFirstScratchBlock, kScratchBlocks, 'x');
    Host &a = site.start("a"), &b = site.start("b");
    b.paths.set_path("sdb", sim::SimReservations::Path::kUp);
    b.self.checks = {{"etcd-latency", Level::kWarning, "slow", "advice"}};
    site.expect_clean('x');
    for (const Host* host : {&a, &b}) {
      EXPECT_EQ(host->outcome.failure, "");
      EXPECT_TRUE(host->outcome.suitable() && host->outcome.fences);
      EXPECT_EQ(host->outcome.hosts, (Meeting::Texts{"a", "b"}));
      EXPECT_EQ(host->result("etcd-latency"), "b: slow");
      EXPECT_EQ(host->result("pr-abort"), "ok");
      EXPECT_EQ(host->result("pr-persistence") == "ok", site.target.state().persistent);
      EXPECT_EQ(host->result("leftovers"), "absent");
    }
  });
}

TEST(Qualify, TwoDisksAreUnsuitable) {
  on_site(sim::SimTarget::kScsi, [](Site& site) {
    Host &a = site.start("a"), &b = site.start("b", &site.second);
    site.expect_clean();
    EXPECT_TRUE(Site::holds(site.second, 0));
    for (const Host* host : {&a, &b}) {
      EXPECT_FALSE(host->outcome.suitable());
      EXPECT_EQ(host->result("shared-blocks"), "neither host sees the other's writes");
    }
  });
}

TEST(Qualify, DisksOfDifferentSizesAreNotWritten) {
  on_site(sim::SimTarget::kScsi, [](Site& site) {
    site.second.grow(2 * kDiskBytes);
    Host& a = site.start("a");
    site.start("b", &site.second);
    site.expect_clean();
    EXPECT_EQ(a.result("shared-blocks"), "the disk has 16777216 bytes on a and 33554432 on b");
    EXPECT_EQ(site.writes + site.second.resident_blocks(), 0U);
  });
}

TEST(Qualify, ACacheOnEitherHostIsUnsuitable) {
  for (const bool first : {true, false})
    on_site(sim::SimTarget::kScsi, [first](Site& site) {
      Host &a = site.start("a"), &b = site.start("b");
      (first ? a : b).device.caches = true;
      site.expect_clean();
      EXPECT_FALSE(a.outcome.suitable() || b.outcome.suitable());
      EXPECT_EQ(a.result("shared-blocks"), first ? "a sees 0 of 16 blocks that b has written"
                                                 : "b sees 0 of 16 blocks that a has written");
    });
}

TEST(Qualify, NamesWhatTheReservationsLack) {
  struct Case {
    std::vector<block::ReservationAction> rejected;
    const char *check, *detail;
    bool fences = false;
  };
  for (const Case& lack : std::vector<Case>{
           {{kRegister}, "pr-register", "a: the disk rejects REGISTER with 'persist through"},
           {{kReserve}, "pr-reserve", "rejects RESERVE"},
           {{kReplace}, "pr-replace", "'ignore existing key'"},
           {{kPreempt, kPreemptWithoutAbort}, "pr-fence", "rejects PREEMPT, with and without"},
           {{kPreempt}, "pr-abort", "no PREEMPT AND ABORT", true}})
    on_all_targets([&](Site& site) {
      for (const auto action : lack.rejected) site.target.reject(action);
      Host &a = site.start("a"), &b = site.start("b");
      site.expect_clean();
      for (const Host* host : {&a, &b}) {
        EXPECT_TRUE(host->outcome.suitable());
        EXPECT_EQ(host->outcome.fences, lack.fences);
        EXPECT_HAS(host->result(lack.check), lack.detail);
      }
    });
}

TEST(Qualify, ReservationsThatShutNobodyOutDoNotFence) {
  on_all_targets([](Site& site) {
    site.enforces = false;
    Host& a = site.start("a");
    site.start("b");
    site.expect_clean();
    EXPECT_FALSE(a.outcome.fences);
    EXPECT_EQ(a.result("pr-fence"), "b: the disk accepts a write after this host was preempted");
  });
}

TEST(Qualify, HostsWithOneInitiatorNameDoNotFence) {
  on_all_targets([](Site& site) {
    Host& a = site.start("a");
    site.start("b", nullptr, "a");
    site.expect_clean();
    EXPECT_FALSE(a.outcome.fences);
    EXPECT_EQ(a.result("pr-host-identity"), "b: the disk takes this host for the other one");
  });
}

TEST(Qualify, OneHostWithoutReservationsRulesThemOut) {
  on_site(sim::SimTarget::kScsi, [](Site& site) {
    Host &a = site.start("a"), &b = site.start("b");
    b.self.reservations = nullptr;
    b.self.why_no_pr = "has none";
    site.expect_clean();
    EXPECT_TRUE(a.outcome.suitable() && !a.outcome.fences);
    EXPECT_EQ(a.result("reservations"), "b: the device has none");
  });
}

TEST(Qualify, OneHostAloneOrTwiceWritesNothing) {
  on_site(sim::SimTarget::kScsi, [](Site& site) {
    Host& alone = site.start("a");
    site.expect_clean();
    EXPECT_HAS(alone.outcome.failure, "no second host has come");
    Host &first = site.start("a"), &second = site.start("a");
    site.expect_clean();
    for (const Host* host : {&first, &second})
      EXPECT_HAS(host->outcome.failure, "both commands run on one host");
    EXPECT_EQ(site.writes, 0);
  });
}

TEST(Qualify, AThirdHostIsRefused) {
  on_site(sim::SimTarget::kScsi, [](Site& site) {
    Host &a = site.start("a"), &b = site.start("b"), &c = site.start("c");
    site.expect_clean();
    EXPECT_TRUE(a.outcome.fences && b.outcome.fences);
    EXPECT_HAS(c.outcome.failure, "two other hosts");
  });
}

TEST(Qualify, AKeyThatAppearsDuringTheWaitIsLeftAlone) {
  on_all_targets([](Site& site) {
    Host& a = site.start("a");
    rt::sleep_for(60s);
    ASSERT_TRUE(site.target.execute("a", "sda", {kRegister, 0xabc}));
    site.start("b");
    site.expect_clean(0, {0xabc});
    EXPECT_HAS(a.outcome.failure, "has the reservation keys 0xabc");
    EXPECT_EQ(site.writes, 0);
  });
}

TEST(Qualify, AnInterruptAtAnyStepLeavesNothing) {
  at_each_step([](Site& site, Host& victim, Host& other) {
    victim.interrupted = true;
    site.expect_clean();
    EXPECT_EQ(victim.outcome.failure, victim.outcome.fences ? "" : "interrupted");
    EXPECT_NE(other.outcome.fences, !other.outcome.failure.empty());
  });
}

TEST(Qualify, AFailedReadOrTheLossOfEtcdLeavesNothing) {
  at_each_step(
      [](Site& site, Host& victim, Host&) {
        victim.device.below.fail_reads(1);
        site.expect_clean();
      },
      13);
  at_each_step(
      [](Site& site, Host& victim, Host&) {
        victim.kv.set_partitioned(true);
        site.wait();
        rt::sleep_for(kLeaseTtl);
        site.expect_clean();
      },
      13);
}

TEST(Qualify, TheSurvivorCleansUpAfterAKilledHost) {
  at_each_step([](Site& site, Host& victim, Host&) {
    victim.group.kill();
    site.wait();
    rt::sleep_for(kLeaseTtl + 1s);
    site.expect_clean();
  });
}

TEST(Qualify, TheNextRunCleansUpAfterBothWereKilled) {
  int with_keys = 0;
  at_each_step(
      [&](Site& site, Host& a, Host& b) {
        for (Host* host : {&a, &b}) host->group.kill();
        const bool has_keys = !site.target.state().keys.empty();
        Host &c = site.start("c"), &again = site.start("a");
        site.expect_clean();
        EXPECT_TRUE(c.outcome.fences && again.outcome.fences) << c.outcome.failure;
        if (!has_keys) return;
        with_keys++;
        EXPECT_EQ(c.result("leftovers"), "ok");
      },
      13);
  EXPECT_GT(with_keys, 1);
}

// The hosts are paused meanwhile, as after Ctrl-Z.
TEST(Qualify, AFilesystemThatIsMadeDuringTheRunIsNotHarmed) {
  at_each_step([](Site& site, Host& a, Host& b) {
    for (Host* host : {&a, &b}) host->group.freeze(rt::now() + 60s);
    rt::sleep_for(1s);
    site.fill(0, 1, 'S');
    site.fill(kFirstScratchBlock, kScratchBlocks, 'D');
    site.expect_clean('D');
  });
}

TEST(Qualify, AWriteToEitherEndOfTheDiskStopsTheRun) {
  for (const std::uint64_t block : {std::uint64_t{0}, kDiskBytes / kBlockBytes - 1})
    on_site(sim::SimTarget::kScsi, [block](Site& site) {
      Host &a = site.start("a"), &b = site.start("b");
      ASSERT_TRUE(site.advance(30));
      site.fill(block, 1, 'S');
      site.expect_clean();
      for (const Host* host : {&a, &b})
        EXPECT_HAS(host->outcome.failure, "another program or host has written");
    });
}

}  // namespace
}  // namespace etcfs::ctl::qualify
