// Each part of the lock service that uses etcd, without the service around it. The test plays the
// peer by writing its keys, so it decides the order of events.
#include <gtest/gtest.h>

#include "cluster/locks/acquirer.h"
#include "cluster/locks/lender.h"
#include "cluster/locks/prefetcher.h"
#include "cluster/locks/recovery.h"
#include "cluster/locks/release.h"
#include "tests/fixtures/lock_test_bed.h"

namespace etcfs::cluster::locks {
namespace {

using namespace test;
using Kind = LockStore::Reply::Kind;
using Outcome = Acquisition::Outcome;

constexpr Family kOne{1}, kTwo{2}, kThree{3};
const HolderId kSelf{"self", Epoch{1}}, kPeer{"peer", Epoch{1}}, kEnded{"ended", Epoch{1}};

// The lower parts, on which each test builds the part that it examines.
struct Parts {
  Parts(rt::Runtime& runtime, std::uint64_t generation)
      : server(runtime), options{.generation = generation} {
    node.locks->stop();  // only the node's membership and commit stream are used
    node.client.close = [this](Family family) { table.find(family)->close(); };
    EXPECT_TRUE(requests.load());
    lifecycle.start();
  }
  ~Parts() { lifecycle.kill(); }

  // Lets watches deliver, fibers run and steps commit.
  void settle() {
    rt::sleep_for(20ms);
    EXPECT_TRUE(node.stream->sync());
  }
  void put(const std::string& key, const std::string& value) {
    EXPECT_TRUE(server.txn({.success = {meta::PutOp{key, value}}}).done());
    settle();
  }
  void put_record(Family family, const RecordId& id, const LockModes& modes) {
    const auto& [name, epoch] = id.holder;
    put(id.is_grant() ? kKeys.grant(family, name, epoch, id.serial)
                      : kKeys.lock(family, name, epoch),
        meta::encode(record_of(modes)));
  }
  void put_request(Family family, const HolderId& id, const LockModes& modes, Serial serial = 5) {
    put(store.request_key(family, id), meta::encode(record_of(modes, serial)));
  }
  FamilyLock& hold(Family family) {
    meta::Step step;
    FamilyLock& lock = writer.adopt(step, family);
    node.stream->append(std::move(step));
    settle();
    return lock;
  }
  FamilyView stored(Family family) { return store.read(family, {}, {}, {}).view; }

  sim::SimKvServer server;
  Node node{server, kSelf.node};
  LockOptions options;
  LockCounters counters;
  Sharing sharing;
  Time writes_end{};
  int flushes = 0;
  std::string events;

