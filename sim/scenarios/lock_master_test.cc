#include "meta/schema/lock_master.h"

#include <deque>
#include <optional>

#include "daemon/node.h"
#include "fs/filesystem.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_network.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/fixture.h"

namespace etcfs::sim {
namespace {

using Type = fs::LockRequest::Type;
constexpr Nanos kTakeover = 3500ms;

struct Pending {
  std::optional<int> error;
  bool interrupted = false;
};

// A process with the file "d/lock" open.
struct User {
  User(Mount& mount, std::uint64_t owner_in = 1)
      : node(mount), file(mount.open("d/lock", O_RDWR)), owner(owner_in) {}
  fs::LockRequest request(Type type, std::uint64_t first, std::uint64_t count = 1) const {
    return {.type = type, .start = first, .end = first + count - 1, .owner = owner, .pid = 77};
  }
  int lock(std::uint64_t byte, Type type = Type::kWrite) {
    return node.lock(file, request(type, byte));
  }
  int unlock(std::uint64_t byte) { return lock(byte, Type::kUnlock); }
  void cycle(std::uint64_t byte, int times = 1) {
    for (; times > 0; --times) {
      EXPECT_EQ(lock(byte), 0);
      EXPECT_EQ(unlock(byte), 0);
    }
  }
  bool lost() const { return node.holds_lost_lock(file); }

  Mount& node;
  File file;
  std::uint64_t owner;
};

Cluster& with_files(Cluster& cluster, Mount& first) {
  EXPECT_EQ(first.mkdir("d"), 0);
  first.put("d/lock", "");
  return cluster;
}

// Node m is the master of the file, and a and b are its clients.
struct Trio {
  explicit Trio(Cluster& c)
      : first(c.mount("m")),
        cluster(with_files(c, first)),
        m(first),
        a(c.mount("a")),
        b(c.mount("b")) {
    for (User* user : {&m, &a, &b}) {
      const std::string& name = user->node.host().name();
      EXPECT_EQ(user->node.mkdir(name), 0);
      user->node.put(name + "/data", "old");
      EXPECT_EQ(user->node.syncfs(), 0);
    }
    make_master();
    a.cycle(99);
    b.cycle(99);
  }
  ~Trio() {
    processes.kill();
    cluster.network().on_frame = {};
    cluster.etcd().set_observer({});
  }
  void make_master() {
    EXPECT_EQ(m.lock(99), 0);
    EXPECT_EQ(a.lock(99), EWOULDBLOCK);
    m.cycle(99, 6);
    EXPECT_EQ(master(), "m");
  }

  std::vector<meta::KeyValue> keys(const std::string& kind) {
    const std::string prefix = cluster.keys().all(kind);
    return cluster.etcd().range({prefix, meta::prefix_end(prefix)}, {})->kvs;
  }
  meta::AdvisoryLocks key() { return *meta::decode_advisory(keys("plock").at(0).value); }
  std::string master() { return key().master ? key().master->tenure.node : ""; }

  Pending& start(User& user, const fs::LockRequest& request) {
    Pending& pending = calls.emplace_back();
    processes.spawn([&user, &pending, request] {
      fs::Caller caller;
      caller.interrupted = [&pending] { return pending.interrupted; };
      pending.error = user.node.call("lock", [&] {
        return user.node.fs().setlk(caller, user.file.ino, user.file.handle, request, true);
      });
    });
    rt::sleep_for(5ms);
    return pending;
  }
  Pending& wait_for(User& user, std::uint64_t byte) {
    return start(user, user.request(Type::kWrite, byte));
  }

