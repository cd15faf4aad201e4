// The real Daemon and Node on the simulated etcd and device. Only the kernel's side is a fake.
#include "daemon/lifecycle/daemon.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/stat.h>
#include <unistd.h>

#include <list>

#include "base/log.h"
#include "block/identity.h"
#include "daemon/serve.h"
#include "meta/schema/features.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::daemon {
namespace {

using Lines = std::vector<std::string>;
constexpr std::uint64_t kSeed = 1, kDeviceBytes = 128 * kMiB;
constexpr Nanos kUntilFenced = 6s;  // two TTLs
const meta::Keys kKeys("test");

void await(const std::function<bool()>& holds) {
  while (!holds()) rt::sleep_for(1ms);
}

// A serving process on its own host. `calls` lists what the mount's users would notice.
struct Host final : Backend, Frontend, Process {
  Host(sim::SimKvServer& etcd, sim::SimDisk& disk, Config settings, const Supervised& descriptors)
      : config(std::move(settings)),
        supervised(descriptors),
        client(etcd, group),
        path(disk, config.node) {
    group.spawn([this] {
      daemon.emplace(Daemon::Deps{config, supervised, state, handover, *this, *this, *this});
      status = daemon->run();
    });
  }
  ~Host() override { group.kill(); }

  Result<void> open() override { return {}; }
  Result<void> lock_node_name(const std::string&) override { return {}; }
  Result<void> choose_fence_agent() override { return {}; }
  Result<void> regain_device(const meta::Super&) override { return device_access; }
  meta::Kv& kv() override { return client; }
  block::Device& device() override { return path; }
  const FenceChoice& fence() const override { return agent; }
  void describe_host(NodeConfig& node) override { node.host = {"boot", config.node, 1, 1, true}; }
  Err etcd_failure(Reason) const override { return {Reason::kUnavailable, "no etcd"}; }

  Result<void> prepare() override { return {}; }
  Result<void> mount(fs::Filesystem& filesystem, const std::string&) override {
    ETCFS_CHECK(mount_result);
    served = &filesystem;
    calls.push_back("mount");
    return {};
  }
  Result<void> serve() override { return {}; }
  void invalidate_inherited_pages() override { calls.push_back("invalidate"); }
  void pause() override { calls.push_back("pause"); }
  void forget_filesystem() override { served = nullptr; }
  void resume(fs::Filesystem& filesystem) override {
    served = &filesystem;
    calls.push_back("resume");
  }
  void pages_are_stale(bool) override {}
  void skip_page_waits(bool) override {}
  void kill_lock_holders(fs::Filesystem&) override { calls.push_back("kill holders"); }
  void fail() override { calls.push_back("fail"); }
  void refuse(Reason reason) override { refusal = reason; }
  void unmount(bool force) override {
    if (calls.empty() || state.unmounted()) return;
    calls.push_back(force ? "detach" : "unmount");
    await([this] { return !unmount_hangs; });
    if (!force) state.note_unmounted();
  }
  void release_unmount() override { unmount_released = true; }
  void set_watchdog(Time) override {}
  void stop() override {}
  void abort() override { calls.push_back("abort"); }
  void report_loss(std::string_view line) override { losses.emplace_back(line); }
  fs::KernelCache& kernel() override { return cache; }
  bool read_only() const override { return false; }
  std::size_t running_handlers() const override { return 0; }

  void report_ready() override { calls.push_back("ready"); }
  void fail_start(const std::string& why, int code) override {
    start_failure = why;
    exit(code);
  }
  void exit(int code) override {
    status = code;
    for (;;) rt::Runtime::current().park();  // until await_exit() kills the process
  }

