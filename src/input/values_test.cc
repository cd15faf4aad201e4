#include "input/values.h"

#include <gtest/gtest.h>

#include "base/text.h"
#include "input/endpoint.h"

namespace etcfs::input {
namespace {

using Strings = std::vector<std::string>;

TEST(Values, Sizes) {
  for (const char* text : {"8G", "8g", "8GB", "8gb", "8Gi", "8GiB", "8 GiB", " 8G\r", "8_192M",
                           "8589934592", "8589934592B", "0x200000000", "8.192e3M"})
    EXPECT_EQ(parse_size(text), 8 * kGiB) << text;
  EXPECT_EQ(parse_size("1.5K"), 1536U);
  EXPECT_EQ(parse_size("2T"), 2048 * kGiB);
  EXPECT_EQ(parse_rate("50MB/s"), 50 * kMiB);
  for (const char* text :
       {"", "K", "-1", "1X", "1KK", "16E", "nan", "inf", "1,5G", "1 2", "8Gbit", "_1", "1M/s"})
    EXPECT_EQ(parse_size(text), std::nullopt) << text;
}

TEST(Values, Durations) {
  for (const char* text :
       {"90", "90s", "90 S", "90.0", "9e1", "1.5min", "1m30s", "1m 30s", "90_000ms", "0o132"})
    EXPECT_EQ(parse_duration(text), 90s) << text;
  for (const char* text : {"", "s", "-1", "3x", "1m30", "1 2", "1,5", "nan", "1e99", "1m-3s"})
    EXPECT_EQ(parse_duration(text), std::nullopt) << text;
}

TEST(Values, CountsAndSwitches) {
  for (const char* text : {"1000", "+1_000", "0x3e8", "01750", "0b1111101000"})
    EXPECT_EQ(parse_count(text), 1000U) << text;
  for (const char* text : {"", "-1", "1.5", "0x", "18446744073709551616"})
    EXPECT_EQ(parse_count(text), std::nullopt) << text;
  EXPECT_EQ(parse_switch("Yes"), true);
  EXPECT_EQ(parse_switch("OFF"), false);
  EXPECT_EQ(parse_switch("0"), false);
  EXPECT_EQ(parse_switch("maybe"), std::nullopt);
}

TEST(Values, Lists) {
  EXPECT_EQ(split_list(R"(ro, a=b",,context="u:r:t:s0:c1,c2",rw )"),
            (Strings{"ro", "a=b\"", R"(context="u:r:t:s0:c1,c2")", "rw"}));
  EXPECT_EQ(split_list(R"(,x-note="a,b",empty=,open="c,ro)"),
            (Strings{R"(x-note="a,b")", "empty=", R"(open="c)", "ro"}));
}

TEST(Values, Endpoints) {
  EXPECT_EQ(*parse_endpoints("a:1, b:1 c,\r"), (Strings{"a:1", "b:1", "c"}));
  EXPECT_EQ(parse_endpoint("HTTPS://[::1]/")->authority(), "[::1]:2379");
  EXPECT_TRUE(parse_endpoint("HTTPS://[::1]/")->tls);
  EXPECT_EQ(parse_endpoints("a:1,b:99999").message(),
            "the port of 'b:99999' is not between 1 and 65535");
  for (const char* text :
       {"", ",", "a:0", "a:", ":1", "a 2379", "a:1;b:1", "ftp://a", "[::1", "a/b"})
    EXPECT_FALSE(parse_endpoints(text)) << text;
}

TEST(Values, ListenAddresses) {
  EXPECT_EQ(parse_listen_address("9555")->authority(), "127.0.0.1:9555");
  EXPECT_EQ(parse_listen_address(":9555")->authority(), "0.0.0.0:9555");
  EXPECT_EQ(parse_listen_address("localhost:9555")->authority(), "localhost:9555");
  for (const char* text : {"0", "65536", "localhost", "https://a:1"})
    EXPECT_FALSE(parse_listen_address(text)) << text;
}

TEST(Values, AreEscapedInMessages) {
  EXPECT_EQ(in_quotes("ä\n\x1b[0m\xc2\x9b\xff"), R"('ä\x0a\x1b[0m\xc2\x9b\xff')");
  EXPECT_EQ(in_quotes(std::string(5000, 'x')), '\'' + std::string(120, 'x') + "...'");
}

TEST(Endpoints, AnIpv6AddressOnTheCommandLineGetsItsPort) {
  EXPECT_EQ(with_explicit_ipv6_ports({"[::1]", "--etcd", "[::1]", "a:1,[::2]", "--fs", "[::3]",
                                      "--etcd=[::4]", "--etcd", "[a:1,b:2]", "--etcd",
                                      "[10.0.0.1:2379]"}),
            (Strings{"[::1]", "--etcd", "[::1]:2379", "a:1,[::2]:2379", "--fs", "[::3]",
                     "--etcd=[::4]:2379", "--etcd", "[a:1,b:2]", "--etcd", "[10.0.0.1:2379]"}));
}

}  // namespace
}  // namespace etcfs::input
