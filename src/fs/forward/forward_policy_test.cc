#include "fs/forward/forward_policy.h"

#include <gtest/gtest.h>

#include "fs/forward/messages.h"

namespace etcfs::fs::forward {
namespace {

constexpr Time kPolicyNow = Time{} + std::chrono::hours(1);

Usage light_use() {
  return {.window = kPolicyNow, .handoffs = 4, .grants = 4, .pauses = 4, .changed = kPolicyNow};
}

TEST(ForwardPolicy, OffersOnlyAfterHandoffsOfLightChanges) {
  const Policy policy(false);
  const auto offers = [&](void (*change)(Usage&)) {
    Usage usage = light_use();
    change(usage);
    return policy.should_offer(usage, true, kPolicyNow);
  };
  EXPECT_TRUE(offers([](Usage&) {}));
  EXPECT_FALSE(policy.should_offer(light_use(), /*pauses=*/false, kPolicyNow));
  EXPECT_FALSE(offers([](Usage& u) { u.handoffs = 3; }));
  EXPECT_FALSE(offers([](Usage& u) { u.window = kPolicyNow - 200ms; }));
  EXPECT_FALSE(offers([](Usage& u) { u.pauses = 1; }));
  EXPECT_FALSE(offers([](Usage& u) { u.changed = kPolicyNow - 1s; }));
  EXPECT_FALSE(offers([](Usage& u) { u.burst = kPolicyNow - 100ms; }));
  EXPECT_FALSE(offers([](Usage& u) { u.other_grants = 4; }));
  EXPECT_FALSE(offers([](Usage& u) { u.local_operations = 2; }));
}

TEST(ForwardPolicy, TriesAtOnceIfSeveralNodesWaitForAWriterThatPauses) {
  const Policy policy(false);
  const auto tries = [&](std::size_t waiters, void (*change)(Usage&)) {
    Usage usage{.window = kPolicyNow, .used = kPolicyNow - 1ms, .changed = kPolicyNow - 1ms};
    change(usage);
    return policy.should_try(usage, waiters, kPolicyNow);
  };
  EXPECT_TRUE(tries(2, [](Usage&) {}));
  EXPECT_FALSE(tries(1, [](Usage&) {}));
  EXPECT_FALSE(tries(2, [](Usage& u) { u.used = kPolicyNow; }));
  EXPECT_FALSE(tries(2, [](Usage& u) { u.changed = kPolicyNow - 1s; }));
  EXPECT_FALSE(tries(2, [](Usage& u) { u.ended = kPolicyNow - 1s; }));
}

TEST(ForwardPolicy, BacksOffTwiceAsLongAfterEachFailure) {
  const Policy policy(false);
  Usage usage = light_use();
  for (const Nanos pause : {1s, 2s, 4s, 8s, 16s, 32s, 64s, 64s}) {
    usage.failures = Policy::failures_after(usage.failures, Review::kFailed, 100ms);
    usage.ended = kPolicyNow - pause + 1ms;
    EXPECT_FALSE(policy.should_offer(usage, true, kPolicyNow));
    usage.ended = kPolicyNow - pause;
    EXPECT_TRUE(policy.should_offer(usage, true, kPolicyNow));
  }
  EXPECT_EQ(Policy::failures_after(usage.failures, Review::kFailed, 5s), 1U);
  EXPECT_EQ(Policy::failures_after(usage.failures, Review::kUnneeded, 5s), 0U);
}

TEST(ForwardPolicy, TriesAgainAfterTheBackoff) {
  const Policy policy(false);
  Usage usage{.window = kPolicyNow, .used = kPolicyNow - 1ms, .changed = kPolicyNow - 1ms};
  for (const Nanos pause : {2s, 2s, 4s, 8s, 16s, 32s, 64s, 64s}) {
    usage.failures = Policy::failures_after(usage.failures, Review::kFailed, 100ms);
    usage.ended = kPolicyNow - pause + 1ms;
    EXPECT_FALSE(policy.should_try(usage, 2, kPolicyNow));
    usage.ended = kPolicyNow - pause;
    EXPECT_TRUE(policy.should_try(usage, 2, kPolicyNow));
  }
}

TEST(ForwardPolicy, EndsAServiceThatIsIdleOnlyReadOrOftenInterrupted) {
  const Policy policy(false);
  const Time begin = kPolicyNow - kPolicyWindow;
  const auto review = [&](const Load& load) { return policy.review(load, {}, 3, kPolicyNow); };
  EXPECT_EQ(review({begin, 160, 1, 15}), Review::kContinue);
  EXPECT_EQ(review({begin, 160, 1, 16}), Review::kFailed);
  EXPECT_EQ(review({begin, 160, 0, 0}), Review::kUnneeded);
  EXPECT_EQ(review({begin, 3, 3, 0}), Review::kUnneeded);
  EXPECT_EQ(review({kPolicyNow, 0, 0, 5}), Review::kContinue);
  EXPECT_EQ(policy.review({kPolicyNow}, {.burst = kPolicyNow}, 3, kPolicyNow), Review::kFailed);
}

TEST(ForwardPolicy, APauseEndsARun) {
  forward::Run run;
  for (int i = 0; i < 24; ++i) {
    EXPECT_FALSE(run.is_burst());
    EXPECT_EQ(run.add(true, kPolicyNow), i == 0);
    run.last_end = kPolicyNow;
  }
  EXPECT_TRUE(run.is_burst());
  EXPECT_TRUE(run.add(true, kPolicyNow + 2ms));
  EXPECT_FALSE(run.is_burst());
}

TEST(ForwardPolicy, PreemptionDoesNotHideABurst) {
  const auto bursts = [](Nanos pause) {
    forward::Run run;
    Time now = kPolicyNow;
    for (int i = 0; i < 300 && !run.is_burst(); ++i) {
      if (i % 3 == 0) now += pause;
      run.add(true, now);
      run.last_end = now;
    }
    return run.is_burst();
  };
  EXPECT_TRUE(bursts(2ms));
  EXPECT_FALSE(bursts(5ms));
}

TEST(ForwardMessages, CarryTheCallersCredentials) {
  const Credentials credentials{{4, 27}, 1U << 3, UserNamespace{{{1000, 10}, {0, 1}}, {{5, 6}}}};
  const Request sent{
      .kind = Kind::kUnlink, .id = 65, .caller = to_message({1, 2, 022, &credentials})};
  const meta::ForwardedCaller caller = meta::decode_forward_request(meta::encode(sent))->caller;
  EXPECT_EQ(std::tuple(caller.uid, caller.gid, caller.umask), std::tuple(1U, 2U, 022U));
  const Credentials received = credentials_of(caller).value();
  EXPECT_EQ(received.groups, credentials.groups);
  EXPECT_EQ(received.capabilities, credentials.capabilities);
  EXPECT_EQ(received.user_namespace.value().uids, credentials.user_namespace->uids);
  EXPECT_EQ(received.user_namespace.value().gids, credentials.user_namespace->gids);
  EXPECT_FALSE(credentials_of(to_message({1, 2, 0, nullptr})));
}

TEST(ForwardMessages, RejectWhatNoNodeSends) {
  for (const std::string bytes : {"", "\xff", "\x08\x63"}) {
    EXPECT_FALSE(meta::decode_forward_request(bytes));
    EXPECT_FALSE(meta::decode_receipt(bytes));
  }
  EXPECT_EQ(meta::decode_forward_reply("")->verdict, Verdict::kUnknown);
  EXPECT_FALSE(meta::decode_forward_reply("\x08\x63"));
}

}  // namespace
}  // namespace etcfs::fs::forward
