// Which gRPC channels ChannelKeeper keeps, reuses and destroys.
#include "meta/etcd/channel_keeper.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <chrono>
#include <fstream>

#include "tests/contract/etcd_server.h"

namespace etcfs::meta::etcd {
namespace {

using WeakEndpoint = std::weak_ptr<Endpoint>;

auto connect_deadline() { return std::chrono::system_clock::now() + 30s; }

class ChannelKeeperTest : public ::testing::Test {
 protected:
  EndpointPtr replacement(const testing::EtcdServer& server) {
    const std::string address = host + ":" + std::to_string(server.client_port());
    return keeper.replacement_for({.address = address, .server = *input::parse_endpoint(address)},
                                  now);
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

  testing::EtcdServer etcd;
  std::string host = "127.0.0.1";
  Time now;
  Credentials credentials;
  ChannelKeeper keeper{credentials, {}};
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

TEST_F(ChannelKeeperTest, ALongOutageUsesFourChannelsForEachAddressInTurn) {
  const testing::EtcdServer other;
  std::vector<WeakEndpoint> channels;
  for (std::size_t i = 0; i < 24; i++) {
    now += 10s;
    const testing::EtcdServer& server = i % 2 == 0 ? etcd : other;
    const EndpointPtr latest = channels.emplace_back(failed_channel(server)).lock();
    ASSERT_TRUE(latest);
    EXPECT_EQ(latest->address, server.endpoint());
    EXPECT_EQ(std::ranges::count(channels, latest, &WeakEndpoint::lock), i / 8 + 1) << i;
  }
}

TEST_F(ChannelKeeperTest, OnlyOneConnectedSpareIsTried) {
  const WeakEndpoint first = failed_channel(etcd), second = failed_channel(etcd);
  ASSERT_NO_FATAL_FAILURE(start_and_connect(first));
  ASSERT_TRUE(second.lock()->channel->WaitForConnected(connect_deadline()));
  EXPECT_EQ(replacement(etcd), first.lock());
  EXPECT_TRUE(second.expired());
}

TEST_F(ChannelKeeperTest, ANameGetsANewChannelEverySecondAndKeepsTwelve) {
  host = "localhost";
  std::vector<WeakEndpoint> created;
  for (int i = 0; i < 40; i++, now += 500ms) {
    const EndpointPtr latest = failed_channel(etcd).lock();
    const bool is_new = std::ranges::count(created, latest, &WeakEndpoint::lock) == 0;
    EXPECT_EQ(is_new, i < 4 || i % 2 == 1) << i;
    if (is_new) created.push_back(latest);
  }
  EXPECT_EQ(std::ranges::count(created, false, &WeakEndpoint::expired), 12);
}

TEST_F(ChannelKeeperTest, ALongOutageKeepsBothConnectLimitsAndDestroysOnlyShortOnes) {
  host = "localhost";
  std::vector<WeakEndpoint> with_long_limit;
  for (int i = 0; i < 30; i++, now += 1s)
    if (const EndpointPtr latest = failed_channel(etcd).lock();
        latest->connect_limit == kLongConnect)
      with_long_limit.push_back(latest);
  EXPECT_EQ(with_long_limit.size(), 6U);
  EXPECT_TRUE(std::ranges::none_of(with_long_limit, &WeakEndpoint::expired));
}

TEST_F(ChannelKeeperTest, EachOfSeveralEndpointsRacesOneChannelWithTheOtherLimit) {
  const testing::EtcdServer other;
  const auto endpoint_at = [&](const std::string& address) {
    return make_endpoint(address, *input::parse_endpoint(address), credentials);
  };
  const EndpointPtr first = endpoint_at(etcd.endpoint()), second = endpoint_at(other.endpoint());
  ChannelKeeper several{credentials, {first, second}};
  const EndpointPtr spare = several.replacement_for(*first, now);
  EXPECT_EQ(spare->connect_limit, kLongConnect);
  spare->probing = true;
  EXPECT_FALSE(several.replacement_for(*first, now + 10s));
  EXPECT_TRUE(several.replacement_for(*second, now));
}

TEST_F(ChannelKeeperTest, AnAddressIsDueOneSecondAfterEachReplacement) {
  for (int i = 0; i < 8; i++, now += 1s) {
    const EndpointPtr latest = failed_channel(etcd).lock();
    EXPECT_FALSE(keeper.replacement_due(*latest, now + 900ms)) << i;
    EXPECT_TRUE(keeper.replacement_due(*latest, now + 1s)) << i;
  }
}

TEST_F(ChannelKeeperTest, AChangeOfTheTlsFilesDestroysTheSpares) {
  const std::string ca_file = etcd.directory() + "/authority.pem";
  std::ofstream(ca_file) << "old";
  credentials = *Credentials::load({.ca_file = ca_file});
  const WeakEndpoint spare = failed_channel(etcd);
  keeper.close_unused();
  ASSERT_FALSE(spare.expired());
  std::ofstream(ca_file) << "new";
  ASSERT_TRUE(credentials.reload_tls_files());
  EXPECT_EQ(replacement(etcd)->tls_version, 1U);
  EXPECT_TRUE(spare.expired());
}

}  // namespace
}  // namespace etcfs::meta::etcd