  // Calls `fault` for each request of this kind, and for its reply. The network calls a copy of
  // its hook, so the state is shared.
  void on_calls(meta::LockCall::Kind kind, std::function<SimFrameFault(bool reply)> fault) {
    cluster.network().on_frame = [kind, fault, asked = std::make_shared<std::set<std::string>>()](
                                     const std::string& from, const std::string& to,
                                     const peer::Frame& frame) {
      if (frame.service != peer::Service::kAdvisoryLocks) return SimFrameFault::kNone;
      const std::string id = std::to_string(frame.id);
      if (frame.type == peer::FrameType::kReply && asked->erase(to + from + id) > 0)
        return fault(true);
      if (frame.type != peer::FrameType::kRequest ||
          meta::decode_lock_call(frame.payload)->kind != kind)
        return SimFrameFault::kNone;
      asked->insert(from + to + id);
      return fault(false);
    };
  }
  void fail_next(meta::LockCall::Kind kind, bool of_reply, SimFrameFault fault) {
    on_calls(kind, [of_reply, left = std::make_shared<SimFrameFault>(fault)](bool reply) {
      return reply == of_reply ? std::exchange(*left, SimFrameFault::kNone) : SimFrameFault::kNone;
    });
  }
  void count_commits() {
    cluster.etcd().set_observer([this](const meta::WatchEvent& event) {
      if (!event.kv.key.starts_with(cluster.keys().all("beat"))) ++commits;
    });
  }

  // The node loses etcd with an unsynced write that it has made under a lock on byte 99. A
  // rejoin claims one range for all released locks of a file, and the constructor has used that
  // byte.
  void cut_after_write(User& user) {
    user.node.put(user.node.host().name() + "/data", "old");
    EXPECT_EQ(user.node.syncfs(), 0);
    EXPECT_EQ(user.lock(99), 0);
    user.node.kv().set_partitioned(true);
    const File data = user.node.open(user.node.host().name() + "/data", O_RDWR);
    EXPECT_EQ(user.node.write(data, 0, "new"), 0);
    EXPECT_EQ(user.unlock(99), 0);
  }
  // Returns what is left of that write.
  std::string heal(User& user) {
    user.node.kv().set_partitioned(false);
    user.node.await_rejoin(1);
    return user.node.get(user.node.host().name() + "/data");
  }

  Mount& first;
  Cluster& cluster;
  User m, a, b;
  std::size_t commits = 0;
  std::deque<Pending> calls;
  rt::Group processes{rt::Runtime::current(), "processes"};
};

void with_trio(const std::function<void(Trio&)>& script) {
  const auto configure = [](daemon::NodeConfig& config) {
    if (config.name == "off") config.peer_transport = nullptr;
  };
  scenario({.rejoin = true, .journal = true, .operation_limit = 60s, .configure = configure},
           [&](Cluster& cluster) {
             Trio trio(cluster);
             script(trio);
           });
}

TEST(LockMaster, ACallCostsOneRequestAndAGrantAnother) {
  with_trio([](Trio& t) {
    int requests = 0;
    t.cluster.network().on_frame = [&](const auto&, const auto&, const peer::Frame& frame) {
      requests += frame.type == peer::FrameType::kRequest &&
                  meta::decode_lock_call(frame.payload)->kind != meta::LockCall::Kind::kPing;
      return SimFrameFault::kNone;
    };
    rt::sleep_for(800ms);  // the nodes publish their decisions on the directory
    t.count_commits();
    t.m.cycle(0, 50);
    EXPECT_EQ(requests, 0);
    for (int i = 0; i < 50; ++i) {
      EXPECT_EQ(t.a.lock(0), 0);
      const Pending& waiter = t.wait_for(t.b, 0);
      EXPECT_EQ(waiter.error, std::nullopt);
      EXPECT_EQ(t.a.unlock(0), 0);
      rt::sleep_for(1ms);
      EXPECT_EQ(waiter.error, 0);
      EXPECT_EQ(t.b.unlock(0), 0);
    }
    EXPECT_EQ(requests, 50 * 5);
    EXPECT_EQ(t.commits, 0U);
  });
}

TEST(LockMaster, AClientSeesConflictsAndCanGiveUp) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.a.node.lock(t.a.file, t.a.request(Type::kRead, 5, 3)), 0);
    for (User* asker : {&t.m, &t.a, &t.b})
      (void)asker->node.call("getlk", [&]() -> Result<void> {
        const auto found = asker->node.fs().getlk(t.a.file.ino, {.type = Type::kWrite, .owner = 9});
        EXPECT_EQ(found->type, Type::kRead);
        EXPECT_EQ(found->end, 7U);
        EXPECT_EQ(found->pid, asker == &t.a ? 77 : 0);
        return {};
      });
    Pending& writer = t.wait_for(t.b, 5);
    User other(t.a.node, 2);
    fs::LockRequest shared = other.request(Type::kRead, 5);
    shared.pid = 78;
    const Pending& reader = t.start(other, shared);
    rt::sleep_for(100ms);
    EXPECT_EQ(reader.error, std::nullopt);
    rt::sleep_for(400ms);
    EXPECT_EQ(reader.error, 0);  // it has overtaken the writer
    writer.interrupted = true;
    rt::sleep_for(100ms);
    EXPECT_EQ(writer.error, EINTR);
    EXPECT_EQ(t.a.node.try_close(t.a.file, 1), 0);
    EXPECT_EQ(t.a.node.try_close(other.file, 2), 0);
    EXPECT_EQ(t.m.lock(5), 0);
    EXPECT_EQ(t.master(), "m");
  });
}