  void signal() {
    group.spawn([this] { daemon->on_stop_signal(SIGTERM); });
    rt::sleep_for(1ms);
  }
  Host& await_phase(Phase phase) {
    await([&] { return state.phase() == phase; });
    return *this;
  }
  int await_exit() {
    await([this] { return status.has_value(); });
    group.kill();
    return *status;
  }
  Monitor::Phase shown() const { return daemon->monitored().phase; }
  // Runs in the process, as a request does.
  void request(const std::function<void()>& body) {
    rt::Future<bool> done;
    group.spawn([&] { body(), done.set(true); });
    done.get();
  }
  void mkdir(std::string_view name) {
    request([&] { EXPECT_TRUE(served->mkdir({}, kRootIno, name, 0755)); });
  }
  bool has(std::string_view name) {
    bool found = false;
    request([&] {
      const auto entry = served->lookup({}, kRootIno, name);
      found = entry && entry->attr.ino != Ino{};
    });
    return found;
  }
  // Another node must be running.
  void be_fenced() {
    client.set_partitioned(true);
    rt::sleep_for(kUntilFenced);
    client.set_partitioned(false);
  }

  Config config;
  Supervised supervised;
  rt::Group group{rt::Runtime::current(), config.node};
  sim::SimKv client;
  sim::SimDevice path;
  sim::SimKernelCache cache{rt::Runtime::current()};
  FenceChoice agent;
  DaemonState state;
  Handover handover{SIZE_MAX / 2};  // buffers stay outside the memory file
  std::optional<Daemon> daemon;

  Result<void> mount_result, device_access;
  bool unmount_hangs = false;

  fs::Filesystem* served = nullptr;
  Lines calls, losses;
  std::optional<Reason> refusal;
  bool unmount_released = false;
  std::string start_failure;
  std::optional<int> status;
};

class Lifecycle : public ::testing::Test {
 protected:
  Lifecycle() {
    log::set_sink([this](log::Level level, const std::string& line) {
      if (level == log::Level::kError) errors_.push_back(line);
    });
    super_.uuid = std::string(16, 'u');
    super_.arena_blocks = 16 * kMiB / kBlockBytes;
    super_.device_blocks = kDeviceBytes / kBlockBytes;
    super_.identity_hash = block::sha256(std::string(kBlockBytes, '\0'));
    super_.overwrite = meta::Overwrite::kRedirect;
    super_.incompatible_features = meta::kKnownFeatures;
    put(kKeys.super(), meta::encode(super_));
    put(kKeys.family_counter(), meta::encode_family_counter(Family{kRootFamily.v + 1}));
    put(kKeys.inode(kRootIno), meta::encode(meta::Inode{.mode = S_IFDIR | 0755,
                                                        .nlink = 2,
                                                        .parent = kRootIno,
                                                        .birth_family = kRootFamily,
                                                        .birth_bound = 1,
                                                        .next_cookie = meta::kFirstCookie}));
  }
  ~Lifecycle() override {
    hosts_.clear();
    log::set_sink({});
    for (const int fd : descriptors_) ::close(fd);
  }

  // The daemons must log exactly the ERROR lines that begin with `errors`.
  void run(const std::function<void()>& script, const Lines& errors = {}) {
    SCOPED_TRACE(fmt::format("seed {}", kSeed));
    rt::Group group(runtime_, "test");
    group.spawn([&] {
      script();
      runtime_.stop();
    });
    group.spawn([&] {
      rt::sleep_for(300s);
      ADD_FAILURE() << "the test hangs";
      runtime_.stop();
    });
    runtime_.run();
    group.kill();
    ASSERT_EQ(errors_.size(), errors.size()) << ::testing::PrintToString(errors_);
    for (std::size_t i = 0; i < errors.size(); i++)
      EXPECT_EQ(errors_[i].substr(0, errors[i].size()), errors[i]);
  }

