// Forwarded operations: what they cost, and that they keep the guarantees of local ones.
#include <sys/stat.h>

#include "base/metrics.h"
#include "daemon/node.h"
#include "meta/schema/forwarding.h"
#include "rt/cancel.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"
#include "sim/scenarios/forwarding.h"

namespace etcfs::sim {
namespace {

using ForwardKind = meta::ForwardRequest::Kind;

std::uint64_t forwarded() { return metrics::value(metrics::Counter::kForwardedDone); }

// --- Rates

struct PatternCost {
  double per_second = 0;
  double handoffs = 0, commits = 0, round_trips = 0;  // per step
};
using PatternStep = std::function<void(Mount&, const std::string& process, int step)>;

// One process per node. The costs are those after a warm-up of a third of the steps.
PatternCost run_pattern(int nodes, Nanos pause, const PatternStep& step, int steps = 60) {
  PatternCost cost;
  scenario({}, [&](Cluster& cluster) {
    std::vector<Mount*> mounts;
    for (int i = 0; i < nodes; ++i) mounts.push_back(&cluster.mount("n" + std::to_string(i)));
    ASSERT_EQ(mounts[0]->mkdir("d"), 0);
    for (int i = 0; i < 20; ++i) mounts[0]->put("d/s" + std::to_string(i), std::string(1000, 'x'));
    for (Mount* mount : mounts) mount->chdir("d");
    rt::sleep_for(2s);
    const auto totals = [&] {
      PatternCost sum{.per_second = std::chrono::duration<double>(rt::now() - Time{}).count(),
                      .round_trips = double(cluster.network().requests())};
      for (Mount* mount : mounts) {
        sum.handoffs += double(mount->node().locks().counters().releases);
        sum.commits += double(mount->node().stream().counters().transactions);
      }
      return sum;
    };
    int done = 0, running = nodes;
    PatternCost first, last;
    for (Mount* mount : mounts)
      mount->spawn([&, mount] {
        for (int n = 0; done < nodes * steps * 3 / 2; ++n, rt::sleep_for(pause)) {
          step(*mount, mount->host().name(), n);
          if (++done == nodes * steps / 2) first = totals();
          if (done == nodes * steps * 3 / 2) last = totals();
        }
        --running;
      });
    while (running > 0) rt::sleep_for(10ms);
    const double count = nodes * steps;
    cost = {count / (last.per_second - first.per_second), (last.handoffs - first.handoffs) / count,
            (last.commits - first.commits) / count, (last.round_trips - first.round_trips) / count};
  });
  std::printf("%d nodes: %.0f per second; %.2f handoffs, %.2f commits, %.1f round trips each\n",
              nodes, cost.per_second, cost.handoffs, cost.commits, cost.round_trips);
  return cost;
}

void expect_scaling(const PatternStep& step, double commits, double round_trips) {
  const PatternCost two = run_pattern(2, 5ms, step), six = run_pattern(6, 5ms, step);
  EXPECT_GE(six.per_second, 1.8 * two.per_second);
  for (const PatternCost& cost : {two, six}) {
    EXPECT_LE(cost.handoffs, 0.02);
    EXPECT_LE(cost.commits, commits);
    EXPECT_LE(cost.round_trips, round_trips);
  }
}

void churn(Mount& mount, const std::string& process, int step) {
  const std::string name = process + "." + std::to_string(step);
  EXPECT_EQ(mount.create(name, O_WRONLY), 0);
  const File file = mount.open(name, O_WRONLY);
  EXPECT_EQ(mount.write(file, 0, std::string(1000, 'x')), 0);
  mount.close(file);
  EXPECT_EQ(mount.stat(name).size, 1000U);
  EXPECT_EQ(mount.unlink(name), 0);
}

TEST(Forwarding, AppendsToOneLogScale) {
  std::map<Mount*, File> logs;
  expect_scaling(
      [&](Mount& mount, const std::string&, int step) {
        if (step == 0) logs[&mount] = mount.open("s0", O_WRONLY | O_APPEND);
        EXPECT_EQ(mount.write(logs.at(&mount), 0, std::string(100, 'x'), {.append = true}), 0);
      },
      1.1, 1.1);
}

TEST(Forwarding, ChurnInOneDirectoryScales) { expect_scaling(churn, 3.5, 8); }

TEST(Forwarding, BurstsAndOpensForReadingKeepTheLock) {
  EXPECT_LE(run_pattern(2, 20us, churn, 300).round_trips, 0.1);
  const auto read = [](Mount& mount, const std::string&, int) { (void)mount.get("s1"); };
  EXPECT_EQ(run_pattern(3, 5ms, read).round_trips, 0);
  const auto update = [](Mount& mount, const std::string&, int) {
    const File file = mount.open("s" + std::to_string(random_below(20)), O_RDWR);
    EXPECT_EQ(mount.write(file, 0, mount.read(file, 0, 1000)), 0);
    mount.close(file);
  };
  EXPECT_EQ(run_pattern(3, 5ms, update).round_trips, 0);
}

// --- Guarantees

// Two nodes, of which one serves the directory d with the file d/log.
struct Served {
  explicit Served(Cluster& nodes)
      : cluster(nodes), server(&nodes.mount("a")), sender(&nodes.mount("b")) {
    EXPECT_EQ(server->mkdir("d", 01777), 0);
    server->put("d/log", "start\n");
    server->put("d/old", "old");
    directory = server->stat("d").ino;
    server->chdir("d");
    sender->chdir("d");
    for (int turns = 0; !is_forwarded(); ++turns, std::swap(server, sender)) {
      if (turns == 20) cluster.fail("no node serves the directory");
      EXPECT_EQ(sender->create("probe", O_WRONLY), 0);
      rt::sleep_for(30ms);
    }
    log = sender->open("log", O_WRONLY | O_APPEND);
  }
  bool is_forwarded() const {
    const std::uint64_t before = forwarded();
    (void)sender->stat("old");
    return forwarded() > before;
  }
  int append(const std::string& line) {
    return request(*sender, "append", [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_CHECK(sender->fs().write(caller, log.ino, log.handle, 0, std::as_bytes(std::span(line)),
                                     {.append = true}));
      return {};
    });
  }
  bool has_inode(Ino ino) const {
    return !cluster.etcd().range({cluster.keys().inode(ino)}, {})->kvs.empty();
  }