TEST(LockMaster, ClientsLeaveAMasterWithASlowLink) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.b.lock(0), 0);
    t.m.node.host().set_peer_faults({.late = 10'000, .late_max = 300ms});
    for (const Time end = rt::now() + 4s; rt::now() < end; rt::sleep_for(50ms))
      for (User* user : {&t.a, &t.b}) user->cycle(1);
    EXPECT_NE(t.master(), "m");
    EXPECT_EQ(t.a.lock(0), EWOULDBLOCK);
  });
}

TEST(LockMaster, AnUnhealthyMasterStoresItsListsBeforeItIsFenced) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.b.lock(0), 0);
    t.m.node.device().set_path(SimDevice::Path::kQueueing);
    t.m.node.put("m/data", "new");
    for (const Time end = rt::now() + 3s; rt::now() < end; rt::sleep_for(50ms))
      for (User* user : {&t.m, &t.a}) user->cycle(1);
    EXPECT_NE(t.master(), "m");
    EXPECT_EQ(t.a.lock(0), EWOULDBLOCK);
    t.m.node.device().set_path(SimDevice::Path::kWorking);
  });
}

TEST(LockMaster, AQuietListReturnsToItsKey) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.a.lock(0), 0);
    const Pending& standby = t.wait_for(t.b, 0);
    for (int polls = 0; polls < 60; ++polls, rt::sleep_for(100ms))
      EXPECT_EQ(t.m.lock(0), EWOULDBLOCK);
    EXPECT_EQ(t.master(), "");
    EXPECT_EQ(t.key().held.size(), 1U);
    EXPECT_EQ(t.key().waiting.size(), 1U);
    EXPECT_EQ(t.keys("tenure").size(), 0U);
    EXPECT_EQ(t.a.unlock(0), 0);
    rt::sleep_for(20ms);
    EXPECT_EQ(standby.error, 0);
  });
}

TEST(LockMaster, AStatCostsAFewCommitsAndTheKeyGoesAway) {
  with_trio([](Trio& t) {
    t.m.node.put("m/busy", "");
    t.m.file = t.m.node.open("m/busy", O_RDWR);
    EXPECT_EQ(t.m.lock(0), 0);
    t.a.node.stat("m/busy");
    t.m.cycle(1, 5);
    rt::sleep_for(200ms);
    t.count_commits();
    t.m.cycle(1, 200);
    EXPECT_EQ(t.commits, 0U);
    EXPECT_EQ(t.m.node.write(t.m.file, 0, "x"), 0);
    EXPECT_EQ(t.m.unlock(0), 0);
    EXPECT_EQ(t.keys("plock").size(), 2U);
    rt::sleep_for(13s);
    EXPECT_EQ(t.keys("plock").size(), 1U);  // of "d/lock", whose X another node has
    EXPECT_EQ(t.keys("tenure").size(), 0U);
  });
}