  Host& start(const NodeName& node, Config config = {}) {
    config.fs_name = "test";
    config.node = node;
    config.scrub = false;
    const auto file = [this] {
      return descriptors_.emplace_back(::memfd_create("test", MFD_CLOEXEC));
    };
    return hosts_.emplace_back(etcd_, disk_, config,
                               Supervised{.memory = {file(), file()}, .request_journal = file()});
  }
  Host& mount(const NodeName& node, const Config& config = {}) {
    return start(node, config).await_phase(Phase::kServing);
  }
  // Starts many nodes, and cuts each off at another stage of its start.
  std::vector<Host*> partition_during_start(Nanos late_spacing = 4ms) {
    std::vector<Host*> starting;
    do {
      starting.push_back(&start(fmt::format("n{}", hosts_.size())));
      rt::sleep_for(starting.size() < 12 ? late_spacing : 4ms);
    } while (starting.front()->state.phase() != Phase::kServing);
    EXPECT_GT(starting.size(), 5U);
    for (Host* host : starting) host->client.set_partitioned(true);
    return starting;
  }
  // Returns the nodes whose first attempt failed after the join. etcd is reachable again, but they
  // wait for their device.
  std::vector<Host*> interrupt_after_join() {
    std::vector<Host*> hosts = partition_during_start(1ms);  // the stage that fails is short
    for (Host* host : hosts) host->device_access = Reason::kIo;
    rt::sleep_for(12s);
    for (Host* host : hosts) host->client.set_partitioned(false);
    rt::sleep_for(10s);
    std::erase_if(hosts, [this](Host* host) {
      return !host->calls.empty() || !stored(kKeys.epoch(host->config.node));
    });
    EXPECT_FALSE(hosts.empty());
    return hosts;
  }
  // Kills the serving process and starts the next one, as the supervisor does.
  Host& restart(Host& host) {
    host.group.kill();
    Supervised supervised = host.supervised;
    supervised.goes_on = true;
    return hosts_.emplace_back(etcd_, disk_, host.config, supervised);
  }

  void put(const std::string& key, const std::string& value) {
    EXPECT_TRUE(etcd_.txn({.success = {meta::PutOp{key, value}}}).done());
  }
  void erase(const std::string& key) {
    EXPECT_TRUE(etcd_.txn({.success = {meta::DeleteOp{key}}}).done());
  }
  bool stored(const std::string& key) { return !etcd_.range({.key = key}, {})->kvs.empty(); }
  bool is_member(const NodeName& node) { return stored(kKeys.live(node)); }

