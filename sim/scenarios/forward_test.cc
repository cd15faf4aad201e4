// Forwarded operations keep the guarantees of local ones.
#include <sys/stat.h>

#include "daemon/node.h"
#include "meta/schema/forwarding.h"
#include "rt/cancel.h"
#include "sim/fakes/sim_device.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/fakes/sim_kv.h"
#include "sim/host/sim_host.h"
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

using ForwardKind = meta::ForwardRequest::Kind;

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

TEST(Forwarding, ALinkSucceedsIfItsReplyIsLostAndTheFileIsRemoved) {
  with_service([](Served& s) {
    const Ino old = s.sender->stat("old").ino;
    rt::Group others(rt::Runtime::current(), "others");
    others.spawn([&] {
      while (s.cluster.etcd().range({s.cluster.keys().dirent(s.directory, "new")}, {})->kvs.empty())
        rt::sleep_for(10us);
      s.cluster.network().reset("a", "b");
      s.sender->freeze(500ms);
      for (const char* name : {"old", "new"}) EXPECT_EQ(s.server->unlink(name), 0);
    });
    const auto link = [&](const fs::Caller& caller) {
      return outcome_of(s.sender->fs().link(caller, old, s.directory, "new"));
    };
    EXPECT_EQ(request(*s.sender, "link", link), 0);
    others.wait();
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

TEST(Forwarding, AFencedServerKeepsItsOwnChangesAndReportsNoLoss) {
  for (const ForwardKind kind :
       {ForwardKind::kWrite, ForwardKind::kCreate, ForwardKind::kUnlink, ForwardKind::kRename})
    with_service([kind](Served& s) {
      Ino own;
      ASSERT_EQ(s.server->call("mkdir",
                               [&]() -> Result<void> {
                                 ETCFS_TRY(const fs::Entry made,
                                           s.server->fs().mkdir({}, kRootIno, "own", 0755));
                                 own = made.ino;
                                 return {};
                               }),
                0);
      const auto make = [&](std::string_view name) {
        return s.server->call("mknod", [&]() -> Result<void> {
          ETCFS_CHECK(s.server->fs().mknod({}, own, name, S_IFREG | 0644, 0));
          return {};
        });
      };
      ASSERT_EQ(make("first"), 0);
      ASSERT_EQ(s.server->syncfs(), 0);
      ASSERT_TRUE(s.is_forwarded());
      s.server->host().set_partition(Partition::kBoth);
      expect_once(s, kind, 50ms, [&] {
        EXPECT_EQ(make("later"), 0);
        while (!s.server->host().fenced()) rt::sleep_for(1ms);
        s.server->host().set_partition(Partition::kNone);
        s.server->await_rejoin(1);
      });
      EXPECT_EQ(s.server->losses().files, std::vector<Ino>{});
      EXPECT_EQ(make("later"), EEXIST);
    });
}

// The two writes share a write set, so the server cannot repeat its own alone.
TEST(Forwarding, AFencedServerDoesNotRepeatAForwardedWriteWithItsOwn) {
  with_service([](Served& s) {
    const File own = s.server->open("log", O_WRONLY | O_APPEND);
    ASSERT_EQ(s.server->syncfs(), 0);
    s.server->host().set_partition(Partition::kBoth);
    EXPECT_EQ(s.server->write(own, 0, "own\n", {.append = true}), 0);

    expect_once(s, ForwardKind::kWrite, 50ms, [&] {
      while (!s.server->host().fenced()) rt::sleep_for(1ms);
      s.sender->freeze(1500ms);  // so that the file is unchanged at the rejoin
      s.server->host().set_partition(Partition::kNone);
      s.server->await_rejoin(1);
    });
    EXPECT_EQ(s.server->losses().files, std::vector<Ino>{own.ino});
  });
}

TEST(Forwarding, NothingBuildsOnAWriteOfUnknownOutcome) {
  for (const bool restart : {false, true})
    with_service([restart](Served& s) {
      s.cluster.network().set_blocked(s.sender->host().name(), s.server->host().name(), true);
      s.sender->host().set_partition(Partition::kBoth);
      rt::Group faults(rt::Runtime::current(), "fault");
      faults.spawn([&] {
        while (!s.sender->host().fenced()) rt::sleep_for(10ms);
        s.sender->host().set_partition(Partition::kNone);
        s.cluster.network().heal();
        if (restart) s.sender->restart();
      });
      EXPECT_EQ(s.append("first\n"), EIO);
      faults.wait();
      EXPECT_EQ(s.append("second\n"), EIO);
      EXPECT_EQ(s.sender->rename("log", "published"), EIO);
      EXPECT_EQ(s.server->get("log"), "start\n");
    });
}

// One of the delays makes the read of the receipt the first request that outlasts the epoch.
TEST(Forwarding, AScrubbedReceiptDoesNotRepeatAChange) {
  for (Nanos delay = 100us; delay < 60ms; delay += 1500us)
    with_service([delay](Served& s) {
      s.sender->kv().set_options({.latency_min = 1ms, .latency_max = 1ms});
      const meta::RangeOp epoch{s.cluster.keys().epoch(s.sender->host().name())};
      const std::string before = s.cluster.etcd().range(epoch, {})->kvs.at(0).value;
      bool lost = false;
      s.cluster.network().on_frame = [&](const auto&, const auto&, const peer::Frame& frame) {
        const bool first = frame.type == peer::FrameType::kReply && !std::exchange(lost, true);
        return first ? SimFrameFault::kReset : SimFrameFault::kNone;
      };
      rt::Group faults(rt::Runtime::current(), "fault");
      faults.spawn([&] {
        while (!lost) rt::sleep_for(50us);
        rt::sleep_for(delay);
        s.sender->kv().set_options({.latency_min = 5s, .latency_max = 5s});
        while (s.cluster.etcd().range(epoch, {})->kvs.at(0).value == before) rt::sleep_for(10ms);
        const std::string all = s.cluster.keys().all("receipt");
        EXPECT_TRUE(
            s.cluster.etcd().txn({.success = {meta::DeleteOp{all, meta::prefix_end(all)}}}).done());
        // The read succeeds before a heartbeat does.
        for (std::uint64_t n = 1; n <= 4; ++n) s.sender->kv().fail_txn(n, SimFault::kLoseRequest);
        s.sender->kv().set_options({});
      });
      const int error = s.append("line\n");
      faults.wait();
      s.cluster.network().on_frame = {};
      EXPECT_TRUE(error == 0 || error == EIO);
      EXPECT_EQ(s.server->get("log"), "start\nline\n");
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
    ASSERT_EQ(s.sender->mkdir("sub"), 0);
    ASSERT_EQ(s.sender->rename("sub", "renamed"), 0);  // takes the lock
    rt::sleep_for(100ms);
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
        const auto stored = s.cluster.etcd().range({s.cluster.keys().inode(old.ino)}, {});
        EXPECT_EQ(meta::decode_inode(stored->kvs.at(0).value)->size, 5U);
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

// Runs `look` on the serving node again and again while `change` is forwarded and commits slowly.
void observe_change(Served& s, const std::function<int()>& change,
                    const std::function<void()>& look) {
  ASSERT_EQ(s.server->syncfs(), 0);
  s.server->kv().set_options({.latency_min = 8ms, .latency_max = 8ms});
  const std::uint64_t before = forwarded();
  bool done = false;
  rt::Group sender(rt::Runtime::current(), "sender");
  sender.spawn([&] {
    EXPECT_EQ(change(), 0);
    done = true;
  });
  while (!done) {
    look();
    rt::sleep_for(500us);
  }
  sender.wait();
  EXPECT_GT(forwarded(), before);
}

meta::Inode committed_inode(Served& s, Ino ino) {
  const auto stored = s.cluster.etcd().range({s.cluster.keys().inode(ino)}, {});
  return *meta::decode_inode(stored->kvs.at(0).value);
}

TEST(Forwarding, ALocalProgramSeesAnAppendOnlyOnceItHasCommitted) {
  with_service([](Served& s) {
    observe_change(
        s, [&] { return s.append("line\n"); },
        [&] {
          const std::uint64_t seen = s.server->fstat(s.log).size;
          EXPECT_LE(seen, committed_inode(s, s.log.ino).size);
        });
    EXPECT_EQ(s.server->fstat(s.log).size, 11U);
  });
}

TEST(Forwarding, TheServerStoresAClosedFileBeforeAnotherNodeAsks) {
  with_service([](Served& s) {
    s.server->put("new", "data");
    const Ino file = s.server->stat("new").ino;
    rt::sleep_for(100ms);  // much less than the age at which dirty data is written back
    ASSERT_TRUE(s.has_inode(file));
    EXPECT_EQ(committed_inode(s, file).size, 4U);
  });
}

TEST(Forwarding, ALocalProgramSeesANameOnlyOnceItHasCommitted) {
  with_service([](Served& s) {
    observe_change(
        s, [&] { return s.sender->create("new", O_WRONLY); },
        [&] {
          if (s.server->lookup("new") != 0) return;
          const meta::RangeOp entry{s.cluster.keys().dirent(s.directory, "new")};
          EXPECT_EQ(s.cluster.etcd().range(entry, {})->kvs.size(), 1U);
        });
    EXPECT_EQ(s.server->lookup("new"), 0);
  });
}

TEST(Forwarding, TheDirectorysTimesHideAnUncommittedChange) {
  with_service([](Served& s) {
    const WallTime before = s.server->stat("").mtime;
    observe_change(
        s, [&] { return s.sender->create("new", O_WRONLY); },
        [&] {
          const WallTime seen = s.server->stat("").mtime;
          EXPECT_TRUE(seen == before || seen == committed_inode(s, s.directory).mtime);
        });
    EXPECT_FALSE(s.server->stat("").mtime == before);
  });
}

TEST(Forwarding, ASendersEarlierChangesCommitFirst) {
  with_service([](Served& s) {
    const Ino own = s.sender->mkdir("own") == 0 ? s.sender->stat("own").ino : Ino{};
    const auto make = [&](const char* name) {
      return s.sender->call(
          "mknod", [&] { return outcome_of(s.sender->fs().mknod({}, own, name, S_IFREG, 0)); });
    };
    ASSERT_EQ(make("first"), 0);
    ASSERT_EQ(s.sender->syncfs(), 0);
    s.sender->kv().set_options({.latency_min = 20ms, .latency_max = 20ms});
    ASSERT_EQ(make("second"), 0);
    const StepNo earlier = s.sender->node().stream().last_appended();
    ASSERT_LT(s.sender->node().stream().last_committed(), earlier);
    const std::uint64_t before = forwarded();
    ASSERT_EQ(s.append("line\n"), 0);
    EXPECT_EQ(forwarded(), before + 1);
    EXPECT_GE(s.sender->node().stream().last_committed(), earlier);
  });
}

// Each overwrite frees a block in the sender's arena, which the sender merges.
TEST(Forwarding, OverwritesDoNotWaitForTheSendersMerges) {
  with_service([](Served& s) {
    constexpr std::uint64_t kWrites = 40;
    s.sender->put("big", std::string(kWrites * kBlockBytes, 'x'));
    ASSERT_EQ(s.sender->syncfs(), 0);
    rt::sleep_for(100ms);
    const File big = s.sender->open("big", O_WRONLY);
    const std::string block(kBlockBytes, 'y');
    const meta::CommitStream::Counters& own = s.sender->node().stream().counters();
    const std::uint64_t before = forwarded(), steps = own.steps, commits = own.transactions;
    for (std::uint64_t i = 0; i < kWrites; ++i) {
      const auto write_and_sync = [&](const fs::Caller& caller) -> Result<void> {
        ETCFS_CHECK(s.sender->fs().write(caller, big.ino, big.handle, i * kBlockBytes,
                                         std::as_bytes(std::span(block)), {}));
        rt::sleep_for(2ms);
        return i % 2 == 0 ? Result<void>() : s.sender->fs().fsync(big.ino, big.handle, true);
      };
      ASSERT_EQ(request(*s.sender, "write", write_and_sync), 0);
    }
    EXPECT_EQ(forwarded(), before + kWrites);
    EXPECT_GT(own.steps, steps);
    EXPECT_LT(own.transactions - commits, kWrites / 4);
  });
}

// The server's write arrives while a forwarded one commits, and the next forwarded one soon after.
TEST(Forwarding, SyncedWritersOnBothNodesShareCommits) {
  with_service([](Served& s) {
    const File own = s.server->open("log", O_WRONLY | O_APPEND);
    const auto write_and_sync = [&](const fs::Caller& caller) -> Result<void> {
      ETCFS_CHECK(s.server->fs().write(caller, own.ino, own.handle, 0,
                                       std::as_bytes(std::span("own\n", 4)),
                                       {.append = true, .dsync = true}));
      return s.server->fs().fsync(own.ino, own.handle, true);
    };
    s.server->kv().set_options({.latency_min = 4ms, .latency_max = 4ms});
    ASSERT_EQ(s.append("first\n"), 0);
    const meta::CommitStream::Counters& stream = s.server->node().stream().counters();
    const std::uint64_t before = stream.transactions;
    rt::Group sender(rt::Runtime::current(), "sender");
    sender.spawn([&] {
      for (int i = 0; i < 2; ++i) EXPECT_EQ(s.append("line\n"), 0);
    });
    rt::sleep_for(3ms);
    EXPECT_EQ(request(*s.server, "write", write_and_sync), 0);
    sender.wait();
    EXPECT_EQ(stream.transactions - before, 2u);
  });
}

TEST(Forwarding, ASyncedWriteBehindAForwardedOneCanBeInterrupted) {
  with_service([](Served& s) {
    const File own = s.server->open("log", O_WRONLY | O_APPEND);
    s.server->kv().set_options({.latency_min = 20ms, .latency_max = 20ms});
    rt::Group sender(rt::Runtime::current(), "sender");
    sender.spawn([&] { EXPECT_EQ(s.append("line\n"), 0); });
    rt::sleep_for(5ms);
    s.server->host().set_partition(Partition::kBoth);
    std::optional<rt::CancelScope> writing;
    s.server->spawn([&] {
      writing.emplace();
      EXPECT_FALSE(s.server->fs().write({}, own.ino, own.handle, 0,
                                        std::as_bytes(std::span("own\n", 4)),
                                        {.append = true, .dsync = true}));
      writing.reset();
    });
    rt::sleep_for(100ms);
    writing->cancel();
    rt::sleep_for(10s);
    EXPECT_FALSE(writing);
    s.server->host().set_partition(Partition::kNone);
    sender.wait();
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

TEST(Forwarding, RemovingANameThatTheServerHasMovedInTakesTheLock) {
  with_service([](Served& s) {
    ASSERT_EQ(s.server->mkdir("work"), 0);
    ASSERT_EQ(s.server->rename("old", "work/old"), 0);
    ASSERT_EQ(s.server->lookup("work/old"), 0);
    ASSERT_EQ(s.server->rename("work/old", "old"), 0);
    ASSERT_TRUE(s.is_forwarded());
    const std::size_t handoffs = s.server->node().locks().counters().releases;
    EXPECT_EQ(s.sender->unlink("old"), 0);
    EXPECT_GT(s.server->node().locks().counters().releases, handoffs);
  });
}

TEST(Forwarding, ARequestForSpaceWaitsForAnOrphanThatASenderPassesOn) {
  const auto script = [](Served& s) {
    const File file = s.sender->open("old", O_WRONLY);
    ASSERT_EQ(s.server->unlink("old"), 0);
    for (int i = 0; i < 10; ++i, rt::sleep_for(30ms)) ASSERT_EQ(s.append("line\n"), 0);
    ASSERT_TRUE(s.has_inode(file.ino));
    s.sender->close(file);
    block::Space& space = s.sender->node().space();
    EXPECT_EQ(request(*s.sender, "space", [&](auto&) { return space.commit_pending_frees(); }), 0);
    EXPECT_FALSE(s.has_inode(file.ino));
  };
  for (std::uint64_t seed = 1; seed <= 10; ++seed) with_service(script, seed);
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

// `killed` has a value until the write's handler has ended.
void kill_during_append(Served& s, std::optional<rt::CancelScope>& killed, Nanos after) {
  s.sender->spawn([&s, &killed] {
    killed.emplace();
    const std::string line = "line\n";
    (void)s.sender->fs().write({}, s.log.ino, s.log.handle, 0, std::as_bytes(std::span(line)),
                               {.append = true});
    killed.reset();
  });
  rt::sleep_for(after);
  killed->cancel();
}

TEST(Forwarding, ACloseWaitsForTheWriteOfAKilledProcess) {
  with_service([](Served& s) {
    s.server->freeze(1s);
    std::optional<rt::CancelScope> killed;
    kill_during_append(s, killed, 100ms);
    const Time begin = rt::now();
    s.sender->close(s.log);
    EXPECT_GE(rt::now() - begin, 900ms);
  });
}

// The killed write's request is lost, so a later one that did not wait would be answered first.
TEST(Forwarding, AWriteFollowsThatOfAKilledProcess) {
  with_service([](Served& s) {
    const auto block = [&](bool blocked) {
      s.cluster.network().set_blocked(s.sender->host().name(), s.server->host().name(), blocked);
    };
    block(true);
    std::optional<rt::CancelScope> killed;
    kill_during_append(s, killed, 10ms);
    block(false);
    EXPECT_EQ(s.append("later\n"), 0);
    EXPECT_FALSE(killed);
    rt::sleep_for(5s);
    EXPECT_TRUE(s.server->get("log").ends_with("later\n"));
  });
}

TEST(Forwarding, ACloseWaitsForAWriteThatIsNotRepeatedAfterARestart) {
  with_service([](Served& s) {
    s.cluster.network().set_blocked(s.sender->host().name(), s.server->host().name(), true);
    s.sender->spawn([&] {
      const std::string line = "line\n";
      (void)s.sender->fs().write({.request = s.sender->next_request()}, s.log.ino, s.log.handle, 0,
                                 std::as_bytes(std::span(line)), {.append = true});
    });
    rt::sleep_for(10ms);
    const Time begin = rt::now();
    s.sender->restart();
    s.sender->close(s.log);
    EXPECT_GE(rt::now() - begin, 900ms);
    s.cluster.network().heal();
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