TEST(LockMaster, ASoleUserBecomesTheMaster) {
  with_trio([](Trio& t) {
    for (int i = 0; i < 150; ++i, rt::sleep_for(20ms)) t.a.cycle(0);
    EXPECT_EQ(t.master(), "a");
  });
}

TEST(LockMaster, ClientsKeepTheirLocksAndTheirOrderWhenTheMasterFails) {
  for (const bool hangs : {false, true})
    with_trio([hangs](Trio& t) {
      EXPECT_EQ(t.m.lock(0), 0);
      EXPECT_EQ(t.a.lock(1), 0);
      const Pending &first = t.wait_for(t.b, 0), &second = t.wait_for(t.a, 0);
      hangs ? t.m.node.freeze(20s) : t.m.node.crash();
      rt::sleep_for(2s);
      EXPECT_EQ(first.error, std::nullopt);
      rt::sleep_for(kTakeover - 2s);
      EXPECT_EQ(first.error, 0);
      EXPECT_EQ(second.error, std::nullopt);
      EXPECT_EQ(t.b.lock(1), EWOULDBLOCK);
      EXPECT_EQ(t.b.unlock(0), 0);
      rt::sleep_for(20ms);
      EXPECT_EQ(second.error, 0);
    });
}

TEST(LockMaster, ADeadClientBlocksOnlyItsOwnLocks) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.a.lock(0), 0);
    const Pending& waiter = t.wait_for(t.b, 0);
    const Time died = rt::now();
    t.a.node.crash();
    for (; rt::now() < died + 2s; rt::sleep_for(50ms)) {
      const Time began = rt::now();
      t.b.cycle(1);
      EXPECT_LT(rt::now() - began, 200ms);
    }
    EXPECT_EQ(waiter.error, std::nullopt);
    rt::sleep_until(died + kTakeover);
    EXPECT_EQ(waiter.error, 0);
  });
}

TEST(LockMaster, ALeavingMasterStoresTheList) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.a.lock(0), 0);
    const Pending& waiter = t.wait_for(t.b, 0);
    EXPECT_EQ(t.m.node.unmount(), 0);
    EXPECT_EQ(t.master(), "");
    EXPECT_EQ(t.a.unlock(0), 0);
    rt::sleep_for(50ms);
    EXPECT_EQ(waiter.error, 0);
    EXPECT_EQ(t.keys("tenure").size(), 0U);
  });
}

// The shutdown may have interrupted a delegation, whose list then needs the clients' entries.
TEST(LockMaster, ALeavingMasterKeepsTheRecordsOfItsClients) {
  with_trio([](Trio& t) {
    t.a.node.freeze(1s);
    EXPECT_EQ(t.m.node.unmount(), 0);
    rt::sleep_for(100ms);
    const std::vector<meta::KeyValue> records = t.keys("tenure");
    ASSERT_EQ(records.size(), 1U);
    EXPECT_EQ(meta::parse_tenure_key(t.cluster.keys(), records[0].key)->node, "a");
    rt::sleep_for(1500ms);
    EXPECT_EQ(t.keys("tenure").size(), 0U);
  });
}