  Cluster& cluster;
  Mount *server, *sender;
  Ino directory;
  File log;
};

void with_service(const std::function<void(Served&)>& script, std::uint64_t seed = 1) {
  scenario(forwarding_options(seed), [&](Cluster& cluster) {
    Served served(cluster);
    script(served);
  });
}

// Makes one change while `fault` runs after a delay, and expects it to have taken effect once.
void expect_once(Served& s, ForwardKind kind, Nanos delay, const std::function<void()>& fault) {
  rt::Group faults(rt::Runtime::current(), "fault");
  faults.spawn([&] {
    rt::sleep_for(delay);
    fault();
  });
  const int error =
      kind == ForwardKind::kWrite
          ? s.append("line\n")
          : request(*s.sender, "change", [&](const fs::Caller& caller) -> Result<void> {
              fs::Filesystem& fs = s.sender->fs();
              if (kind == ForwardKind::kUnlink) return fs.unlink(caller, s.directory, "old");
              if (kind == ForwardKind::kRename)
                return fs.rename(caller, s.directory, "old", s.directory, "new",
                                 fs::RenameMode::kReplace);
              ETCFS_CHECK(fs.create(caller, s.directory, "new", 0644, O_WRONLY | O_EXCL));
              return {};
            });
  faults.wait();
  EXPECT_EQ(error, 0);
  // The next tenure must not execute a late request.
  for (const Time end = rt::now() + 1s; rt::now() < end; rt::sleep_for(100ms))
    for (Mount* mount : {s.sender, s.server}) EXPECT_EQ(mount->create("probe", O_WRONLY), 0);
  EXPECT_EQ(s.server->get("log"), kind == ForwardKind::kWrite ? "start\nline\n" : "start\n");
  NameList names{"log", "probe"};
  if (kind == ForwardKind::kCreate || kind == ForwardKind::kRename) names.push_back("new");
  if (kind == ForwardKind::kCreate || kind == ForwardKind::kWrite) names.push_back("old");
  std::ranges::sort(names);
  EXPECT_EQ(s.server->list(""), names);
}

// The delays cover a change from before its request to after its reply.
void sweep_changes(const std::function<void(Served&, ForwardKind, Nanos)>& script) {
  std::uint64_t seed = 0;
  for (const ForwardKind kind :
       {ForwardKind::kWrite, ForwardKind::kCreate, ForwardKind::kUnlink, ForwardKind::kRename}) {
    const Nanos stride = kind == ForwardKind::kWrite ? 150us : 600us;
    for (Nanos delay = 10us; delay < 2ms; delay += stride) {
      SCOPED_TRACE("kind " + std::to_string(int(kind)) + ", delay " + std::to_string(delay / 1us));
      with_service([&](Served& s) { script(s, kind, delay); }, ++seed);
    }
  }
}

TEST(Forwarding, AChangeTakesEffectOnceIfTheConnectionEnds) {
  sweep_changes([](Served& s, ForwardKind kind, Nanos delay) {
    expect_once(s, kind, delay, [&] { s.cluster.network().reset("a", "b"); });
  });
}

TEST(Forwarding, AChangeTakesEffectOnceIfEitherProcessRestarts) {
  for (const bool server : {true, false})
    sweep_changes([server](Served& s, ForwardKind kind, Nanos delay) {
      expect_once(s, kind, delay, [&] { (server ? s.server : s.sender)->restart(); });
    });
}

TEST(Forwarding, AChangeTakesEffectOnceIfTheServerIsFenced) {
  sweep_changes([](Served& s, ForwardKind kind, Nanos delay) {
    expect_once(s, kind, delay, [&] {
      // The sender stands still, so that the server has rejoined before the sender gets the lock.
      s.server->host().set_partition(Partition::kBoth);
      Mount& third = s.cluster.mount("c");
      while (!s.server->host().fenced()) rt::sleep_for(1ms);
      s.sender->freeze(1500ms);
      s.server->host().set_partition(Partition::kNone);
      s.server->await_rejoin(1);
      EXPECT_EQ(third.unmount(), 0);
    });
  });
}

TEST(Forwarding, ALateRequestIsNotExecutedInAnotherTenure) {
  with_service([](Served& s) {
    std::string late;
    s.cluster.network().on_frame = [&](const auto&, const auto&, const peer::Frame& frame) {
      if (late.empty() && frame.type == peer::FrameType::kRequest) late = frame.payload;
      return SimFrameFault::kNone;
    };
    ASSERT_EQ(s.append("line\n"), 0);
    s.cluster.network().on_frame = {};
    ASSERT_EQ(meta::decode_forward_request(late)->kind, ForwardKind::kWrite);
    (void)s.sender->list("");
    ASSERT_TRUE(s.is_forwarded());
    s.sender->call("late request", [&] {
      const peer::PeerId server{s.server->host().name(), s.server->node().epoch()};
      const peer::Reply reply =
          s.sender->node().channel().call(server, peer::Service::kForwarding, late, rt::now() + 1s);
      EXPECT_EQ(meta::decode_forward_reply(reply.payload)->verdict,
                meta::ForwardReply::Verdict::kOtherTenure);
      return Result<void>();
    });
    EXPECT_EQ(s.server->get("log"), "start\nline\n");
  });
}

TEST(Forwarding, WhatASenderHasSeenOrChangedSurvivesTheServer) {
  for (const int shown : {0, 1, 2, 3})
    with_service([shown](Served& s) {
      ASSERT_EQ(s.server->syncfs(), 0);
      s.server->kv().set_options({.latency_min = 20ms, .latency_max = 20ms});
      const File old = s.sender->open("old", O_RDONLY | O_DIRECT);
      ASSERT_TRUE(s.is_forwarded());
      if (shown == 0) {
        ASSERT_EQ(s.append("line\n"), 0);
      }
      if (shown == 1) {
        ASSERT_EQ(s.server->unlink("probe"), 0);
      }
      if (shown == 1) {
        ASSERT_EQ(s.sender->lookup("probe"), ENOENT);
      }
      if (shown >= 2) {
        ASSERT_EQ(s.server->write(s.server->open("old", O_WRONLY), 3, "er"), 0);
      }
      if (shown == 2) {
        ASSERT_EQ(s.sender->fstat(old).size, 5U);
      }
      if (shown == 3) {
        ASSERT_EQ(s.sender->read(old, 0, 10), "older");
      }
      s.server->crash();
      EXPECT_EQ(s.sender->get("log"), shown == 0 ? "start\nline\n" : "start\n");
      EXPECT_EQ(s.sender->lookup("probe"), shown == 1 ? ENOENT : 0);
      EXPECT_EQ(s.sender->get("old"), shown >= 2 ? "older" : "old");
    });
}

TEST(Forwarding, ASendersEarlierChangesCommitFirst) {
  with_service([](Served& s) {
    const auto mkdir = [&](const std::string& name) {
      return s.sender->call("mkdir", [&]() -> Result<void> {
        ETCFS_CHECK(s.sender->fs().mkdir({}, kRootIno, name, 0755));
        return {};
      });
    };
    ASSERT_EQ(mkdir("first"), 0);
    ASSERT_EQ(s.sender->syncfs(), 0);
    ASSERT_EQ(mkdir("second"), 0);
    const StepNo earlier = s.sender->node().stream().last_appended();
    const std::uint64_t before = forwarded();
    ASSERT_EQ(s.append("line\n"), 0);
    EXPECT_EQ(forwarded(), before + 1);
    EXPECT_GE(s.sender->node().stream().last_committed(), earlier);
  });
}

TEST(Forwarding, NeitherKernelCachesWhatTheOtherChanges) {
  with_service([](Served& s) {
    for (Mount* mount : {s.server, s.sender})
      mount->call("lookup", [&]() -> Result<void> {
        ETCFS_TRY(const fs::Entry entry, mount->fs().lookup({}, s.directory, "log"));
        ETCFS_TRY(const fs::AttrReply attributes, mount->fs().getattr(entry.ino));
        EXPECT_EQ(entry.entry_timeout + entry.attr_timeout + attributes.attr_timeout, Nanos{0});
        return {};
      });
    const File cached = s.server->open("log", O_RDONLY);
    s.server->kernel().took_pages(cached.ino, 0, s.server->read(cached, 0, 100), true);
    const std::uint64_t before = forwarded();
    ASSERT_EQ(s.append("line\n"), 0);
    EXPECT_EQ(forwarded(), before + 1);
    EXPECT_FALSE(s.server->kernel().has_pages(cached.ino));
  });
}

TEST(Forwarding, AnOpenFileOutlivesItsNameAndThenGoes) {
  enum class Server { kAnswers, kIsCutOff, kDies };
  for (const Server server : {Server::kAnswers, Server::kIsCutOff, Server::kDies})
    with_service([server](Served& s) {
      ASSERT_EQ(s.server->create("fresh"), 0);
      const std::size_t handoffs = s.server->node().locks().counters().releases;
      const File file = s.sender->open("fresh", O_WRONLY);
      ASSERT_EQ(s.sender->write(file, 0, "data"), 0);
      ASSERT_EQ(s.server->node().locks().counters().releases, handoffs);
      if (server == Server::kIsCutOff) s.cluster.network().partition("a", "b", true);
      if (server == Server::kDies) s.server->crash();
      Mount& remover = server == Server::kDies ? s.cluster.mount("c") : *s.server;
      ASSERT_EQ(remover.unlink(server == Server::kDies ? "d/fresh" : "fresh"), 0);
      for (int i = 0; i < 10; ++i, rt::sleep_for(200ms))
        if (server == Server::kAnswers) {
          EXPECT_EQ(s.sender->create("probe", O_WRONLY), 0);
        }
      EXPECT_EQ(s.sender->fstat(file).size, 4U);
      s.sender->close(file);
      rt::sleep_for(3s);
      EXPECT_FALSE(s.has_inode(file.ino));
    });
}

TEST(Forwarding, TheSendersRightsApply) {
  with_service([](Served& s) {
    s.sender->set_user(1000, 2000);
    const std::size_t handoffs = s.server->node().locks().counters().releases;
    ASSERT_EQ(s.sender->create("mine", O_WRONLY), 0);
    EXPECT_EQ(s.server->stat("mine").uid, 1000U);
    EXPECT_EQ(s.server->stat("mine").gid, 2000U);
    EXPECT_EQ(s.sender->unlink("mine"), 0);
    EXPECT_EQ(s.server->node().locks().counters().releases, handoffs);
    EXPECT_EQ(s.sender->unlink("old"), EPERM);  // the directory is sticky
    EXPECT_EQ(s.sender->rename("old", "new"), EPERM);
  });
}

TEST(Forwarding, ACloseWaitsForTheWriteOfAKilledProcess) {
  with_service([](Served& s) {
    s.server->freeze(1s);
    std::optional<rt::CancelScope> killed;
    s.sender->spawn([&] {
      killed.emplace();
      const std::string line = "line\n";
      (void)s.sender->fs().write({}, s.log.ino, s.log.handle, 0, std::as_bytes(std::span(line)),
                                 {.append = true});
      killed.reset();
    });
    rt::sleep_for(100ms);
    killed->cancel();
    const Time begin = rt::now();
    s.sender->close(s.log);
    EXPECT_GE(rt::now() - begin, 900ms);
  });
}

TEST(Forwarding, ADeadServerDelaysNobodyBeyondItsLease) {
  with_service([](Served& s) {
    s.server->crash();
    const Time begin = rt::now();
    EXPECT_EQ(s.append("line\n"), 0);
    EXPECT_LE(rt::now() - begin, s.sender->node().membership().ttl() + 500ms);
  });
}

}  // namespace
}  // namespace etcfs::sim
