// Which gRPC channels ChannelKeeper keeps, reuses and destroys.
#include "meta/etcd/channel_keeper.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <atomic>
#include <chrono>
#include <fstream>
#include <thread>

#include "tests/contract/etcd_server.h"

namespace etcfs::meta::etcd {
namespace {

using WeakEndpoint = std::weak_ptr<Endpoint>;

auto connect_deadline() { return std::chrono::system_clock::now() + 30s; }

class ChannelKeeperTest : public ::testing::Test {
 protected:
  Endpoint in_use(const testing::EtcdServer& server) const {
    const std::string address = host + ":" + std::to_string(server.client_port());
    return {.address = address, .server = *input::parse_endpoint(address)};
  }

  EndpointPtr replacement(const testing::EtcdServer& server) {
    return keeper.candidate_for(in_use(server), now += 1s);
  }

  // Asks for candidates until the keeper has collected a lookup that began after this call.
  void resolve_to(int host_number) {
    names->host_number = host_number;
    const auto deadline = connect_deadline();
    for (const int wanted = names->lookups + 3; names->lookups < wanted;) {
      ASSERT_LT(std::chrono::system_clock::now(), deadline);
      failed_channel(etcd);
      std::this_thread::sleep_for(1ms);
    }
  }

  // Returns a channel that has failed to connect and has no user.
  WeakEndpoint failed_channel(const testing::EtcdServer& server) {
    const EndpointPtr endpoint = replacement(server);
    grpc_connectivity_state state = endpoint->channel->GetState(true);
    while (state != GRPC_CHANNEL_TRANSIENT_FAILURE &&
           endpoint->channel->WaitForStateChange(state, connect_deadline()))
      state = endpoint->channel->GetState(false);
    EXPECT_EQ(state, GRPC_CHANNEL_TRANSIENT_FAILURE);
    return endpoint;
  }

  void start_and_connect(const WeakEndpoint& spare) {
    keeper.close_unused();
    ASSERT_FALSE(spare.expired());
    ASSERT_TRUE(etcd.start());
    ASSERT_TRUE(spare.lock()->channel->WaitForConnected(connect_deadline()));
  }

  void use_tls() {
    std::ofstream(ca_file) << "old";
    credentials = *Credentials::load({.ca_file = ca_file});
  }