TEST(LockMaster, ANodeThatCannotReachTheMasterUsesTheKey) {
  for (const char* name : {"off", "blocked"})
    with_trio([name](Trio& t) {
      for (const char* other : {"m", "a", "b"}) t.cluster.network().partition(name, other, true);
      User outsider(t.cluster.mount(name));
      EXPECT_EQ(t.a.lock(0), 0);
      t.processes.spawn([&t] {
        for (;; rt::sleep_for(20ms)) t.m.cycle(1), t.b.cycle(2);
      });
      const Time began = rt::now();
      EXPECT_EQ(outsider.lock(0), EWOULDBLOCK);
      EXPECT_LT(rt::now() - began, 1s);
      const Pending& waiter = t.wait_for(outsider, 0);
      rt::sleep_for(4s);
      EXPECT_EQ(t.master(), "");
      EXPECT_EQ(t.a.unlock(0), 0);
      rt::sleep_for(50ms);
      EXPECT_EQ(waiter.error, 0);
      EXPECT_EQ(outsider.unlock(0), 0);
      rt::sleep_for(1s);
      EXPECT_NE(t.master(), "");
      for (Mount* node : {&t.m.node, &t.b.node}) node->crash();  // they run the loop's calls
    });
}

TEST(LockMaster, EachCallTakesEffectOnceWhateverHappensToItsMessages) {
  using Kind = meta::LockCall::Kind;
  for (const auto fault : {SimFrameFault::kLose, SimFrameFault::kLate, SimFrameFault::kRepeat})
    for (int message = 0; message < 6; ++message)
      with_trio([=](Trio& t) {
        const auto fail_in = [&](int step, Kind kind) {
          if (message / 2 == step) t.fail_next(kind, message % 2 == 1, fault);
        };
        fail_in(0, Kind::kApply);
        EXPECT_EQ(t.a.lock(0), 0);
        const Pending& waiter = t.wait_for(t.b, 0);
        fail_in(1, Kind::kApply);
        fail_in(2, Kind::kGranted);
        EXPECT_EQ(waiter.error, std::nullopt);
        EXPECT_EQ(t.a.unlock(0), 0);
        rt::sleep_for(1s);
        EXPECT_EQ(waiter.error, 0);
        EXPECT_EQ(t.a.lock(0), EWOULDBLOCK);
        EXPECT_EQ(t.b.unlock(0), 0);
        rt::sleep_for(4s);
        EXPECT_EQ(t.m.lock(0), 0);
      });
}

TEST(LockMaster, AGrantThatTheWaiterMissesEndsTheTenure) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.m.lock(0), 0);
    const Pending& waiter = t.wait_for(t.b, 0);
    // The client's pings still get their replies.
    t.b.node.node().channel().serve(peer::Service::kAdvisoryLocks, {});
    EXPECT_EQ(t.m.unlock(0), 0);
    rt::sleep_for(200ms);
    EXPECT_EQ(waiter.error, 0);
  });
}

// The master has passed the lock on, and dies before the client hears of that.
TEST(LockMaster, AReleaseInDoubtIsNotStored) {
  for (const bool restarts : {false, true})
    with_trio([restarts](Trio& t) {
      EXPECT_EQ(t.a.lock(0), 0);
      const Pending& waiter = t.wait_for(t.b, 0);
      t.fail_next(meta::LockCall::Kind::kApply, /*of_reply=*/true, SimFrameFault::kLose);
      const Pending& unlock = t.start(t.a, t.a.request(Type::kUnlock, 0));
      EXPECT_EQ(waiter.error, 0);
      EXPECT_EQ(unlock.error, std::nullopt);
      const Time died = rt::now();
      t.m.node.crash();
      if (restarts) t.a.node.restart();
      rt::sleep_until(died + 2s);
      EXPECT_EQ(t.key().held.size(), 1U);
      EXPECT_EQ(t.key().held.at(0).node, "b");
      rt::sleep_for(2s);
      EXPECT_EQ(unlock.error, 0);
    });
}

