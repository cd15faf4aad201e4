// One node of a served directory has a fault. The others get no error, and wait only for the files
// that the sick node uses itself.
#include <algorithm>
#include <deque>

#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

using DevicePath = SimDevice::Path;
constexpr Nanos kOutage = 5s, kLongestDetour = 3500ms;

// A process that appends its node's letter to a file.
struct Appender {
  void run(int access, Nanos pause) {
    const File file = node->open(name, access | O_APPEND);
    for (; !stops; rt::sleep_for(pause)) {
      const Time began = rt::now();
      const std::string line(line_bytes, node->host().name()[0]);
      const int error = node->write(file, 0, line, {.append = true});
      if (fenced) return;
      ASSERT_EQ(error, 0) << name;
      written += line.size();
      const Nanos took = rt::now() - began;
      longest = std::max(longest, took);
      waited += took;
    }
    node->close(file);
  }

  Mount* node;
  std::string name;
  std::size_t line_bytes = 5, written = 0;
  Nanos longest{}, waited{};
  bool stops = false;
  bool fenced = false;  // its node is about to lose its unsynced writes
};

// Each of three nodes appends to the file "log", and to a file with its own name.
class Logs {
 public:
  Logs(Cluster& cluster, int own_access) : cluster_(cluster) {
    for (const char* name : {"x", "y", "z"}) nodes_.push_back(&cluster.mount(name));
    EXPECT_EQ(nodes_[0]->mkdir("d"), 0);
    for (Mount* node : nodes_) node->chdir("d");
    for (const char* name : {"log", "x", "y", "z"}) nodes_[0]->put(name, "");
    cluster.network().on_frame = [this](const auto& from, const auto&, const peer::Frame& frame) {
      if (frame.type == peer::FrameType::kReply) replies_[from]++;
      return SimFrameFault::kNone;
    };
    for (Mount* node : nodes_) {
      start({node, "log"}, O_WRONLY, 12ms);
      start({node, node->host().name()}, own_access, 50ms);
      rt::sleep_for(4ms);
    }
    const auto replies = [this](Mount* node) { return replies_[node->host().name()]; };
    for (int rounds = 0; replies(&server()) < 30; ++rounds) {
      if (rounds == 20) cluster.fail("no node serves the directory");
      replies_.clear();
      rt::sleep_for(500ms + 1ms * random_below(50));
      std::ranges::stable_sort(nodes_, std::greater(), replies);
    }
    cluster.network().on_frame = {};
    for (Appender& appender : appenders) appender.longest = appender.waited = {};
  }
  Logs(const Logs&) = delete;

  Mount& server() { return *nodes_[0]; }
  Mount& sender() { return *nodes_[1]; }
  // Ends the processes, and checks that each write has taken effect once.
  void finish() {
    for (Appender& appender : appenders) appender.stops = true;
    processes_.wait();
    cluster_.network().on_frame = {};
    for (const Appender& a : appenders) {
      if (a.fenced) continue;
      EXPECT_EQ(std::ranges::count(sender().get(a.name), a.node->host().name()[0]),
                static_cast<std::ptrdiff_t>(a.written));
    }
  }
  void expect_own_files_go_on(const Mount& sick, Nanos bound = kLongestDetour) const {
    for (const Appender& a : appenders) {
      if (a.node == &sick || a.name == "log") continue;
      EXPECT_LT(a.longest / 1ms, bound / 1ms) << a.name;
    }
  }

  std::deque<Appender> appenders;

 private:
  void start(Appender appender, int access, Nanos pause) {
    processes_.spawn([&a = appenders.emplace_back(std::move(appender)), access, pause] {
      a.run(access, pause);
    });
  }

  Cluster& cluster_;
  std::vector<Mount*> nodes_;
  std::map<std::string, int> replies_;
  rt::Group processes_{rt::Runtime::current(), "appenders"};
};

// The seeds alternate between forwarded and borrowed own files, and between the overwrite modes.
void with_logs(std::uint64_t seeds, const std::function<void(Cluster&, Logs&)>& script) {
  for (std::uint64_t seed = 1; seed <= seeds; ++seed)
    scenario({.seed = seed, .in_place = seed % 4 % 3 == 0, .rejoin = true, .operation_limit = 60s},
             [&](Cluster& cluster) {
               Logs logs(cluster, seed % 2 == 1 ? O_WRONLY : O_RDWR);
               script(cluster, logs);
             });
}

void lose_path(Mount& node, DevicePath path) {
  node.device().set_path(path);
  rt::sleep_for(kOutage);
  node.device().set_path(DevicePath::kWorking);
}