  Holders holders{kSelf, [](const HolderId& id) { return id != kEnded; }};
  Lifecycle lifecycle{options.generation != 0, [this] { table.notify_all(); }};
  LockTable table{lifecycle.changed()};
  LockStore store{node.kv,
                  kKeys,
                  *node.guard,
                  node.membership,
                  node.client,
                  100,
                  node.stream->limits().txn_ops,
                  [this] { lifecycle.fence(); }};
  RequestMirror requests{store,
                         lifecycle,
                         holders,
                         {.own_request_deleted = [this](Family, Revision) { events += "own "; },
                          .changed = [this](const RequestChange&) { events += "changed "; },
                          .reloaded = [this](Revision) { events += "reloaded "; }}};
  RecordWriter writer{table, store, *node.stream, counters, options.generation};
  StaleRecords stale{holders, [this](const HolderId&) { return writes_end; },
                     [this] {
                       ++flushes;
                       return Result<void>{};
                     }};
  Releaser releaser{
      {table, store, writer, *node.stream, requests, holders, lifecycle, node.client, counters}};
  OnAcquired install = std::bind_front(&LockTable::acquire, &table);
  InheritedLoans loans;
  Acquisition::Deps acquisition{store,   writer,  requests, sharing, stale,
                                holders, options, counters, install, loans};
};

void with_parts(const std::function<void(Parts&)>& body, std::uint64_t generation = 0) {
  run_sim(1, [&](rt::Runtime& runtime) { body(*std::make_unique<Parts>(runtime, generation)); });
}

void with_restarted_parts(const std::function<void(Parts&)>& body) { with_parts(body, 1); }

TEST(LockStore, ClaimFailsIfARecordIsNewerThanTheRead) {
  with_parts([](Parts& p) {
    const LockStore::Claim claim{.family = kOne, .target = kNamesS};
    const Revision read_at = p.server.revision();
    p.put_record(kOne, {kPeer}, kFilesS);
    const auto refused = p.store.claim_if_unchanged(claim, read_at, {});
    ASSERT_EQ(refused.kind, Kind::kObserved);
    EXPECT_EQ(refused.view.records.at({kPeer}).modes, kFilesS);
    EXPECT_EQ(p.store.claim_if_unchanged(claim, refused.at, {}).kind, Kind::kClaimed);
    EXPECT_EQ(p.stored(kOne).records.at({kSelf}).modes, kNamesS);
  });
}

TEST(LockStore, OnlyAWriteOfUnknownOutcomeMakesAFamilySuspect) {
  with_parts([](Parts& p) {
    p.node.kv.fail_txn(1, sim::SimFault::kLoseReply);
    EXPECT_EQ(p.store.read(kOne, {}, {}, {}).kind, Kind::kFailed);
    EXPECT_FALSE(p.store.is_suspect(kOne));
    p.node.kv.fail_txn(1, sim::SimFault::kLoseReply);
    EXPECT_EQ(p.store.send_request(kOne, {kBothX, 1}).kind, Kind::kFailed);
    EXPECT_TRUE(p.store.is_suspect(kOne));
  });
}

TEST(LockStore, FencedNodeStoresNeitherRecordNorRequest) {
  with_parts([](Parts& p) {
    p.server.txn({.success = {meta::PutOp{kKeys.epoch(kSelf.node), meta::encode_epoch(Epoch{2})}}});
    const auto reply = p.store.claim_if_uncontended({kOne, {}, kBothX}, {}, Request{kBothX, 1});
    EXPECT_EQ(reply.kind, Kind::kFailed);
    EXPECT_EQ(keys_under(p.server, kKeys.all("lock")) + keys_under(p.server, kKeys.all("want")),
              0u);
    p.lifecycle.stop();
    EXPECT_EQ(p.lifecycle.status().error(), Reason::kFenced);
  });
}

TEST(LockStore, UnreadableRecordLocksEverything) {
  with_parts([](Parts& p) {
    p.put(kKeys.lock(kOne, kPeer.node, kPeer.epoch), "\xff\xff");
    EXPECT_EQ(p.stored(kOne).records.at({kPeer}).modes, kBothX);
  });
}

TEST(LockStore, ChangedRequestIsNotGranted) {
  with_parts([](Parts& p) {
    p.put_request(kOne, kPeer, kNamesS);
    meta::Step step;
    p.store.stage_grant(step, kOne, {kPeer, p.requests.of(kOne).at(kPeer), kNamesS});
    p.put_request(kOne, kPeer, kBothX, 6);
    ASSERT_TRUE(p.server.txn(*step.conditional.at(0)).done());
    EXPECT_TRUE(p.stored(kOne).records.empty());
    EXPECT_EQ(p.stored(kOne).requests.at(kPeer).serial, 6u);
  });
}

TEST(LockStore, GuardedGrantFailsOnAnyThirdRecord) {
  const auto granted_beside = [](const std::string& key, bool known_to_receiver = true) {
    bool granted = false;
    with_parts([&](Parts& p) {
      p.put(key, meta::encode(record_of(kNamesS)));
      p.put_request(kOne, kPeer, kNamesX);
      meta::Step step;
      const Serial accepted[] = {3};
      Request request = p.requests.of(kOne).at(kPeer);
      request.basis = Revision{request.modified.v - (known_to_receiver ? 1 : 2)};
      p.store.stage_grant(step, kOne, {kPeer, request, kNamesX, true}, "", accepted);
      granted = p.server.txn(*step.conditional.at(0)).reply.succeeded;
    });
    return granted;
  };
  for (const HolderId& id : {kSelf, kPeer}) {
    EXPECT_TRUE(granted_beside(kKeys.lock(kOne, id.node, id.epoch)));
    for (const Serial serial : {Serial{3}, kMarksSerial})
      EXPECT_TRUE(granted_beside(kKeys.grant(kOne, id.node, id.epoch, serial)));
    EXPECT_FALSE(granted_beside(kKeys.lock(kOne, id.node, Epoch{id.epoch.v + 1})));
    EXPECT_FALSE(granted_beside(kKeys.lock(kOne, id.node + "-2", id.epoch)));
  }
  EXPECT_FALSE(granted_beside(kKeys.lock(kOne, kPeer.node, kPeer.epoch), false));
  EXPECT_FALSE(granted_beside(kKeys.grant(kOne, kPeer.node, kPeer.epoch, 3), false));
  for (const char* third : {"0", "zz"})
    EXPECT_FALSE(granted_beside(kKeys.lock(kOne, third, Epoch{1})));
  for (const Serial unaccepted : {2, 4})
    EXPECT_FALSE(granted_beside(kKeys.grant(kOne, kSelf.node, kSelf.epoch, unaccepted)));
  EXPECT_TRUE(granted_beside(kKeys.lock(Family{kOne.v + 1}, "zz", Epoch{1})));
}

TEST(LockRequestMirror, DistinguishesOwnStaleAndPeerRequests) {
  with_parts([](Parts& p) {
    p.put_request(kOne, kSelf, kNamesS);
    p.put_request(kOne, kEnded, kBothX);
    EXPECT_FALSE(p.requests.requested_by_peer(kOne));
    EXPECT_EQ(p.store.withdraw_request(kOne), 0u);
    p.put_request(kOne, kPeer, kBothX);
    EXPECT_TRUE(p.requests.requested_by_peer(kOne));
    EXPECT_EQ(p.requests.own(kOne), nullptr);
    EXPECT_EQ(p.events, "reloaded changed changed own changed changed ");
  });
}

TEST(LockFamilyMirror, EventsSurviveAnOlderReadAndDoNotAdvanceTheCompare) {
  with_parts([](Parts& p) {
    rt::Condition changed;
    FamilyMirror mirror;
    ASSERT_TRUE(mirror.watch(p.store, kOne, changed));
    const auto read = p.store.read(kOne, {}, {}, {});
    p.put_record(kOne, {kPeer}, kBothX);
    EXPECT_TRUE(mirror.view().records.empty());
    for (int i = 0; i < 2; ++i) {  // with the event buffered, then with it applied
      mirror.update(read.view, read.at);
      EXPECT_EQ(mirror.view().records.size(), 1u);
      EXPECT_EQ(mirror.read_at(), read.at);
    }
  });
}

TEST(LockRecordWriter, RepairKeepsOnlyAwaitedGrants) {
  with_restarted_parts([](Parts& p) {
    const LockTable::Pin lock(p.table, kOne);
    const Serial awaited = p.writer.issue_request(*lock, kFilesS).serial;
    for (Serial serial : {kMainSerial, Serial{1}, awaited})
      p.put_record(kOne, {kSelf, serial}, kFilesS);
    const FamilyLock::Change change(*lock, RecordState::kRepairing);
    p.writer.repair(*lock);
    EXPECT_TRUE(lock->has_uncommitted_steps());
    p.settle();
    const Records records = p.stored(kOne).records;
    ASSERT_EQ(records.size(), 1u);
    EXPECT_EQ(records.begin()->first.serial, (1ull << 32) + 1);
  });
}

TEST(LockSweeper, MarksStayUntilLateWritesHaveEndedAndAreFlushed) {
  with_parts([](Parts& p) {
    meta::LockRecord marks;
    marks.in_place = {{5, 5, LockMode::kExclusive}};
    p.put(kKeys.grant(kOne, kEnded.node, kEnded.epoch, kMarksSerial), meta::encode(marks));
    p.put_record(kOne, {kEnded}, kFilesX);
    p.put_record(kOne, {kPeer}, kNamesX);
    p.put_request(kOne, kEnded, kNamesX);
    p.writes_end = rt::now() + 1s;
    const auto assessment = p.stale.assess(p.stored(kOne).records, rt::now());
    EXPECT_EQ(assessment.blocked.ranges(), marks.in_place);
    EXPECT_EQ(assessment.removable, std::vector{RecordId{kEnded}});

    Sweeper sweeper(p.store, p.requests, p.stale, p.lifecycle, 2);
    ASSERT_TRUE(sweeper.sweep());
    EXPECT_TRUE(p.stored(kOne).requests.empty());
    EXPECT_EQ(p.stored(kOne).records.size(), 2u);
    rt::sleep_until(p.writes_end);
    ASSERT_TRUE(sweeper.sweep());
    EXPECT_EQ(p.stored(kOne).records.size(), 1u);
    EXPECT_EQ(p.flushes, 1);
  });
}

TEST(LockReleaser, OneCommitReleasesGrantsAndRequestsAgain) {
  with_parts([](Parts& p) {
    const LockTable::Pin lock(p.table, p.hold(kOne).family());
    p.put_request(kOne, kPeer, kNamesX);
    WaitQueue::Waiter waiter(lock->waiters(), {kOne, kNamesS});
    lock->acquisition().enter(AcquisitionState::kRunning);
    p.releaser.commit_now(p.releaser.release(*lock, kFilesX).value());
    const auto [records, requests] = p.stored(kOne);
    EXPECT_EQ(records.at({kSelf}).modes, kFilesX);
    EXPECT_EQ(records.at({kPeer, 5}).modes, kNamesX);
    EXPECT_EQ(requests.size(), 1u);
    EXPECT_EQ(requests.at(kSelf).arrived, records.at({kSelf}).modified);
    EXPECT_EQ(requests.at(kSelf).arrived, records.at({kPeer, 5}).modified);
  });
}

TEST(LockRevoker, WaitsForTheRestoreAndThenForTheEndOfTheTurn) {
  with_restarted_parts([](Parts& p) {
    Revoker revoker({p.table, p.releaser, p.sharing, p.requests, p.holders, p.lifecycle,
                     p.node.client, p.options});
    const Time turn_end = rt::now() + p.options.sharing.longest_turn;
    FamilyLock& lock = p.hold(kOne);
    lock.turn().reserve(Turn::Purpose::kOperation);
    p.put_request(kOne, kPeer, kBothS);
    revoker.check(kOne);
    EXPECT_TRUE(lock.revocation().is(RevocationState::kNone));
    p.lifecycle.finish_restoring();
    revoker.check(kOne);
    rt::sleep_until(turn_end - 1ms);
    EXPECT_TRUE(lock.revocation().is(RevocationState::kPending));
    p.settle();
    EXPECT_EQ(lock.held(), kBothS);
    EXPECT_TRUE(lock.revocation().is(RevocationState::kNone));
  });
}

// A filesystem that has not noticed any fault.
struct WillingClient final : LoanClient {
  std::optional<peer::PeerId> lender_of(Family) const override { return std::nullopt; }
  bool await_lending(Family) override { return true; }
  bool lends(Family) const override { return true; }
  meta::LoanReply send(const peer::PeerId&, const meta::LoanRequest&) override { return {}; }
  Use use_of(Ino) const override { return {}; }
  std::string describe(Ino) const override { return {}; }
  GrantData data_of(Family, const meta::Loans&) const override { return {}; }
  std::uint64_t references_version(Family) const override { return 0; }
  void journal(Kept&, const JournaledLoan&) override {}
  void commit_journal() override {}
};

// L2
TEST(Lender, LendsNothingAfterTheLease) {
  with_parts([](Parts& p) {
    using Verdict = meta::LoanReply::Verdict;
    WillingClient client;
    LoanSteps steps(
        {p.store, p.releaser, *p.node.stream, p.lifecycle, client, p.install, p.options.sharing});
    Lender lender(
        {p.table, steps, p.releaser, p.lifecycle, p.node.membership, p.node.client, client, 0});
    const meta::LoanRequest request{meta::LoanRequest::Kind::kBorrow, kOne};
    p.hold(kOne);
    p.server.set_available(false);
    EXPECT_EQ(lender.lend({}, request).verdict, Verdict::kDone);
    rt::sleep_until(p.node.membership.deadline());
    EXPECT_EQ(lender.lend({}, request).verdict, Verdict::kRetry);
    p.server.set_available(true);
  });
}

TEST(LockEvictor, OnlyEvictAllReleasesPinnedFamilies) {
  with_parts([](Parts& p) {
    Evictor evictor(p.table, p.releaser, p.lifecycle, 2);
    for (Family family : {kOne, kTwo, kThree}) p.hold(family);
    const LockTable::Pin oldest(p.table, kOne);
    evictor.evict(kOne);
    evictor.enforce_budget();
    p.settle();
    EXPECT_EQ(p.table.held_count(), 2u);
    EXPECT_EQ(p.table.find_held(kTwo), nullptr);
    evictor.evict_all();
    p.settle();
    EXPECT_EQ(keys_under(p.server, kKeys.all("lock")), 0u);
  });
}

TEST(LockAcquisition, GrantIsAcceptedOnlyTogetherWithItsData) {
  with_parts([](Parts& p) {
    p.put_record(kOne, {kPeer}, kBothX);
    const LockTable::Pin lock(p.table, kOne);
    Acquisition acquisition(p.acquisition, *lock);
    EXPECT_EQ(acquisition.attempt(kNamesX), Outcome::kRetry);
    EXPECT_EQ(acquisition.attempt(kNamesX), Outcome::kWait);
    p.put_record(kOne, {kPeer}, kFilesX);
    p.put_record(kOne, {kSelf, p.stored(kOne).requests.at(kSelf).serial}, kNamesX);
    rt::sleep_until(acquisition.refresh_at());
    EXPECT_EQ(acquisition.attempt(kNamesX), Outcome::kRetry);  // this read finds the grant
    EXPECT_TRUE(lock->held().none());
    EXPECT_EQ(acquisition.attempt(kNamesX), Outcome::kAcquired);
    EXPECT_EQ(lock->held(), kNamesX);
    EXPECT_EQ(p.counters.grants, 1u);
  });
}

TEST(LockAcquirer, ClaimsAnInheritedRecordWhole) {
  with_restarted_parts([](Parts& p) {
    p.put_record(kOne, {kSelf}, kBothX);
    Acquirer acquirer(p.table, p.lifecycle, p.node.membership, p.acquisition);
    EXPECT_TRUE(acquirer.acquire({kOne, kNamesS}));
    EXPECT_EQ(p.table.find(kOne)->held(), kBothX);
    EXPECT_TRUE(p.stored(kOne).requests.empty());
    p.lifecycle.stop();
    EXPECT_EQ(acquirer.acquire({kTwo, kNamesS}).error(), Reason::kShutdown);
  });
}

TEST(LockPrefetcher, SkipsHeldRequestedAndSuspectFamilies) {
  with_parts([](Parts& p) {
    p.put_record(kOne, {kPeer}, kNamesS);
    p.put_request(kTwo, kPeer, kNamesS);
    p.store.mark_suspect(kThree);
    Prefetcher prefetcher({p.table, p.store, p.requests, p.lifecycle, p.counters, p.install}, 4);
    const Family families[] = {Family{5}, kOne, kTwo, kThree, Family{4}, Family{5}};
    ASSERT_TRUE(prefetcher.prefetch(families, kBothS));
    EXPECT_EQ(p.counters.acquire_txns, 2u);
    for (Family family : families) EXPECT_EQ(p.table.vacant(family), family <= kThree);
  });
}

TEST(LockRecovery, RemovesStrayRequestsAtOnceAndStrayRecordsOnDemand) {
  with_parts([](Parts& p) {
    Recovery recovery({p.table, p.store, p.writer, p.requests, p.lifecycle, {}, [](Family) {}});
    p.store.mark_suspect(kOne);
    p.put_record(kOne, {kSelf}, kBothX);
    p.put_request(kOne, kSelf, kBothX);
    recovery.audit();
    EXPECT_TRUE(p.stored(kOne).requests.empty());
    p.put_request(kOne, kPeer, kNamesS);
    EXPECT_EQ(p.stored(kOne).records.size(), 1u);
    recovery.audit();
    p.settle();
    EXPECT_TRUE(p.stored(kOne).records.empty());
  });
}

TEST(LockRecovery, ReclaimsInheritedRecordsOnlyAfterTheRestore) {
  with_restarted_parts([](Parts& p) {
    std::vector<LockModes> acquired;
    const auto acquire = [&](const LockNeed& need) {
      acquired.push_back(need.modes);
      return Result<void>{};
    };
    Recovery recovery(
        {p.table, p.store, p.writer, p.requests, p.lifecycle, acquire, [](Family) {}});
    p.put_record(kOne, {kSelf}, kNamesX);
    p.put_record(kOne, {kSelf, 3}, kFilesX);
    p.put_request(kOne, kPeer, kNamesS);
    recovery.audit();
    p.settle();
    EXPECT_TRUE(acquired.empty());
    p.lifecycle.finish_restoring();
    recovery.audit();
    p.settle();
    EXPECT_EQ(acquired, std::vector{kBothX});
    EXPECT_EQ(p.stored(kOne).records.size(), 2u);
  });
}

}  // namespace
}  // namespace etcfs::cluster::locks