TEST(LockMaster, AnEntryFromBeforeTheMasterDoesNotComeBack) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.a.lock(0), 0);
    EXPECT_EQ(t.b.lock(1), 0);
    rt::sleep_for(2500ms);
    t.make_master();
    EXPECT_EQ(t.a.unlock(0), 0);
    t.m.node.crash();
    EXPECT_EQ(t.b.lock(0), 0);
    EXPECT_EQ(t.a.lock(1), EWOULDBLOCK);
  });
}

TEST(LockMaster, RestartedProcessesKeepTheirLocks) {
  for (const int which : {1, 2, 3})
    with_trio([which](Trio& t) {
      EXPECT_EQ(t.m.lock(0), 0);
      EXPECT_EQ(t.a.lock(1), 0);
      EXPECT_EQ(t.b.lock(2), 0);
      const Pending &on_a = t.wait_for(t.a, 2), &on_b = t.wait_for(t.b, 0);
      if (which & 1) t.m.node.restart();
      if (which & 2) t.a.node.restart();
      rt::sleep_for(200ms);
      EXPECT_EQ(t.m.lock(1), EWOULDBLOCK);
      EXPECT_EQ(t.a.lock(0), EWOULDBLOCK);
      EXPECT_EQ(t.m.unlock(0), 0);
      EXPECT_EQ(t.b.unlock(2), 0);
      rt::sleep_for(100ms);
      EXPECT_EQ(on_a.error, 0);
      EXPECT_EQ(on_b.error, 0);
      EXPECT_EQ(t.m.node.rejoins() + t.a.node.rejoins(), 0U);
    });
}

TEST(LockMaster, ALongListOrAMixedRequestGoesToTheKey) {
  with_trio([](Trio& t) {
    EXPECT_EQ(t.a.lock(0), 0);
    EXPECT_EQ(t.a.lock(0, Type::kRead), 0);
    EXPECT_EQ(t.a.lock(1), 0);
    EXPECT_EQ(t.master(), "m");
    EXPECT_EQ(t.a.node.lock(t.a.file, t.a.request(Type::kRead, 1, 2)), 0);
    EXPECT_EQ(t.master(), "");
    EXPECT_EQ(t.b.lock(1, Type::kRead), 0);
  });
  with_trio([](Trio& t) {
    for (std::uint64_t i = 0; i < 401; ++i) EXPECT_EQ(t.a.lock(2 * i), 0);
    EXPECT_EQ(t.key().held.size(), 401U);
  });
}

TEST(LockMaster, ADeletedFileLeavesNoKey) {
  with_trio([](Trio& t) {
    for (User* user : {&t.m, &t.a, &t.b}) user->node.close(user->file);
    rt::sleep_for(3s);
    EXPECT_EQ(t.b.node.unlink("d/lock"), 0);
    rt::sleep_for(13s);
    EXPECT_EQ(t.keys("plock").size() + t.keys("tenure").size(), 0U);
  });
}

TEST(LockMaster, AFencedMemberLosesNothingIfNobodyWantedAnything) {
  for (const int which : {1, 2, 3})
    with_trio([which](Trio& t) {
      std::vector<User*> fenced;
      if (which & 1) fenced.push_back(&t.a);
      if (which & 2) fenced.push_back(&t.m);
      EXPECT_EQ(t.m.lock(10), 0);
      EXPECT_EQ(t.a.lock(11), 0);
      t.cut_after_write(*fenced[0]);
      for (User* user : fenced) user->node.kv().set_partitioned(true);
      rt::sleep_for(which == 2 ? 70s : 6s);
      for (User* user : fenced) {
        EXPECT_EQ(t.heal(*user), user == fenced[0] ? "new" : "old");
        EXPECT_FALSE(user->lost());
      }
      EXPECT_EQ(t.b.lock(10), EWOULDBLOCK);
      EXPECT_EQ(t.b.lock(11), EWOULDBLOCK);
    });
}

