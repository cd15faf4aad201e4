#include "daemon/options/resolve.h"

#include <gtest/gtest.h>
#include <sys/mount.h>

#include "daemon/options/long_options.h"

namespace etcfs::daemon {
namespace {

using Strings = std::vector<std::string>;

Parsed parse(std::vector<const char*> args) {
  return parse_command_line(static_cast<int>(args.size()), args.data());
}

Config accepted(const std::vector<const char*>& args) {
  const Parsed parsed = parse(args);
  EXPECT_EQ(parsed.text, "");
  return parsed.config.value_or(Config());
}

Resolution from_file(const std::string& lines) {
  const auto file = input::parse_config_file(
      lines + "\netcd = 'e:1'\nfs = 't'\ndevice = '/d'\nmountpoint = '/m'", "f");
  return resolve_settings(file->settings, "");
}

TEST(Options, EveryLongOptionIsAKeyOfTheFile) {
  for (const OptionSpec& option : long_options())
    EXPECT_TRUE(input::parse_config_file(option.name + " = 1", "f")) << option.name;
}

TEST(Options, TheMountPointMayFollowAList) {
  for (const char* point : {"/mnt/data", "mnt", "sync"}) {
    const Config a =
        accepted({"etcfs", "--etcd", "a", "b", "--fs", "t", "--device", "/d", "-o", "ro", point});
    EXPECT_EQ(a.mountpoint, point);
    EXPECT_EQ(a.endpoints, (Strings{"a", "b"}));
    EXPECT_EQ(a.mount.flags, MS_RDONLY);
    const Config b = accepted({"etcfs", "--etcd=a:1, b:1", point, "--fs", "t", "--device", "/d"});
    EXPECT_EQ(b.mountpoint, point);
    EXPECT_EQ(b.endpoints, (Strings{"a:1", "b:1"}));
  }
}

TEST(Options, TheLastFormOfASwitchWins) {
  const Config config = accepted(
      {"etcfs", "e/t", "/m", "--device=/d", "--discard", "--nodiscard", "-f", "--power-saving=no"});
  EXPECT_FALSE(config.discard);
  EXPECT_FALSE(config.power_saving);
  EXPECT_TRUE(config.foreground);
}

Parsed with_options(const char* list) {
  return parse({"mount.etcfs", "e/t", "/m", "-o", "device=/d", "-o", list});
}

TEST(Options, AccessTimesAreOffByDefault) {
  for (const char* list : {"defaults", "relatime,noatime", "relatime,norelatime", "nodiratime"})
    EXPECT_FALSE(with_options(list).config->mount.relatime()) << list;
  for (const char* list : {"relatime", "noatime,atime", "strictatime"})
    EXPECT_TRUE(with_options(list).config->mount.relatime()) << list;
}

TEST(Options, EachOneWithoutEffectGetsAWarning) {
  for (const std::string list :
       {"strictatime", "diratime", "lazytime", "iversion", "user", "blksize=512", "timeout=5",
        "password-file=/p", "fence-timeout=5", "metrics-volumes=1", "handover-wait=1",
        "peer-ports=9,nopeer-channel", "lost-locks=eio,localflocks", "scrub-data,noscrub",
        "lazytime,remount"}) {
    const Strings warnings = with_options(list.c_str()).warnings;
    ASSERT_EQ(warnings.size(), 1U) << list;
    EXPECT_EQ(warnings[0].find("option '" + list.substr(0, list.find_first_of("=,")) + "' "), 0U);
  }
  EXPECT_EQ(with_options("sync,async").warnings,
            Strings{"option 'async' has no effect with 'sync'"});
  for (const char* list : {"defaults,_netdev,nofail,x-systemd.automount,relatime,acl,allow_other",
                           "soft,timeout=5", "strictatime,noatime", "async,sync", "username=u",
                           "fence-timeout=60s", "remount,blksize=4096,seclabel,user_id=0"})
    EXPECT_EQ(with_options(list).warnings, Strings{}) << list;
}

TEST(Options, EveryHelperTakesWhatFstabHolds) {
  const char* const options =
      R"(acl,user_xattr,lazytime,strictatime,context="u:r:t:s0:c1,c2",device=/d,ttl=5s,soft,timeout=1m,)"
      "log-level=WARNING,etcd-quota=8gb,metrics=:9555";
  for (const char* helper : {"mount.etcfs", "mount.fuse.etcfs", "mount.fuseblk.etcfs", "etcfs"}) {
    const Config config = accepted({helper, "a:1,b:2:/t", "/m", "-o", options});
    EXPECT_EQ(config.endpoints, (Strings{"a:1", "b:2"}));
    EXPECT_EQ(config.mount.kernel_flags(), MS_RELATIME | MS_NODIRATIME | MS_LAZYTIME);
    EXPECT_EQ(config.mount.selinux, Strings{R"(context="u:r:t:s0:c1,c2")"});
    EXPECT_EQ(config.ttl, 5s);
    EXPECT_EQ(config.soft(), 60s);
    EXPECT_EQ(config.log_level, log::Level::kWarn);
    EXPECT_EQ(config.etcd_quota, 8 * kGiB);
    EXPECT_EQ(config.metrics, "0.0.0.0:9555");
  }
}

TEST(Options, OfThePeerChannel) {
  const Config config = from_file("peer-address = '[2001:DB8:0::1]'\npeer-ports = 7000").config;
  EXPECT_TRUE(config.peer_channel);
  EXPECT_EQ(config.peer_address, "2001:db8::1");
  EXPECT_EQ(config.peer_ports.text(), "7000");
  EXPECT_EQ(from_file("peer-ports = '1 - 65535'").config.peer_ports.text(), "1-65535");
  for (const char* off : {"--no-peer-channel", "--peer-channel=no", "--options=nopeer-channel",
                          "--options=no-peer-channel"})
    EXPECT_FALSE(accepted({"etcfs", "e/t", "/m", "--device=/d", off}).peer_channel) << off;
  for (const char* address : {"0.0.0.0", "::", "fe80::1", "host", "10.0.0.1:7000", "224.0.0.1",
                              "255.255.255.255", "127.255.255.255", "ff02::1"})
    EXPECT_FALSE(from_file(std::string("peer-address = '") + address + "'").valid) << address;
  for (const char* ports : {"", "0", "2-1", "1-", "-1", "1-65536", "1-2-3"})
    EXPECT_FALSE(from_file(std::string("peer-ports = '") + ports + "'").valid) << ports;
}

TEST(Options, ErrorsSayWhereTheValueCameFrom) {
  EXPECT_EQ(parse({"mount.etcfs", "e/t", "/m", "-o", "noatme,device=/d"}).text,
            "mount.etcfs: unknown mount option 'noatme'\n");
  EXPECT_EQ(parse({"mount.etcfs", "e/t", "/m", "-o", "cached-inodes=-1"}).text,
            "mount.etcfs: mount option cached-inodes: '-1' is not a whole number of 0 or more\n");
  EXPECT_EQ(from_file("\nttl = '3x'").valid.message(),
            "f:2: ttl: '3x' is not a duration between 0.5s and 600s");
  EXPECT_EQ(from_file("options = ['r0']").valid.message(),
            "f:1: options: unknown mount option 'r0'");
  EXPECT_EQ(from_file("node = a b").valid.message(),
            "f:1: node: takes one value but has several: 'a,b'");
}

TEST(Options, AnEmptySwitchInAFileTurnsNothingOn) {
  const Resolution resolved = from_file("discard = ''\nlocalflocks = ' '\nnoscrub = ''");
  EXPECT_FALSE(resolved.config.discard || resolved.config.given.contains("localflocks") ||
               resolved.config.given.contains("scrub"));
  ASSERT_EQ(resolved.warnings.size(), 3U);
  EXPECT_EQ(resolved.warnings[0], "f:1: discard: the value is empty; the default is used");
  EXPECT_TRUE(from_file("foreground = ''").config.foreground);
}

TEST(Options, ANegativeCountInAFileStillMeansNoLimit) {
  const Resolution resolved = from_file("cached-inodes = -1");
  EXPECT_EQ(resolved.config.cached_inodes, SIZE_MAX);
  EXPECT_EQ(resolved.warnings,
            Strings{"f:1: cached-inodes: '-1' is not a valid count; it is read as no limit"});
}

}  // namespace
}  // namespace etcfs::daemon