  rt::Runtime runtime_{{.simulated = true, .seed = kSeed, .stack_bytes = 256 * kKiB}};
  sim::SimKvServer etcd_{runtime_};
  sim::SimDisk disk_{runtime_, kDeviceBytes};
  std::list<Host> hosts_;
  meta::Super super_;
  std::vector<int> descriptors_;
  Lines errors_;
};

constexpr const char* kFencedLine = "the node had been fenced; its log says what is lost";
constexpr const char* kDataLostError = "unsynced data was lost";

TEST_F(Lifecycle, ASignalUnmountsCommitsAndLeavesTheCluster) {
  run([this] {
    Host& a = mount("a");
    EXPECT_EQ(a.shown(), Monitor::Phase::kServing);
    EXPECT_TRUE(is_member("a"));
    a.mkdir("d");
    a.signal();
    EXPECT_EQ(a.await_exit(), kClean);
    EXPECT_EQ(a.calls, (Lines{"mount", "ready", "unmount"}));
    EXPECT_EQ(a.refusal, Reason::kShutdown);
    EXPECT_EQ(a.losses, Lines{});
    EXPECT_FALSE(is_member("a"));
    EXPECT_TRUE(mount("b").has("d"));
  });
}

TEST_F(Lifecycle, AMissingFilesystemFailsTheStartBeforeTheJoin) {
  run([this] {
    for (const std::string& key : {kKeys.super(), kKeys.family_counter(), kKeys.inode(kRootIno)})
      erase(key);
    Host& a = start("a", {.endpoints = {"e:1"}, .helper = true});
    EXPECT_EQ(a.await_exit(), kMountFailed);
    EXPECT_TRUE(a.start_failure.starts_with("etcd at e:1 has no filesystem 'test'"))
        << a.start_failure;
    EXPECT_EQ(a.calls, Lines{});
    EXPECT_FALSE(stored(kKeys.epoch("a")));
  });
}

TEST_F(Lifecycle, AFailedMountLeavesTheClusterAgain) {
  run([this] {
    Host& a = start("a");
    a.mount_result = invalid("no FUSE");
    EXPECT_EQ(a.await_exit(), kFailedToStart);
    EXPECT_EQ(a.start_failure, "no FUSE");
    EXPECT_TRUE(stored(kKeys.epoch("a")));
    EXPECT_FALSE(is_member("a"));
  });
}

TEST_F(Lifecycle, ANewMountOutlastsAnOutageDuringItsStart) {
  run([this] {
    for (const bool is_fenced : {false, true}) {
      if (is_fenced) mount("fencer");
      const std::vector<Host*> starting = partition_during_start();
      rt::sleep_for(15s);
      for (Host* host : starting) host->client.set_partitioned(false);
      rt::sleep_for(10s);
      for (Host* host : starting) {
        ASSERT_EQ(host->start_failure, "");
        ASSERT_EQ(host->state.phase(), Phase::kServing);
        host->mkdir(host->config.node);
        host->signal();
        EXPECT_EQ(host->await_exit(), kClean);
      }
    }
  });
}

TEST_F(Lifecycle, ANewMountEndsAtItsTimeout) {
  run([this] {
    std::vector<Host*> starting = partition_during_start();
    rt::sleep_for(40s);  // start-timeout, and the deadlines of the last requests
    std::erase_if(starting, [](Host* host) { return !host->calls.empty(); });
    for (const Host* host : starting) EXPECT_EQ(host->start_failure, "no etcd");
  });
}

TEST_F(Lifecycle, AnInterruptedStartKeepsItsHeartbeatKey) {
  run([this] {
    const std::vector<Host*> starting = partition_during_start();
    rt::sleep_for(32s);  // just after start-timeout, so an attempt to leave would succeed
    for (Host* host : starting) host->client.set_partitioned(false);
    rt::sleep_for(15s);
    for (const Host* host : starting) {
      const NodeName& node = host->config.node;
      EXPECT_EQ(stored(kKeys.beat(node)), stored(kKeys.epoch(node))) << node;
    }
  });
}

TEST_F(Lifecycle, AnInterruptedStartWaitsForItsDevice) {
  run([this] {
    const std::vector<Host*> joined = interrupt_after_join();
    for (Host* host : joined) host->device_access = {};
    for (Host* host : joined) host->await_phase(Phase::kServing);
  });
}

TEST_F(Lifecycle, AnInterruptedStartNamesADeviceThatStaysAway) {
  run([this] {
    for (Host* host : interrupt_after_join()) {
      EXPECT_EQ(host->await_exit(), kFailedToStart);
      EXPECT_TRUE(host->start_failure.ends_with("cannot be read or written"));
    }
  });
}

TEST_F(Lifecycle, AnInterruptedStartRefusesANewFilesystemOfTheSameName) {
  run([this] {
    const std::vector<Host*> joined = interrupt_after_join();
    super_.uuid = std::string(16, 'v');
    put(kKeys.super(), meta::encode(super_));
    for (Host* host : joined) {
      host->device_access = {};
      EXPECT_EQ(host->await_exit(), kFailedToStart);
      EXPECT_EQ(host->start_failure, "another filesystem has the name 'test' now");
    }
  });
}

TEST_F(Lifecycle, AnIncompatibleFenceAgentIsRefused) {
  run([this] {
    mount("a");
    Host& b = start("b");
    b.agent.said = "pr";
    EXPECT_EQ(b.await_exit(), kFailedToStart);
    EXPECT_TRUE(b.start_failure.starts_with("node 'a' is mounted with --fence-agent none: "))
        << b.start_failure;
    EXPECT_FALSE(stored(kKeys.epoch("b")));
  });
}

TEST_F(Lifecycle, ASignalEndsAFirstStartAtOnce) {
  run([this] {
    etcd_.set_available(false);
    Host& a = start("a");
    rt::sleep_for(1s);
    EXPECT_EQ(a.shown(), Monitor::Phase::kStarting);
    a.signal();
    EXPECT_EQ(a.status, kFailedToStart);
    EXPECT_EQ(a.start_failure, "ended by a signal while starting");
    EXPECT_EQ(a.calls, Lines{"abort"}) << "a dead mount would stay";
  });
}

TEST_F(Lifecycle, ASignalDuringARestartWaitsForTheInheritedChanges) {
  run([this] {
    Host& crashed = mount("a");
    crashed.mkdir("first");
    etcd_.set_available(false);
    crashed.mkdir("second");
    crashed.handover.memory()->commit();  // as before each reply
    Host& a = restart(crashed);
    rt::sleep_for(100ms);
    a.signal();
    EXPECT_EQ(a.state.phase(), Phase::kStarting);
    etcd_.set_available(true);
    EXPECT_EQ(a.await_exit(), kClean);
    EXPECT_TRUE(mount("b").has("second"));
  });
}

TEST_F(Lifecycle, ARestartWithoutEtcdInvalidatesThePagesAndKeepsTheMount) {
  run([this] {
    Host& a = restart(mount("a"));
    etcd_.set_available(false);
    EXPECT_EQ(a.await_exit(), kTryAgain);
    EXPECT_EQ(a.calls, Lines{"invalidate"});
    etcd_.set_available(true);
    EXPECT_EQ(restart(a).await_phase(Phase::kServing).losses, Lines{});
  });
}

TEST_F(Lifecycle, ARestartWithoutTheFilesystemAbortsTheMountAfterItsPages) {
  run(
      [this] {
        Host& a = restart(mount("a"));
        erase(kKeys.super());
        EXPECT_EQ(a.await_exit(), kWasFenced);
        EXPECT_EQ(a.calls, (Lines{"invalidate", "abort"}));
        EXPECT_EQ(a.losses,
                  Lines{"the filesystem is not in etcd any more: uncommitted changes are lost"});
      },
      {"cannot resume the mount: exiting"});
}

TEST_F(Lifecycle, AFencedNodeRejoinsUnderTheSameMount) {
  run([this] {
    Host &a = mount("a"), &b = mount("b");
    a.device_access = invalid("detached");
    a.be_fenced();
    a.await_phase(Phase::kRejoining);
    rt::sleep_for(10s);
    EXPECT_EQ(a.shown(), Monitor::Phase::kFenced);
    EXPECT_EQ(a.daemon->monitored().node, nullptr);
    a.device_access = {};
    a.await_phase(Phase::kServing).mkdir("d");
    EXPECT_TRUE(b.has("d"));
    a.signal();
    EXPECT_EQ(a.await_exit(), kClean);
    EXPECT_EQ(a.calls, (Lines{"mount", "ready", "pause", "resume", "unmount"}));
  });
}

TEST_F(Lifecycle, ASignalDuringARejoinReportsTheUncommittedChanges) {
  run(
      [this] {
        Host& a = mount("a");
        mount("b");
        a.device_access = invalid("detached");
        a.mkdir("first");
        a.client.set_partitioned(true);
        a.mkdir("second");
        a.be_fenced();
        await([&] { return a.daemon->monitored().node == nullptr; });
        a.signal();
        EXPECT_EQ(a.await_exit(), kWasFenced);
        EXPECT_EQ(a.calls, (Lines{"mount", "ready", "pause", "detach"}));
        EXPECT_EQ(a.refusal, Reason::kFenced);
        EXPECT_EQ(a.losses, Lines{kFencedLine});
      },
      {kDataLostError});
}

TEST_F(Lifecycle, ARejoinEndsIfTheFilesystemIsGone) {
  run(
      [this] {
        Host& a = mount("a");
        mount("b");
        a.device_access = invalid("detached");
        a.be_fenced();
        erase(kKeys.super());
        a.device_access = {};
        EXPECT_EQ(a.await_exit(), kWasFenced);
        EXPECT_EQ(a.calls, (Lines{"mount", "ready", "pause", "detach"}));
      },
      {"this node cannot rejoin the cluster; unmounting node=a why=the filesystem is not in etcd"});
}

TEST_F(Lifecycle, WithoutRejoinAFencedMountFailsUntilItIsUnmounted) {
  run(
      [this] {
        Host& a = mount("a", {.rejoin = false});
        mount("b");
        a.be_fenced();
        a.await_phase(Phase::kFailed);
        rt::sleep_for(10s);
        EXPECT_EQ(a.shown(), Monitor::Phase::kFailed);
        EXPECT_EQ(a.calls, (Lines{"mount", "ready", "pause", "kill holders", "fail", "pause"}));
        EXPECT_EQ(a.daemon->monitored().node, nullptr);
        a.state.note_unmounted();
        EXPECT_EQ(a.await_exit(), kWasFenced);
      },
      {"this node was fenced, and fails all calls"});
}

TEST_F(Lifecycle, AFailureAfterALossSurvivesARestart) {
  const std::string failed = "this mount has lost changes or locks";
  run(
      [this] {
        Host& first = mount("a", {.on_loss = Config::OnLoss::kFail});
        first.handover.losses()->record(1);
        first.await_phase(Phase::kFailed);
        await([this] { return !is_member("a"); });
        Host& a = restart(first).await_phase(Phase::kFailed);
        a.signal();
        EXPECT_EQ(a.await_exit(), kDataLost);
        EXPECT_EQ(std::ranges::count(a.calls, "fail"), 1);
        EXPECT_EQ(std::ranges::count(a.calls, "resume"), 0);
      },
      {failed, failed});
}

TEST_F(Lifecycle, AFenceDuringShutdownIsReportedAndStartsNoRejoin) {
  run(
      [this] {
        Host& a = mount("a");
        mount("b");
        a.mkdir("first");
        a.client.set_partitioned(true);
        a.mkdir("second");
        a.unmount_hangs = true;
        a.signal();
        a.be_fenced();
        await([&] { return a.daemon->monitored().node->fenced(); });
        EXPECT_EQ(a.shown(), Monitor::Phase::kStopping);
        a.unmount_hangs = false;
        EXPECT_EQ(a.await_exit(), kWasFenced);
        EXPECT_EQ(a.calls, (Lines{"mount", "ready", "unmount"}));
        EXPECT_EQ(a.refusal, Reason::kFenced);
        EXPECT_EQ(a.losses, Lines{kFencedLine});
      },
      {kDataLostError});
}

TEST_F(Lifecycle, AStopWithoutEtcdGivesUpAndHoldsUmountUntilThen) {
  run(
      [this] {
        Host& a = mount("a");
        a.mkdir("first");
        etcd_.set_available(false);
        a.mkdir("second");
        a.state.note_unmounted();
        EXPECT_EQ(a.await_exit(), kLeftInHaste);
        EXPECT_FALSE(a.unmount_released);
        EXPECT_EQ(a.losses, Lines{"etcd does not answer: uncommitted changes are lost"});
      },
      {"etcd does not answer: exiting"});
}

TEST_F(Lifecycle, UmountDoesNotWaitForEtcdIfAllDataIsSafe) {
  run([this] {
    Host& a = mount("a");
    a.mkdir("d");
    a.state.note_unmounted();
    a.await_phase(Phase::kLeaving);
    etcd_.set_available(false);
    await([&] { return a.unmount_released; });
    EXPECT_EQ(a.status, std::nullopt);
    etcd_.set_available(true);
    EXPECT_EQ(a.await_exit(), kClean);
  });
}

TEST_F(Lifecycle, OnlyADistinctSecondSignalForcesTheExit) {
  run(
      [this] {
        Host& a = mount("a");
        a.unmount_hangs = true;
        a.signal();
        a.signal();
        rt::sleep_for(1s);
        EXPECT_EQ(a.status, std::nullopt);
        a.signal();
        EXPECT_EQ(a.status, kLeftInHaste);
        EXPECT_EQ(a.losses, Lines{"forced shutdown: uncommitted changes are lost"});
      },
      {"forced shutdown by a second signal"});
}

}  // namespace
}  // namespace etcfs::daemon