  bool replace_ca_file() {
    std::ofstream(ca_file) << "new";
    credentials.start_tls_reload();
    for (int tries = 0; tries < 30'000; ++tries, std::this_thread::sleep_for(1ms))
      if (credentials.finish_tls_reload()) return true;
    return false;
  }

  struct Names {
    std::atomic<int> host_number = 1;  // 0: the lookup fails
    std::atomic<int> lookups = 0;
  };

  const std::shared_ptr<Names> names = std::make_shared<Names>();
  testing::EtcdServer etcd;
  const std::string ca_file = etcd.directory() + "/authority.pem";
  std::string host = "127.0.0.1";
  Time now;
  Credentials credentials;
  ChannelKeeper keeper{credentials, {}, [state = names](const std::string& /*host*/) {
                         state->lookups++;
                         const int number = state->host_number;
                         return number == 0 ? Addresses{}
                                            : Addresses{"127.0.0." + std::to_string(number)};
                       }};
};

TEST_F(ChannelKeeperTest, AChannelIsKeptUntilItHasConnected) {
  const WeakEndpoint spare = failed_channel(etcd);
  ASSERT_NO_FATAL_FAILURE(start_and_connect(spare));
  keeper.close_unused();
  EXPECT_TRUE(spare.expired());
}

TEST_F(ChannelKeeperTest, AConnectedSpareIsPreferredAndNeedsAProbe) {
  const WeakEndpoint spare = failed_channel(etcd);
  ASSERT_NO_FATAL_FAILURE(start_and_connect(spare));
  spare.lock()->cluster_id = 1;
  const EndpointPtr next = replacement(etcd);
  EXPECT_EQ(next, spare.lock());
  EXPECT_FALSE(next->cluster_id);
  EXPECT_NE(replacement(etcd), next);
}

TEST_F(ChannelKeeperTest, ALongOutageUsesThreeChannelsForEachAddressInTurn) {
  const testing::EtcdServer other;
  std::vector<WeakEndpoint> channels;
  for (std::size_t i = 0; i < 24; i++) {
    const testing::EtcdServer& server = i % 2 == 0 ? etcd : other;
    const EndpointPtr latest = channels.emplace_back(failed_channel(server)).lock();
    ASSERT_TRUE(latest);
    EXPECT_EQ(latest->address, server.endpoint());
    EXPECT_EQ(std::ranges::count(channels, latest, &WeakEndpoint::lock), i / 6 + 1) << i;
  }
  EXPECT_EQ(names->lookups, 0);
}

TEST_F(ChannelKeeperTest, OnlyOneConnectedSpareIsTried) {
  const WeakEndpoint first = failed_channel(etcd), second = failed_channel(etcd);
  ASSERT_NO_FATAL_FAILURE(start_and_connect(first));
  ASSERT_TRUE(second.lock()->channel->WaitForConnected(connect_deadline()));
  EXPECT_EQ(replacement(etcd), first.lock());
  EXPECT_TRUE(second.expired());
}

TEST_F(ChannelKeeperTest, ANameKeepsItsChannelsUntilItHasANewAddress) {
  host = "localhost";
  const WeakEndpoint first = failed_channel(etcd);
  for (const int same_or_none : {1, 0, 1}) resolve_to(same_or_none);
  EXPECT_FALSE(first.expired());
  resolve_to(2);
  EXPECT_TRUE(first.expired());
  const WeakEndpoint second = failed_channel(etcd);
  for (const int in_turn : {1, 2}) resolve_to(in_turn);
  EXPECT_FALSE(second.expired());
  for (const int none_or_earlier : {0, 1}) resolve_to(none_or_earlier);
  EXPECT_TRUE(second.expired());
}

TEST_F(ChannelKeeperTest, AChannelWithoutAnAddressIsReplacedAfterASecond) {
  const WeakEndpoint spare = failed_channel(etcd);
  spare.lock()->probe_status = {grpc::StatusCode::UNAVAILABLE, "DNS resolution failed for a"};
  EXPECT_TRUE(keeper.candidate_for(in_use(etcd), now + 500ms));
  EXPECT_FALSE(spare.expired());
  EXPECT_TRUE(keeper.candidate_for(in_use(etcd), now + 1500ms));
  EXPECT_TRUE(spare.expired());
}

TEST_F(ChannelKeeperTest, ASilentNameServerDelaysNeitherCandidatesNorTheEnd) {
  host = "localhost";
  std::promise<void> reply;
  ChannelKeeper stuck{credentials, {}, [replied = reply.get_future().share()](const std::string&) {
                        replied.wait();
                        return Addresses{};
                      }};
  for (int i = 0; i < 5; i++) EXPECT_TRUE(stuck.candidate_for(in_use(etcd), now += 1s));
  // `stuck` is destroyed first, and then the broken promise ends the lookup.
}

TEST_F(ChannelKeeperTest, ASingleEndpointRacesThreeCandidatesWithBothLimits) {
  std::vector<EndpointPtr> candidates;
  for (const auto limit : {kShortConnect, kLongConnect, kShortConnect}) {
    candidates.push_back(replacement(etcd));
    EXPECT_EQ(candidates.back()->connect_limit, limit);
    candidates.back()->probing = true;
  }
  EXPECT_FALSE(replacement(etcd));
}

TEST_F(ChannelKeeperTest, EachOfSeveralEndpointsRacesOneChannelWithTheOtherLimit) {
  const testing::EtcdServer other;
  const auto endpoint_at = [&](const std::string& address) {
    return make_endpoint(address, *input::parse_endpoint(address), credentials);
  };
  const EndpointPtr first = endpoint_at(etcd.endpoint()), second = endpoint_at(other.endpoint());
  ChannelKeeper several{credentials, {first, second}};
  const EndpointPtr spare = several.candidate_for(*first, now);
  EXPECT_EQ(spare->connect_limit, kLongConnect);
  spare->probing = true;
  EXPECT_FALSE(several.candidate_for(*first, now + 10s));
  EXPECT_TRUE(several.candidate_for(*second, now));
}

TEST_F(ChannelKeeperTest, EachPendingProbeOnAConnectedChannelDoublesTheInterval) {
  ASSERT_TRUE(etcd.start());
  std::vector<EndpointPtr> pending;
  for (const Nanos interval : {300ms, 600ms, 1200ms, 2400ms}) {
    const EndpointPtr candidate = pending.emplace_back(keeper.candidate_for(in_use(etcd), now));
    ASSERT_TRUE(candidate);
    ASSERT_TRUE(candidate->channel->WaitForConnected(connect_deadline()));
    candidate->probing = true;
    now += interval;
    EXPECT_FALSE(keeper.candidate_for(in_use(etcd), now - 1ms));
  }
}

TEST_F(ChannelKeeperTest, AChangeOfTheTlsFilesDestroysTheSpares) {
  use_tls();
  const WeakEndpoint spare = failed_channel(etcd);
  keeper.close_unused();
  ASSERT_FALSE(spare.expired());
  ASSERT_TRUE(replace_ca_file());
  EXPECT_EQ(replacement(etcd)->tls_version, 1U);
  EXPECT_TRUE(spare.expired());
}

TEST_F(ChannelKeeperTest, BothLimitsRaceToReplaceAnOutdatedChannel) {
  use_tls();
  const Endpoint at = in_use(etcd);
  const EndpointPtr old = make_endpoint(at.address, at.server, credentials, kLongConnect);
  ChannelKeeper several{credentials, {old, make_endpoint("127.0.0.2", at.server, credentials)}};
  ASSERT_TRUE(replace_ca_file());
  std::vector<EndpointPtr> candidates;
  for (const auto limit : {kShortConnect, kLongConnect}) {
    ASSERT_TRUE(candidates.emplace_back(several.candidate_for(*old, now += 1s)));
    EXPECT_EQ(candidates.back()->connect_limit, limit);
    candidates.back()->probing = true;
  }
  EXPECT_FALSE(several.candidate_for(*old, now += 1s));
}

TEST(SystemResolver, ReturnsTheAddressesAsText) {
  EXPECT_TRUE(system_resolver("localhost").contains("127.0.0.1"));
  EXPECT_TRUE(system_resolver("").empty());
}

}  // namespace
}  // namespace etcfs::meta::etcd
