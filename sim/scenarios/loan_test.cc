// Loans of file locks: their costs, and the rules L1 to L7 of docs/architecture/loans.md.
#include "meta/schema/loans.h"
#include "sim/fakes/sim_kernel_cache.h"
#include "sim/scenarios/forward_fixture.h"

namespace etcfs::sim {
namespace {

using LoanKind = meta::LoanRequest::Kind;
using LoanOutcome = meta::LoanReply::Verdict;

constexpr fs::LockRequest kSessionLock{
    .kind = fs::LockRequest::Kind::kFlock, .type = fs::LockRequest::Type::kWrite, .owner = 7};

std::uint64_t loans_made() { return metrics::value(metrics::Counter::kLoansMade); }

// Expects the file to contain `expected`, and changes both under flock.
void run_session(Mount& mount, const std::string& name, std::string& expected) {
  const File file = mount.open(name, O_RDWR);
  EXPECT_EQ(mount.lock(file, kSessionLock, /*wait=*/true), 0);
  const std::string found = mount.read(file, 0, kBlockBytes);
  EXPECT_EQ(found, expected);
  const std::string count = std::to_string(std::strtoull(expected.c_str(), nullptr, 10) + 1);
  expected.replace(0, count.size(), count);
  EXPECT_EQ(mount.write(file, 0, expected), 0);
  EXPECT_EQ(mount.try_close(file, kSessionLock.owner), 0);
}

// --- Costs

void expect_no_handoffs(int nodes, const PatternStep& step, double commits) {
  const std::uint64_t before = loans_made();
  const PatternCost cost = run_pattern(nodes, 5ms, step, 120);
  EXPECT_GT(loans_made(), before + 20);
  EXPECT_LE(cost.handoffs, 0.05);
  EXPECT_LE(cost.commits, commits);
  EXPECT_LE(cost.round_trips, 10);
}

void hotset_step(Mount& mount, const std::string& process, int step) {
  const std::string name = "s" + std::to_string(random_below(20)), contents(1000, 'x');
  File file;
  int error = mount.try_open(name, O_RDONLY, file);
  if (error == ESTALE) error = mount.try_open(name, O_RDONLY, file);  // as the kernel does
  ASSERT_EQ(error, 0);
  EXPECT_EQ(mount.read(file, 0, kBlockBytes), contents);
  mount.close(file);
  if (step % 10 != 0) return;
  file = mount.open(process, O_WRONLY | O_CREAT);
  EXPECT_EQ(mount.write(file, 0, contents), 0);
  mount.close(file);
  EXPECT_EQ(mount.rename(process, name), 0);
}

TEST(Loans, AHotSetIsReadAndReplacedWithoutHandoffs) { expect_no_handoffs(4, hotset_step, 1.5); }

TEST(Loans, SessionsCountExactlyWithoutHandoffs) {
  std::map<std::string, std::string> files;
  expect_no_handoffs(
      4,
      [&](Mount& mount, const std::string&, int) {
        const std::string name = "s" + std::to_string(random_below(20));
        run_session(mount, name, files.try_emplace(name, 1000, 'x').first->second);
      },
      3);
}

// --- Rules

// The server lends d/old to the sender or to a third node.
struct Lent : Served {
  explicit Lent(Cluster& nodes) : Served(nodes), third(&nodes.mount("c")) {
    third->chdir("d");
    old = sender->stat("old").ino;
    for (int turns = 0; !is_forwarded() || !third_forwards(); ++turns, rt::sleep_for(30ms))
      if (turns == 100) cluster.fail("the third node does not find the service");
  }
  bool third_forwards() const {
    const std::uint64_t before = forwarded();
    EXPECT_EQ(third->lookup("missing"), ENOENT);
    return forwarded() > before;
  }
  // The third node's requests keep the service alive.
  void serve_for(Nanos duration) const {
    for (const Time end = rt::now() + duration; rt::now() < end; rt::sleep_for(20ms))
      (void)third_forwards();
  }
  bool has_on_loan(Mount& node, meta::LockMode mode) const {
    const cluster::LockService& locks = node.node().locks();
    return locks.borrows(old.family()) && locks.usable(old.family()).files.at(old.index()) >= mode;
  }
  // Leaves the sender with an exclusive loan and unsynced data.
  File borrow_and_write(std::string_view data) const {
    const File file = sender->open("old", O_RDWR);
    EXPECT_EQ(sender->write(file, 0, data), 0);
    EXPECT_TRUE(has_on_loan(*sender, meta::LockMode::kExclusive));
    return file;
  }
  void expect_contents(const std::string& expected) const {
    for (Mount* node : {third, server, sender}) {
      if (!node->running()) continue;
      EXPECT_EQ(node->get("old"), expected) << node->host().name();
    }
  }
  void expect_deleted_after_close(Mount& user, const File& file) const {
    user.close(file);
    rt::sleep_for(3s);
    EXPECT_FALSE(has_inode(file.ino));
  }