TEST(LockMaster, ANodeThatNeverCalledTheMasterLosesNothingEither) {
  with_trio([](Trio& t) {
    User late(t.cluster.mount("late"));
    EXPECT_EQ(late.node.mkdir("late"), 0);
    late.node.put("late/data", "old");
    const File data = late.node.open("late/data", O_RDWR);
    EXPECT_EQ(late.node.syncfs(), 0);
    rt::sleep_for(13s);
    EXPECT_EQ(late.lock(1), 0);
    EXPECT_EQ(late.node.write(data, 0, "new"), 0);
    EXPECT_EQ(late.unlock(1), 0);
    late.node.kv().set_partitioned(true);
    t.make_master();
    rt::sleep_for(6s);
    EXPECT_EQ(t.heal(late), "new");
  });
}

TEST(LockMaster, AFencedMemberLosesOnlyWhatAnotherNodeHasHad) {
  for (const bool master : {false, true})
    for (const std::uint64_t taken : {99, 2, 3})
      with_trio([=](Trio& t) {
        User& user = master ? t.m : t.a;
        EXPECT_EQ(user.lock(2), 0);
        t.cut_after_write(user);
        rt::sleep_for(kTakeover);
        EXPECT_EQ(t.b.lock(taken), 0);
        EXPECT_EQ(t.b.unlock(taken), 0);
        // Any change of a whole list ends the proof for released locks.
        EXPECT_EQ(t.heal(user), master && taken == 3 ? "new" : "old");
        EXPECT_EQ(user.lost(), taken == 2);
      });
}

TEST(LockMaster, ALockThatWasReleasedInDoubtCountsAsUsed) {
  with_trio([](Trio& t) {
    t.cut_after_write(t.m);
    EXPECT_EQ(t.b.lock(99), 0);
    t.fail_next(meta::LockCall::Kind::kApply, /*of_reply=*/false, SimFrameFault::kLose);
    EXPECT_EQ(t.b.unlock(99), 0);
    EXPECT_EQ(t.heal(t.m), "old");
  });
}

// The client keeps its connection and its epoch, so only its lease can end the tenure.
TEST(LockMaster, TheMasterStopsWhenTheLeaseOfAClientExpires) {
  with_trio([](Trio& t) {
    Mount& silent = t.cluster.mount("silent");
    t.make_master();
    const meta::TenureId tenure = t.key().master->tenure;
    const meta::LockCall ping{.kind = meta::LockCall::Kind::kPing, .tenure = tenure.number};
    peer::Reply reply;
    (void)silent.call("ping", [&]() -> Result<void> {
      reply =
          silent.node().channel().call({tenure.node, tenure.epoch}, peer::Service::kAdvisoryLocks,
                                       meta::encode(ping), rt::now() + 1s);
      return {};
    });
    ASSERT_EQ(reply.delivery, peer::Delivery::kReplied);
    ASSERT_EQ(meta::decode_lock_reply(reply.payload)->status, meta::LockReply::Status::kDone);
    const Time pinged = rt::now();
    const auto serves_after = [&](Nanos delay) {
      for (; rt::now() < pinged + delay; rt::sleep_for(20ms)) t.m.cycle(0), t.b.cycle(1);
      const std::optional<meta::Delegation> master = t.key().master;
      return master && master->tenure == tenure;
    };
    EXPECT_TRUE(serves_after(500ms));
    EXPECT_FALSE(serves_after(1100ms));
  });
}

TEST(LockMaster, TheMasterStopsBeforeAClientCanBeFenced) {
  with_trio([](Trio& t) {
    t.a.node.kv().set_partitioned(true);
    for (int i = 0; !t.a.node.host().fenced(); ++i, rt::sleep_for(20ms))
      if (i % 20 == 0) t.b.cycle(0);
    for (const meta::KeyValue& record : t.keys("tenure"))
      EXPECT_NE(meta::parse_tenure_key(t.cluster.keys(), record.key)->node, "a");
    EXPECT_EQ(t.heal(t.a), "old");
  });
}

}  // namespace
}  // namespace etcfs::sim
