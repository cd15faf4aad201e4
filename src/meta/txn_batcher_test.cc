#include "meta/txn_batcher.h"

#include <gtest/gtest.h>

#include "sim/fakes/sim_kv.h"

namespace etcfs::meta {
namespace {

using Kind = TxnOutcome::Kind;
using sim::SimFault;

// Sends transactions from one fiber each. The scheduler is not simulated, so they start in order.
struct Bed {
  std::vector<TxnOutcome> send(const std::vector<Txn>& txns, SimFault fault = SimFault::kNone) {
    std::vector<TxnOutcome> outcomes(txns.size());
    group.spawn([&] {
      sim::SimKv kv(server, group);
      kv.fail_txn(1, fault);
      TxnBatcher batcher(kv, 128);
      rt::Group senders(runtime);
      const Time deadline = rt::now() + (fault == SimFault::kNone ? Nanos(60s) : Nanos(200ms));
      for (std::size_t i = 0; i < txns.size(); ++i)
        senders.spawn([&, i] { outcomes[i] = batcher.send(txns[i], deadline); });
      senders.wait();
      requests = kv.txns_sent();
      runtime.stop();
    });
    runtime.run();
    return outcomes;
  }

  rt::Runtime runtime;
  sim::SimKvServer server{runtime};
  rt::Group group{runtime};
  std::uint64_t requests = 0;
};

Txn create(const std::string& key) {
  return {.compares = {{.target = Compare::Target::kVersion, .key = key}},
          .success = {PutOp{key, "new"}},
          .failure = {RangeOp{key}}};
}

std::string value_at(const TxnOutcome& outcome, std::size_t position) {
  return std::get<RangeReply>(outcome.reply.ops.at(position).v).kvs.at(0).value;
}

TEST(TxnBatcher, EachWriteKeepsItsOwnCompare) {
  Bed bed;
  bed.server.txn({.success = {PutOp{"b", "old"}}});
  const auto outcomes = bed.send({create("a"), create("b"), create("c")});
  EXPECT_EQ(bed.requests, 1U);
  EXPECT_TRUE(outcomes[0].done() && outcomes[0].reply.succeeded && outcomes[2].reply.succeeded);
  EXPECT_TRUE(outcomes[1].done() && !outcomes[1].reply.succeeded);
  EXPECT_EQ(value_at(outcomes[1], 0), "old");
  EXPECT_EQ(outcomes[2].reply.revision, bed.server.revision());
}

TEST(TxnBatcher, ReadsAreSplitAtTheLimitAndGetTheirOwnReplies) {
  Bed bed;
  std::vector<Txn> reads;
  for (int i = 0; i < 100; ++i) {
    const std::string key = std::to_string(i);
    bed.server.txn({.success = {PutOp{key, key}}});
    reads.push_back({.success = {RangeOp{"0"}, RangeOp{key}}});
  }
  const auto outcomes = bed.send(reads);
  EXPECT_EQ(bed.requests, 2U);
  for (std::size_t i = 0; i < outcomes.size(); ++i) {
    ASSERT_EQ(outcomes[i].reply.ops.size(), 2U);
    EXPECT_EQ(value_at(outcomes[i], 1), std::to_string(i));
  }
}

TEST(TxnBatcher, RefusedMemberFailsAlone) {
  Bed bed;
  const Txn too_large{.success = std::vector<KvOp>(200, DeleteOp{"x", {}})};
  const auto outcomes = bed.send({create("a"), too_large, create("c")});
  EXPECT_TRUE(outcomes[0].reply.succeeded && outcomes[2].reply.succeeded);
  EXPECT_EQ(outcomes[1].kind, Kind::kRefused);
}

TEST(TxnBatcher, LostReplyIsUnknownToAllAndNotRepeated) {
  Bed bed;
  for (const TxnOutcome& outcome : bed.send({create("a"), create("b")}, SimFault::kLoseReply))
    EXPECT_EQ(outcome.kind, Kind::kUnknown);
  EXPECT_EQ(bed.requests, 1U);
}

}  // namespace
}  // namespace etcfs::meta