  Mount* third;
  Ino old;
};

void with_lender(const std::function<void(Lent&)>& script, std::uint64_t seed = 1) {
  scenario(forwarding_options(seed), [&](Cluster& cluster) {
    Lent lent(cluster);
    script(lent);
  });
}

peer::PeerId loan_peer(Mount& mount) { return {mount.host().name(), mount.node().epoch()}; }

LoanOutcome send_loan_message(Mount& from, const peer::PeerId& to, const std::string& message) {
  meta::LoanReply reply;
  from.call("loan message", [&] {
    const peer::Reply sent =
        from.node().channel().call(to, peer::Service::kLoans, message, rt::now() + 1s);
    if (sent.delivery == peer::Delivery::kReplied) reply = *meta::decode_loan_reply(sent.payload);
    return Result<void>();
  });
  return reply.verdict;
}

bool is_loan_frame(const peer::Frame& frame, peer::FrameType type) {
  return frame.type == type && frame.service == peer::Service::kLoans;
}

void cache_page(Mount& mount, const File& file) {
  mount.kernel().took_pages(file.ino, 0, mount.read(file, 0, kBlockBytes), true);
}

// L1
TEST(Loans, ABorrowersDataSurvivesTheLender) {
  for (const bool dies : {true, false})
    with_lender([dies](Lent& s) {
      const File file = s.borrow_and_write("newer");
      const Time begin = rt::now();
      if (dies) s.server->crash();
      if (!dies) s.server->host().set_partition(Partition::kBoth);
      EXPECT_EQ(s.third->get("old"), "newer");
      EXPECT_LE(rt::now() - begin, s.third->node().membership().ttl() + 500ms);
      if (!dies) {
        while (!s.server->host().fenced()) rt::sleep_for(1ms);
        s.server->host().set_partition(Partition::kNone);
        s.server->await_rejoin(1);
        EXPECT_EQ(s.server->losses().files, std::vector<Ino>{});
      }
      EXPECT_EQ(s.sender->fsync(file), 0);
      s.expect_contents("newer");
    });
}

TEST(Loans, ADeadBorrowerDelaysNobodyBeyondItsLease) {
  with_lender([](Lent& s) {
    const File file = s.borrow_and_write("synced");
    ASSERT_EQ(s.sender->lock(file, kSessionLock), 0);
    ASSERT_EQ(s.sender->fsync(file), 0);
    s.sender->crash();
    const Time begin = rt::now();
    std::string expected = "synced";
    run_session(*s.third, "old", expected);
    EXPECT_LE(rt::now() - begin, s.third->node().membership().ttl() + 500ms);
    s.expect_contents(expected);
  });
}

// L1: the lender takes the file through etcd while its reply is on its way.
TEST(Loans, AReplyThatOutlivesTheBorrowersRecordIsIgnored) {
  with_lender([](Lent& s) {
    bool held_back = false;
    s.cluster.network().on_frame = [&](const auto& from, const auto& to, const peer::Frame& frame) {
      if (is_loan_frame(frame, peer::FrameType::kReply) &&
          !meta::decode_loan_reply(frame.payload)->loans.empty() && !std::exchange(held_back, true))
        s.cluster.network().set_blocked(from, to, true);
      return SimFrameFault::kNone;
    };
    File file;
    rt::Group borrower(rt::Runtime::current(), "borrower");
    borrower.spawn([&] { file = s.sender->open("old", O_RDWR); });
    while (!held_back) rt::sleep_for(100us);
    s.server->put("old", "the lender's");
    s.cluster.network().heal();
    borrower.wait();
    s.cluster.network().on_frame = {};
    EXPECT_EQ(s.sender->read(file, 0, 100), "the lender's");
  });
}

// L2
TEST(Loans, ANodeLendsOnlyDuringItsLease) {
  with_lender([](Lent& s) {
    const peer::PeerId lender = loan_peer(*s.server);
    const std::string question = meta::encode(meta::LoanRequest{LoanKind::kBorrow, s.old.family()});
    s.server->host().set_partition(Partition::kBoth);
    rt::sleep_for(50ms);
    const Time deadline = s.server->node().membership().deadline();
    EXPECT_EQ(send_loan_message(*s.sender, lender, question), LoanOutcome::kDone);
    for (; rt::now() + 100ms < deadline; rt::sleep_for(100ms))
      (void)send_loan_message(*s.sender, lender, question);  // keeps the service alive
    rt::sleep_until(deadline);
    EXPECT_NE(send_loan_message(*s.sender, lender, question), LoanOutcome::kDone);
    while (!s.server->host().fenced()) rt::sleep_for(1ms);
    s.server->host().set_partition(Partition::kNone);
    s.server->await_rejoin(1);
  });
}

// L3
TEST(Loans, TheNextHolderSeesOnlyCommittedState) {
  for (const bool returns : {false, true})
    with_lender([returns](Lent& s) {
      Mount& writer = returns ? *s.sender : *s.server;
      Mount& reader = returns ? *s.server : *s.sender;
      (void)s.sender->open("probe", O_RDONLY);  // stores the borrower's record
      // A later lookup or open would commit the data.
      const File early = reader.open("old", O_RDONLY), file = writer.open("old", O_RDWR);
      writer.kv().set_options({.latency_min = 20ms, .latency_max = 20ms});
      ASSERT_EQ(writer.write(file, 0, "newer"), 0);
      writer.close(file);
      std::size_t size = 0;
      const auto read = [&]() -> Result<void> {
        ETCFS_TRY(const auto reply, reader.fs().read(s.old, early.handle, 0, 100, false));
        for (const auto piece : reply.pieces) size += piece.size();
        return {};
      };
      const std::uint64_t before = loans_made();
      ASSERT_EQ(reader.call("read", read), 0);
      EXPECT_EQ(size, 5U);
      EXPECT_TRUE(returns || loans_made() > before);
      writer.crash();
      reader.crash();
      s.expect_contents("newer");
    });
}

// L3
TEST(Loans, AWriterInvalidatesThePagesOfLenderAndBorrowers) {
  with_lender([](Lent& s) {
    for (Mount* reader : {s.server, s.third}) cache_page(*reader, reader->open("old", O_RDONLY));
    EXPECT_TRUE(s.has_on_loan(*s.third, meta::LockMode::kShared));
    (void)s.borrow_and_write("newer");
    for (Mount* reader : {s.server, s.third}) EXPECT_FALSE(reader->kernel().has_pages(s.old));
    s.expect_contents("newer");
  });
}

// L4: each of the first requests and replies meets each fault.
TEST(Loans, NoFaultOfAMessageLosesAnIncrement) {
  std::uint64_t seed = 0;
  for (const SimFrameFault fault :
       {SimFrameFault::kLose, SimFrameFault::kReset, SimFrameFault::kRepeat, SimFrameFault::kLate})
    for (int victim = 0; victim < 10; victim += fault == SimFrameFault::kReset ? 1 : 3) {
      const auto script = [&](Lent& s) {
        int frames = 0;
        s.cluster.network().on_frame = [&](const auto&, const auto&, const peer::Frame& frame) {
          const bool hit = frame.service == peer::Service::kLoans && frames++ == victim;
          return hit ? fault : SimFrameFault::kNone;
        };
        std::string expected = "old";
        for (Mount* node : {s.sender, s.third, s.server, s.sender})
          run_session(*node, "old", expected);
        s.serve_for(100ms);
        s.expect_contents("4ld");
        s.cluster.network().on_frame = {};
        EXPECT_GT(frames, victim);
      };
      with_lender(script, ++seed);
    }
}

// L4
TEST(Loans, ALateReturnDoesNotEndALaterLoan) {
  for (const SimFrameFault fault : {SimFrameFault::kNone, SimFrameFault::kReset})
    with_lender([fault](Lent& s) {
      std::string late;
      s.cluster.network().on_frame = [&](const auto&, const auto&, const peer::Frame& frame) {
        if (!late.empty() || !is_loan_frame(frame, peer::FrameType::kRequest) ||
            meta::decode_loan_request(frame.payload)->kind != LoanKind::kReturn)
          return SimFrameFault::kNone;
        late = frame.payload;
        return fault;
      };
      s.sender->close(s.borrow_and_write("first"));
      s.serve_for(100ms);
      s.cluster.network().on_frame = {};
      ASSERT_FALSE(late.empty());
      if (fault == SimFrameFault::kReset) return s.expect_contents("first");
      (void)s.borrow_and_write("second");
      EXPECT_EQ(send_loan_message(*s.sender, loan_peer(*s.server), late), LoanOutcome::kDone);
      s.expect_contents("second");
    });
}

// L4: the recall arrives while the lender still commits the file for the loan.
TEST(Loans, ARecallWaitsForTheLoanThatItHasOvertaken) {
  with_lender([](Lent& s) {
    (void)s.sender->open("probe", O_RDONLY);  // stores the borrower's record
    const File own = s.server->open("old", O_WRONLY);
    s.server->kv().set_options({.latency_min = 40ms, .latency_max = 40ms});
    ASSERT_EQ(s.server->write(own, 0, "newer"), 0);
    const std::uint64_t before = loans_made();
    rt::Group borrower(rt::Runtime::current(), "borrower");
    borrower.spawn([&] {
      const auto open = [&]() -> Result<void> {
        ETCFS_CHECK(s.sender->fs().open({}, s.old, O_RDONLY));
        return {};
      };
      EXPECT_EQ(s.sender->call("open", open), 0);
    });
    rt::sleep_for(10ms);
    EXPECT_EQ(loans_made(), before);
    const meta::LoanRequest recall{
        LoanKind::kRecall, s.old.family(), {{.index = s.old.index(), .serial = 1000}}};
    EXPECT_EQ(send_loan_message(*s.server, loan_peer(*s.sender), meta::encode(recall)),
              LoanOutcome::kDone);
    EXPECT_GT(loans_made(), before);
    borrower.wait();
    s.expect_contents("newer");
  });
}

// L1 and L5: the borrower stands still for longer than a recall waits.
TEST(Loans, AfterAFailedRecallTheFileComesThroughEtcd) {
  for (const bool on_lender : {true, false})
    with_lender([on_lender](Lent& s) {
      (void)s.borrow_and_write("newer");
      s.sender->freeze(1s);
      EXPECT_EQ((on_lender ? s.server : s.third)->get("old"), "newer");
      s.expect_contents("newer");
    });
}

// L6
TEST(Loans, AnInterruptionEndsTheLoansAtOnce) {
  with_lender([](Lent& s) {
    ASSERT_EQ(s.server->mkdir("sub"), 0);
    const File file = s.borrow_and_write("newer");
    ASSERT_EQ(s.sender->lock(file, kSessionLock), 0);
    // The borrower must not depend on the lender's notice that the service has ended.
    s.cluster.network().set_blocked(s.server->host().name(), s.sender->host().name(), true);
    const Time begin = rt::now();
    EXPECT_EQ(s.third->rename("sub", "renamed"), 0);  // takes the directory's lock
    EXPECT_EQ(s.third->get("old"), "newer");
    EXPECT_LE(rt::now() - begin, 400ms);
    s.cluster.network().heal();
    EXPECT_EQ(s.third->lock(s.third->open("old", O_RDWR), kSessionLock), EWOULDBLOCK);
  });
}

// L6
TEST(Loans, ABorrowedFileOutlivesItsDirectory) {
  with_lender([](Lent& s) {
    s.sender->close(s.log);
    const File file = s.borrow_and_write("newer");
    for (const char* name : {"log", "old", "probe"}) EXPECT_EQ(s.third->unlink(name), 0);
    EXPECT_EQ(s.sender->write(file, 5, "!"), 0);
    EXPECT_EQ(s.third->call("rmdir", [&] { return s.third->fs().rmdir({}, kRootIno, "d"); }), 0);
    EXPECT_EQ(s.sender->read(file, 0, 100), "newer!");
    s.expect_deleted_after_close(*s.sender, file);
  });
}

// L7
TEST(Loans, ARestartKeepsDataPagesAndLocksRight) {
  for (const bool lender : {true, false})
    with_lender([lender](Lent& s) {
      const File file = s.borrow_and_write("newer");
      ASSERT_EQ(s.sender->lock(file, kSessionLock), 0);
      cache_page(*s.sender, file);
      rt::Group restart(rt::Runtime::current(), "restart");
      restart.spawn([&] { (lender ? s.server : s.sender)->restart(); });
      rt::sleep_for(10us);
      EXPECT_EQ(s.server->get("old"), "newer");
      restart.wait();
      const File other = s.third->open("old", O_RDWR);
      EXPECT_EQ(s.third->lock(other, kSessionLock), EWOULDBLOCK);
      EXPECT_EQ(s.third->write(other, 0, "newest"), 0);
      EXPECT_FALSE(s.sender->kernel().has_pages(s.old));
      EXPECT_EQ(s.sender->try_close(file, kSessionLock.owner), 0);
      EXPECT_EQ(s.third->lock(other, kSessionLock, /*wait=*/true), 0);
      s.expect_contents("newest");
    });
}

// --- Lifetime

TEST(Loans, AFileThatIsOpenElsewhereOutlivesItsName) {
  for (const int flags : {O_RDONLY, O_WRONLY})  // under a loan, and forwarded
    for (const bool by_lender : {true, false})
      with_lender([flags, by_lender](Lent& s) {
        const File file = s.third->open("old", flags);
        s.sender->close(s.borrow_and_write("newer"));
        ASSERT_EQ((by_lender ? s.server : s.sender)->unlink("old"), 0);
        s.serve_for(1s);
        EXPECT_TRUE(s.has_inode(s.old));
        EXPECT_EQ(s.third->read(file, 0, 100), "newer");
        s.expect_deleted_after_close(*s.third, file);
      });
}

TEST(Loans, ABorrowerThatRemovesTheLastLinkDeletesNothing) {
  with_lender([](Lent& s) {
    const auto link = [&]() -> Result<void> {
      ETCFS_CHECK(s.server->fs().link({}, s.old, kRootIno, "link"));
      return {};
    };
    ASSERT_EQ(s.server->call("link", link), 0);
    const File file = s.third->open("old", O_WRONLY);
    const File borrowed = s.sender->open("old", O_RDWR);
    ASSERT_EQ(s.server->unlink("old"), 0);
    s.serve_for(40ms);
    const auto unlink = [&] { return s.sender->fs().unlink({}, kRootIno, "link"); };
    s.sender->close(borrowed);
    ASSERT_EQ(s.sender->call("unlink", unlink), 0);
    EXPECT_TRUE(s.sender->node().locks().borrows(s.old.family()));
    s.serve_for(1s);
    EXPECT_EQ(s.third->fstat(file).nlink, 0U);
    EXPECT_EQ(s.third->read(file, 0, 100), "old");
    s.expect_deleted_after_close(*s.third, file);
  });
}

}  // namespace
}  // namespace etcfs::sim
