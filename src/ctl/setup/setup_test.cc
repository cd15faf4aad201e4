// The parts of `etcfsctl cluster` that need no hosts. tests/package/cluster.py covers the rest.
#include <gtest/gtest.h>
#include <sys/stat.h>

#include <filesystem>

#include "base/units.h"
#include "ctl/setup/authority.h"
#include "ctl/setup/rules.h"
#include "rt/rt.h"

namespace etcfs::ctl::setup {
namespace {

// A capital letter is a witness.
Description cluster_of(std::string_view letters, std::uint64_t members = 3) {
  Description d{.id = "0123456789ab",
                .token = "ba9876543210",
                .members_wanted = members,
                .fs = "data",
                .device = "/dev/sdb",
                .mountpoint = "/mnt/data",
                .fence_agent = "pr"};
  for (const char letter : letters) {
    const std::string number = std::to_string(d.hosts.size() + 1);
    d.hosts.push_back({.name = {letter},
                       .id = "00000000000" + number,
                       .address = "10.0.0." + number,
                       .disk = letter >= 'a'});
  }
  return d;
}

std::string members_of(Description d, bool allow_two = false) {
  if (const auto assigned = assign_members(d, allow_two); !assigned) return assigned.message();
  std::string names;
  for (const Host& host : d.hosts) names += host.member ? host.name : "";
  return names;
}

// 'h' is healthy, 'd' down and 'l' a learner. The peer URLs are "0", "1" and so on.
std::vector<Member> members_in(std::string_view states) {
  std::vector<Member> members;
  for (const char state : states)
    members.push_back({.peer_url = std::to_string(members.size()),
                       .learner = state == 'l',
                       .healthy = state == 'h'});
  return members;
}

TEST(ClusterSetup, HostsAreNamesAndNeverOptionsOfSsh) {
  const Result<Host> host = parse_host("admin@db-1.example=10.1.2.3");
  ASSERT_TRUE(host);
  EXPECT_EQ(host->name, "db-1.example");
  EXPECT_EQ(host->ssh, "admin@db-1.example");
  EXPECT_EQ(host->address, "10.1.2.3");
  EXPECT_EQ(parse_host("fd00::1")->name, "fd00--1");
  for (const char* text :
       {"", "-oProxyCommand", "a@-b", "a b", "a;b", "@a", "a=", "a=b", "a=127.0.0.1", "a\n", "a/b"})
    EXPECT_FALSE(parse_host(text)) << text;
}

TEST(ClusterSetup, AnAmbiguousAddressIsNotGuessed) {
  Facts facts{.addresses = {"10.0.0.1", "10.1.0.1"}};
  EXPECT_EQ(choose_address({"10.1.0.1"}, facts).value_or(""), "10.1.0.1");
  EXPECT_FALSE(choose_address({"127.0.1.1"}, facts));
  facts.ssh_address = "10.0.0.1";
  EXPECT_EQ(choose_address({"127.0.1.1"}, facts).value_or(""), "10.0.0.1");
}

TEST(ClusterSetup, EachShapeGetsItsMembers) {
  EXPECT_EQ(members_of(cluster_of("a")), "a");
  EXPECT_TRUE(members_of(cluster_of("ab")).starts_with("two hosts alone"));
  EXPECT_EQ(members_of(cluster_of("ab"), /*allow_two=*/true), "ab");
  EXPECT_EQ(members_of(cluster_of("abW")), "abW");
  EXPECT_EQ(members_of(cluster_of("abcW")), "abW");
  EXPECT_EQ(members_of(cluster_of("abcdef")), "abc");
  EXPECT_EQ(members_of(cluster_of("abcd", 5)), "abc");
  EXPECT_EQ(members_of(cluster_of("abcdef", 5)), "abcde");
  EXPECT_TRUE(members_of(cluster_of("aWXYZ")).starts_with("a witness must be a member"));
}

TEST(ClusterSetup, TheQuotaFitsMemoryAndDisk) {
  EXPECT_EQ(fitting_quota({.memory_bytes = 14 * kGiB, .free_bytes = 99 * kGiB}, true), 1792 * kMiB);
  EXPECT_EQ(fitting_quota({.memory_bytes = 14 * kGiB, .free_bytes = 99 * kGiB}, false),
            2816 * kMiB);
  EXPECT_EQ(fitting_quota({.memory_bytes = 2 * kGiB, .free_bytes = 99 * kGiB}, false), 128 * kMiB);
  EXPECT_EQ(fitting_quota({.memory_bytes = kGiB, .free_bytes = 99 * kGiB}, true), 0u);
  EXPECT_EQ(fitting_quota({.memory_bytes = 999 * kGiB, .free_bytes = 99 * kGiB}, true), 8 * kGiB);
  EXPECT_EQ(fitting_quota({.memory_bytes = 99 * kGiB, .free_bytes = kGiB}, true), 256 * kMiB);
  EXPECT_EQ(fitting_quota({.memory_bytes = 99 * kGiB, .free_bytes = kMiB}, true), 0u);
}

TEST(ClusterSetup, OnlyMembersMayUseAMemberCertificate) {
  Description d{.hosts = {{.id = "a", .member = true}, {.id = "b", .member = true}, {.id = "c"}}};
  EXPECT_EQ(d.barred(), (std::vector<std::string>{"c"}));
  d.find("c")->member = true;
  d.erase_hosts([](const Host& host) { return host.id == "a"; });
  EXPECT_EQ(d.barred(), (std::vector<std::string>{"a"}));
  EXPECT_EQ(d.hosts.size(), 2u);
}

TEST(ClusterSetup, NoRemovalGivesUpTheQuorum) {
  for (const char* states : {"hhh", "dhh", "hh", "hhhd", "dhhhd", "lh", "lhd"})
    EXPECT_TRUE(may_remove(members_in(states), "0")) << states;
  for (const char* states : {"h", "hl", "hhd", "hhdl", "hhhdd"})
    EXPECT_FALSE(may_remove(members_in(states), "0")) << states;
}

TEST(ClusterSetup, AMemberStopsOnlyBesideAHealthyMajority) {
  EXPECT_TRUE(may_interrupt(members_in("hhh"), "0", false));
  EXPECT_FALSE(may_interrupt(members_in("hhl"), "0", false));
  EXPECT_TRUE(may_interrupt(members_in("hh"), "0", true));
  EXPECT_FALSE(may_interrupt(members_in("hhhhd"), "0", true));
}

TEST(ClusterSetup, EtcdMovesByOneMinorVersion) {
  for (const char* next : {"3.5.9", "3.5.31", "3.6.0"})
    EXPECT_TRUE(may_change_version("3.5.30", next)) << next;
  for (const char* next : {"3.4.42", "3.7.0", "4.5.0", ""})
    EXPECT_FALSE(may_change_version("3.5.30", next)) << next;
}

TEST(ClusterSetup, ADescriptionSurvivesEtcdctlAndRefusesDamage) {
  Description d = cluster_of("abW");
  ASSERT_TRUE(assign_members(d, false));
  d.mountpoint = "/mnt/it's \"h\xc3\xa4\" \\ $x";
  ASSERT_TRUE(d.validate());
  const std::string line = encode(d);
  EXPECT_EQ(line.find_first_of("'\n\xc3"), line.npos);
  EXPECT_EQ(decode<Description>(line).value_or(Description()), d);
  for (std::size_t length = 0; length < line.size(); length += 7)
    EXPECT_FALSE(decode<Description>(line.substr(0, length)));
  EXPECT_NE(decode<Description>(R"({"etcfs-cluster":2})").message().find("later release"),
            line.npos);
  for (const auto damage : std::initializer_list<void (*)(Description&)>{
           [](Description& x) { x.token = "../../../etc"; }, [](Description& x) { x.fs = "a/b"; },
           [](Description& x) { x.founders = "a\nETCD_DATA_DIR=/"; },
           [](Description& x) { x.hosts[0].ssh = "-oProxyCommand=x"; },
           [](Description& x) { x.mount_options = "ttl=5,fence-agent=none"; }}) {
    Description damaged = d;
    damage(damaged);
    EXPECT_FALSE(damaged.validate()) << encode(damaged);
  }
}

TEST(ClusterSetup, TheAuthorityKeepsItsKeyInOneFile) {
  const std::string path = testing::TempDir() + "etcfs-ca-" + std::to_string(::getpid());
  rt::Runtime runtime;
  rt::Group group(runtime, "test");
  group.spawn([&] {
    const Result<Authority> authority = Authority::load_or_generate(path);
    ASSERT_TRUE(authority);
    ASSERT_TRUE(authority->save(path));
    using std::filesystem::perms;
    EXPECT_EQ(std::filesystem::status(path).permissions(), perms::owner_read | perms::owner_write);
    EXPECT_FALSE(Authority::generate()->save(path));
    EXPECT_EQ(Authority::load_or_generate(path)->certificate(), authority->certificate());
    const Result<Credentials> issued = authority->issue(cluster_of("a").hosts[0], 10);
    ASSERT_TRUE(issued);
    EXPECT_EQ(issued->ca.find("PRIVATE"), std::string::npos);
    EXPECT_EQ((*expiry_of(issued->member) - runtime.wall_now().sec + 43200) / 86400, 10);
    runtime.stop();
  });
  runtime.run();
  std::filesystem::remove(path);
}

}  // namespace
}  // namespace etcfs::ctl::setup