TEST(SickPeer, AServersDeviceDelaysOnlyTheFilesThatItWrites) {
  for (const DevicePath path : {DevicePath::kQueueing, DevicePath::kFailing})
    with_logs(4, [path](Cluster&, Logs& logs) {
      lose_path(logs.server(), path);
      logs.finish();
      logs.expect_own_files_go_on(logs.server());
    });
}

TEST(SickPeer, ASendersDeviceDelaysOnlyTheFilesThatItWrites) {
  with_logs(2, [](Cluster&, Logs& logs) {
    lose_path(logs.sender(), DevicePath::kQueueing);
    logs.finish();
    logs.expect_own_files_go_on(logs.sender());
  });
}

TEST(SickPeer, AServerWithASlowDeviceStillPassesASharedFileOn) {
  with_logs(1, [](Cluster&, Logs& logs) {
    logs.server().device().set_options({.latency_min = 3s, .latency_max = 3s});
    rt::sleep_for(25s);
    logs.server().device().set_options({});
    logs.finish();
    logs.expect_own_files_go_on(logs.server(), 5s);
    for (const Appender& a : logs.appenders) EXPECT_LT(a.longest / 1ms, 20'000);
  });
}

TEST(SickPeer, SendersLeaveAServerWithABadLink) {
  for (const bool loses : {false, true})
    with_logs(1, [loses](Cluster& cluster, Logs& logs) {
      const std::string sick = logs.server().host().name();
      if (loses) {
        for (Appender& a : logs.appenders) a.line_bytes = 300;
        cluster.network().on_frame = [sick](const auto&, const auto& to, const peer::Frame& f) {
          return to == sick && f.payload.size() > 300 ? SimFrameFault::kLose : SimFrameFault::kNone;
        };
      } else {
        logs.server().host().set_peer_faults({.late = 10'000, .late_max = 300ms});
      }
      rt::sleep_for(kOutage);
      logs.finish();
      for (const Appender& a : logs.appenders) {
        if (a.node == &logs.server() || a.name == "log") continue;
        EXPECT_LT(a.waited / 1ms, kOutage / 2ms) << a.name;
      }
    });
}

// The server has the locks of all files, so the others need its release or its fence.
TEST(SickPeer, AServersSlowEtcdDelaysOtherFilesForAtMostThreeTtls) {
  for (const Nanos delay : {150ms, 1200ms})
    with_logs(1, [delay](Cluster&, Logs& logs) {
      for (Appender& a : logs.appenders) a.fenced = a.node == &logs.server() && delay > 1s;
      logs.server().host().set_message_faults({.latency_min = delay, .latency_max = delay});
      rt::sleep_for(delay < 1s ? kOutage : 10s);
      logs.server().host().set_message_faults({});
      logs.finish();
      logs.expect_own_files_go_on(logs.server(), delay < 1s ? kLongestDetour : 9s);
    });
}

// The next append finds the file clean on the server.
void settle(Served& s) { EXPECT_EQ(s.append("1\n"), 0); }

// While the file is open for cached writes, the server refuses appends.
void write_on_server(Served& s) {
  const File file = s.server->open("log", O_WRONLY);
  EXPECT_EQ(s.server->write(file, 0, "S"), 0);
  s.server->close(file);
}

TEST(SickPeer, AWriteThatTheServersDeviceHoldsUpIsLeftToItsSender) {
  for (const bool reads_hang : {true, false})
    with_service([reads_hang](Served& s) {
      settle(s);
      if (reads_hang) s.server->device().set_path(DevicePath::kQueueing);
      s.server->device().set_options({.turn = 5s});
      const Time began = rt::now();
      EXPECT_EQ(s.append("2\n"), 0);
      EXPECT_EQ(s.sender->fsync(s.log), 0);
      EXPECT_LT((rt::now() - began) / 1ms, 400);
      s.server->device().set_path(DevicePath::kWorking);
      s.server->device().set_options({});
      rt::sleep_for(6s);
      EXPECT_EQ(s.server->get("log"), "start\n1\n2\n");
      EXPECT_EQ(s.server->syncfs(), 0);
    });
}

TEST(SickPeer, AWriteThatTheServerCannotStoreIsLeftToItsSender) {
  for (const bool mixed : {false, true})
    with_service([mixed](Served& s) {
      settle(s);
      if (mixed) {  // the server cannot withdraw the write, and loses its own one
        write_on_server(s);
        s.cluster.errors().expect("data loss: discarding unsynced data that could not be written");
        s.cluster.errors().expect(
            "data loss: write-back failed before the files' lock was released");
      }
      s.server->device().set_error(Reason::kMedia);
      s.server->device().fail_writes(1000);
      EXPECT_EQ(s.append("2\n"), 0);
      EXPECT_EQ(s.sender->fsync(s.log), 0);
      EXPECT_EQ(s.sender->get("log"), "start\n1\n2\n");
      s.server->device().fail_writes(0);
    });
}

TEST(SickPeer, AServerWithAFullWriteBufferRefusesAWrite) {
  ClusterOptions options = forwarding_options(1);
  options.configure = [eager = options.configure](daemon::NodeConfig& config) {
    eager(config);
    config.fs.dirty_bytes = kMiB;
  };
  scenario(options, [](Cluster& cluster) {
    Served s(cluster);
    settle(s);
    const File large = s.server->open("old", O_WRONLY);
    s.server->device().set_options({.turn = 2s});
    EXPECT_EQ(s.server->write(large, 0, std::string(kMiB, 'x')), 0);
    const Time began = rt::now();
    EXPECT_EQ(s.append("2\n"), 0);
    EXPECT_LT((rt::now() - began) / 1ms, 100);
    s.server->device().set_options({});
    EXPECT_EQ(s.server->get("log"), "start\n1\n2\n");
  });
}

TEST(SickPeer, TheServersOwnWriteIsNotWithdrawn) {
  with_service([](Served& s) {
    settle(s);
    write_on_server(s);
    s.server->device().set_options({.turn = 2s});
    EXPECT_EQ(s.append("2\n"), 0);
    s.server->device().set_options({});
    EXPECT_EQ(s.sender->get("log"), "Start\n1\n2\n");
  });
}

TEST(SickPeer, AWriteToPreallocatedBlocksIsNotWithdrawn) {
  with_service([](Served& s) {
    const File own = s.server->open("log", O_WRONLY);
    EXPECT_EQ(s.server->fallocate(own, 0, 0, 2 * kBlockBytes), 0);
    EXPECT_EQ(s.server->fsync(own), 0);
    s.server->device().set_options({.turn = 2s});
    EXPECT_EQ(s.sender->write(s.log, kBlockBytes, "old"), 0);
    s.server->device().set_options({});
    EXPECT_EQ(s.sender->write(s.log, kBlockBytes, "new"), 0);
    EXPECT_EQ(s.sender->fsync(s.log), 0);
    rt::sleep_for(3s);
    EXPECT_EQ(s.server->get("log").substr(kBlockBytes, 3), "new");
  });
}

TEST(SickPeer, AWithdrawnWriteTakesEffectOnceIfTheReplyIsLostAndTheServerRestarts) {
  with_service([](Served& s) {
    settle(s);
    s.server->device().set_options({.turn = 5s, .late_writes = 0});
    rt::Group process(rt::Runtime::current(), "append");
    process.spawn([&s] { EXPECT_EQ(s.append("2\n"), 0); });
    rt::sleep_for(100ms);
    s.cluster.network().partition("a", "b", true);
    s.sender->host().pause(1s);
    rt::sleep_for(200ms);
    EXPECT_EQ(s.server->write(s.server->open("log", O_WRONLY), 0, "S"), 0);
    s.server->device().set_options({.late_writes = 0});
    s.server->restart();
    process.wait();
    EXPECT_EQ(s.sender->get("log"), "Start\n1\n2\n");
  });
}

// `sick` cannot store its change of "old". `other` waits for that file, and for nothing else.
void stall_one_file(Mount& sick, Mount& other, DevicePath path) {
  const File awaited = other.open("old", O_RDONLY), dirty = sick.open("old", O_RDWR);
  EXPECT_EQ(sick.write(dirty, 0, "new"), 0);
  sick.device().set_path(path);
  rt::Group processes(rt::Runtime::current(), "reader");
  processes.spawn([&] { EXPECT_EQ(other.read(awaited, 0, 9), "new"); });
  rt::sleep_for(1s);
  const Time began = rt::now();
  other.put("fresh", "data");
  EXPECT_EQ(other.get("log"), "start\n");
  EXPECT_LT((rt::now() - began) / 1ms, 1000);
  rt::sleep_for(2s);
  sick.device().set_path(DevicePath::kWorking);
  processes.wait();
  EXPECT_EQ(sick.fsync(dirty), 0);
}

TEST(SickPeer, AStalledLenderKeepsOnlyItsDirtyFile) {
  for (const DevicePath path : {DevicePath::kQueueing, DevicePath::kFailing})
    with_service([path](Served& s) { stall_one_file(*s.server, *s.sender, path); });
}

TEST(SickPeer, AStalledBorrowerKeepsOnlyItsDirtyFile) {
  for (const DevicePath path : {DevicePath::kQueueing, DevicePath::kFailing})
    with_service([path](Served& s) { stall_one_file(*s.sender, *s.server, path); });
}

// `other` removes "kept" while `stalled` waits for the sick node's device, which then recovers.
void expect_prompt_unlink(Mount& sick, Mount& other, const std::function<void()>& stalled) {
  rt::sleep_for(3s);
  rt::Group processes(rt::Runtime::current(), "stalled");
  processes.spawn(stalled);
  rt::sleep_for(1s);
  const Time began = rt::now();
  EXPECT_EQ(other.unlink("kept"), 0);
  EXPECT_LT((rt::now() - began) / 1ms, 1000);
  sick.device().set_path(DevicePath::kWorking);
  processes.wait();
}

TEST(SickPeer, AStalledDeletionDoesNotKeepTheDirectory) {
  scenario({}, [](Cluster& cluster) {
    Mount &sick = cluster.mount("a"), &other = cluster.mount("b");
    sick.put("kept", "data");
    EXPECT_EQ(sick.syncfs(), 0);
    sick.device().set_path(DevicePath::kQueueing);
    sick.put("temporary", "data");
    expect_prompt_unlink(sick, other, [&] { EXPECT_EQ(sick.unlink("temporary"), 0); });
  });
}

TEST(SickPeer, AMappedPageThatWaitsForAFullBufferDoesNotKeepTheDirectory) {
  const auto configure = [](daemon::NodeConfig& config) { config.fs.dirty_bytes = kMiB; };
  scenario({.configure = configure}, [](Cluster& cluster) {
    Mount &sick = cluster.mount("a"), &other = cluster.mount("b");
    for (const char* name : {"kept", "mapped"}) sick.put(name, std::string(kBlockBytes, 'o'));
    EXPECT_EQ(sick.mkdir("d"), 0);
    const File awaited = other.open("mapped", O_RDONLY), file = sick.open("mapped", O_RDWR);
    EXPECT_EQ(sick.write(file, 0, "o"), 0);
    EXPECT_EQ(sick.syncfs(), 0);
    sick.kernel().on_writeback([&](Ino ino, std::uint64_t offset, const std::string& bytes) {
      EXPECT_EQ(sick.write({ino}, offset, bytes, {.writeback = true}), 0);
    });
    sick.kernel().took_pages(file.ino, 0, sick.read({file.ino, file.handle}, 0, kBlockBytes),
                             false);
    EXPECT_TRUE(sick.kernel().store(file.ino, 0, std::string(kBlockBytes, 'n')));
    sick.device().set_path(DevicePath::kQueueing);
    sick.put("d/large", std::string(kMiB, 'x'));
    expect_prompt_unlink(sick, other, [&] { EXPECT_EQ(other.read(awaited, 0, 2), "nn"); });
  });
}

TEST(SickPeer, AWithdrawnSparseWriteLeavesNoSize) {
  with_service([](Served& s) {
    const File file = s.sender->open("sparse", O_WRONLY | O_CREAT);
    s.server->device().set_error(Reason::kMedia);
    s.server->device().fail_writes(1000);
    std::set<std::uint64_t> sizes{0};
    s.cluster.etcd().set_observer([&](const meta::WatchEvent& event) {
      if (event.kv.key == s.cluster.keys().inode(file.ino))
        sizes.insert(meta::decode_inode(event.kv.value)->size);
    });
    EXPECT_EQ(s.sender->write(file, 100 * kBlockBytes, "x"), 0);
    EXPECT_EQ(s.sender->fsync(file), 0);
    s.cluster.etcd().set_observer({});
    s.server->device().fail_writes(0);
    EXPECT_EQ(sizes, (std::set<std::uint64_t>{0, 100 * kBlockBytes + 1}));
  });
}

TEST(SickPeer, NoReplyShowsAWithdrawnWrite) {
  with_service([](Served& s) {
    settle(s);
    Mount& third = s.cluster.mount("c");
    third.chdir("d");
    for (int i = 0; i < 60; ++i, rt::sleep_for(50ms)) EXPECT_EQ(s.sender->fstat(s.log).size, 8U);
    s.server->device().set_options({.turn = 300ms});
    s.sender->spawn([&s] { (void)s.append("2\n"); });
    rt::sleep_for(100ms);
    s.sender->crash();
    EXPECT_EQ(third.fstat({s.log.ino}).size, 8U);
    s.server->device().set_options({});
    EXPECT_EQ(third.get("log"), "start\n1\n");
  });
}

}  // namespace
}  // namespace etcfs::sim
