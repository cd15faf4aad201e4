#include "daemon/config.h"

#include <gtest/gtest.h>
#include <sys/mount.h>

#include <cstdio>
#include <fstream>

namespace etcfs::daemon {
namespace {

Parsed parse(std::vector<const char*> args) {
  return parse_command_line(static_cast<int>(args.size()), args.data());
}

std::vector<const char*> usual(std::vector<const char*> more = {}) {
  std::vector<const char*> args{"/usr/bin/etcfs", "--etcd",   "e1:2379,e2:2379", "--fs", "data",
                                "--device",       "/dev/sdx", "--node",          "n1",   "/mnt"};
  args.insert(args.end(), more.begin(), more.end());
  return args;
}

TEST(Config, TakesTheUsualCommandLine) {
  const Parsed p = parse(usual());
  ASSERT_TRUE(p.config) << p.text;
  EXPECT_EQ(p.config->endpoints, (std::vector<std::string>{"e1:2379", "e2:2379"}));
  EXPECT_EQ(p.config->fs_name, "data");
  EXPECT_EQ(p.config->device, "/dev/sdx");
  EXPECT_EQ(p.config->node, "n1");
  EXPECT_EQ(p.config->mountpoint, "/mnt");
  EXPECT_EQ(p.config->source, "etcfs#data");
  EXPECT_FALSE(p.config->foreground);
  EXPECT_FALSE(p.config->helper);
  EXPECT_EQ(p.config->ttl, 3s);
  EXPECT_EQ(p.config->mount.flags, 0ul);
}

TEST(Config, TakesOptions) {
  const Parsed p = parse(usual({"-o", "ro,noatime", "-o", "sync,readdirplus=never", "--foreground",
                                "--ttl", "1.5", "--dirty-bytes", "64M", "--log-level", "debug"}));
  ASSERT_TRUE(p.config) << p.text;
  EXPECT_EQ(p.config->mount.flags,
            static_cast<unsigned long>(MS_RDONLY | MS_NOATIME | MS_SYNCHRONOUS));
  EXPECT_TRUE(p.config->mount.sync);
  EXPECT_EQ(p.config->mount.readdirplus, fuse::ReaddirPlus::kNever);
  EXPECT_TRUE(p.config->foreground);
  EXPECT_EQ(p.config->ttl, 1500ms);
  EXPECT_EQ(p.config->dirty_bytes, 64 * kMiB);
  EXPECT_EQ(p.config->log_level, log::Level::kDebug);
}

void expect_refused(const Parsed& p, int status, const std::string& word) {
  EXPECT_FALSE(p.config);
  EXPECT_EQ(p.status, status);
  EXPECT_NE(p.text.find(word), std::string::npos) << p.text;
  EXPECT_EQ(p.text.find('\n'), p.text.size() - 1) << "one line: " << p.text;
}

TEST(Config, RefusesInOnePlainLine) {
  expect_refused(parse({"etcfs", "--fs", "data", "--device", "/d", "/mnt"}), 2, "--etcd");
  expect_refused(parse({"etcfs", "--etcd", "e:1", "--device", "/d", "/mnt"}), 2, "--fs");
  expect_refused(parse({"etcfs", "--etcd", "e:1", "--fs", "data", "/mnt"}), 2, "--device");
  expect_refused(parse({"etcfs", "--etcd", "e:1", "--fs", "data", "--device", "/d"}), 2,
                 "directory");
  expect_refused(parse({"etcfs", "--etcd", "e:1", "--fs", "a/b", "--device", "/d", "/m"}), 2,
                 "a/b");
  expect_refused(parse(usual({"--nosuchoption"})), 2, "nosuchoption");
  expect_refused(parse(usual({"-o", "nosuchthing"})), 2, "nosuchthing");
  expect_refused(parse(usual({"-o", "ro=1"})), 2, "ro=1");
  expect_refused(parse(usual({"--ttl", "0"})), 2, "--ttl");
  expect_refused(parse(usual({"--dirty-bytes", "x"})), 2, "--dirty-bytes");
  expect_refused(parse(usual({"--log-level", "loud"})), 2, "--log-level");
}

TEST(Config, HelpNamesEveryOption) {
  const Parsed p = parse({"etcfs", "--help"});
  EXPECT_FALSE(p.config);
  EXPECT_EQ(p.status, 0);
  for (const char* option : {"--etcd",        "--fs",
                             "--device",      "--node",
                             "mountpoint",    "--options",
                             "--foreground",  "--ca",
                             "--cert",        "--key",
                             "--user",        "--password-file",
                             "--ttl",         "--start-timeout",
                             "--dirty-bytes", "--cached-inodes",
                             "--log-level",   "--log-file",
                             "--config",      "--version"})
    EXPECT_NE(p.text.find(option), std::string::npos) << option;
}

TEST(Config, ReadsAFileAndLetsTheCommandLineOverrideIt) {
  const std::string path = ::testing::TempDir() + "etcfs_config_test.toml";
  std::ofstream(path) << "etcd = [\"f1:1\", \"f2:2\"]\nfs = \"filed\"\ndevice = \"/dev/f\"\n"
                         "ttl = 7.5\nnode = \"fn\"\nforeground = true\n";
  const Parsed p = parse({"etcfs", "--config", path.c_str(), "--node", "cn", "/mnt"});
  std::remove(path.c_str());
  ASSERT_TRUE(p.config) << p.text;
  EXPECT_EQ(p.config->endpoints, (std::vector<std::string>{"f1:1", "f2:2"}));
  EXPECT_EQ(p.config->fs_name, "filed");
  EXPECT_EQ(p.config->device, "/dev/f");
  EXPECT_EQ(p.config->node, "cn");
  EXPECT_EQ(p.config->ttl, 7500ms);
  EXPECT_TRUE(p.config->foreground);
}

TEST(Config, AFileMayNameTheMountpointButNothingUnknown) {
  const std::string path = ::testing::TempDir() + "etcfs_config_test2.toml";
  const std::string known = "etcd = [\"f:1\"]\nfs = \"x\"\ndevice = \"/d\"\nmountpoint = \"/m\"\n";
  std::ofstream(path) << known;
  const Parsed good = parse({"etcfs", "--config", path.c_str()});
  std::ofstream(path) << known << "nosuchkey = 1\n";
  const Parsed bad = parse({"etcfs", "--config", path.c_str()});
  std::remove(path.c_str());
  ASSERT_TRUE(good.config) << good.text;
  EXPECT_EQ(good.config->mountpoint, "/m");
  expect_refused(bad, 2, "nosuchkey");
}

TEST(Config, HelperOfMount) {
  const Parsed p = parse({"/sbin/mount.etcfs", "e1:2379,e2:2379/data", "/mnt", "-v", "-o",
                          "rw,device=/dev/sdx,node=n1,_netdev,nofail,x-systemd.automount,nosuid"});
  ASSERT_TRUE(p.config) << p.text;
  EXPECT_TRUE(p.config->helper);
  EXPECT_EQ(p.config->endpoints, (std::vector<std::string>{"e1:2379", "e2:2379"}));
  EXPECT_EQ(p.config->fs_name, "data");
  EXPECT_EQ(p.config->device, "/dev/sdx");
  EXPECT_EQ(p.config->node, "n1");
  EXPECT_EQ(p.config->source, "e1:2379,e2:2379/data");  // as in fstab, so that `mount -a` knows it
  EXPECT_EQ(p.config->mount.flags, static_cast<unsigned long>(MS_NOSUID));
}

TEST(Config, HelperRefuses) {
  expect_refused(parse({"mount.etcfs", "e:1/data", "/mnt"}), 1, "device=");
  expect_refused(parse({"mount.etcfs", "data", "/mnt", "-o", "device=/d"}), 1, "'data'");
  expect_refused(parse({"mount.etcfs", "e:1/data"}), 1, "usage");
  expect_refused(parse({"mount.etcfs", "e:1/data", "/m", "-o"}), 1, "-o");
  expect_refused(parse({"mount.etcfs", "e:1/data", "/m", "-q"}), 1, "-q");
  for (const char* unknown : {"device=/d,nosuchthing", "device=/d,etcd=e:2", "device=/d,discard=1",
                              "device=/d,ttl", "device=/d,foreground"})
    expect_refused(parse({"mount.etcfs", "e:1/data", "/m", "-o", unknown}), 1,
                   std::string(unknown).substr(10));
  expect_refused(parse({"mount.etcfs", "e:1/data", "/m", "-o", "device=/d,ttl=x"}), 1, "ttl");
  expect_refused(parse({"mount.etcfs", "e:1/data", "/m", "-o", "device=/d,ttl=0"}), 1, "ttl");
  const Parsed fake = parse({"mount.etcfs", "e:1/data", "/m", "-f", "-o", "device=/d,node=n"});
  EXPECT_FALSE(fake.config);
  EXPECT_EQ(fake.status, 0);
}

TEST(MountSource, IsEndpointsSlashName) {
  const auto s = parse_mount_source("https://e1:2379,e2/data");
  ASSERT_TRUE(s);
  EXPECT_EQ(s->endpoints, (std::vector<std::string>{"https://e1:2379", "e2"}));
  EXPECT_EQ(s->fs_name, "data");
  EXPECT_FALSE(parse_mount_source("data"));
  EXPECT_FALSE(parse_mount_source("/data"));
  EXPECT_FALSE(parse_mount_source("e1:2379/"));
  EXPECT_FALSE(parse_mount_source("http://data"));
}

TEST(MountOptions, LaterOnesWin) {
  Config c;
  const LongOption none = [](const std::string& option) { return invalid(option); };
  EXPECT_TRUE(apply_mount_options("ro,rw", c, none));
  EXPECT_EQ(c.mount.flags, 0ul);
  EXPECT_TRUE(apply_mount_options("noatime,relatime", c, none));
  EXPECT_EQ(c.mount.flags, static_cast<unsigned long>(MS_RELATIME));
  EXPECT_EQ(apply_mount_options("noexec,what=x", c, none).message(), "what=x");
  EXPECT_TRUE(apply_mount_options("soft,hard,timeout=60", c, none));
  EXPECT_EQ(c.soft(), Nanos::zero());
  EXPECT_TRUE(apply_mount_options("timeout=60,soft", c, none));
  EXPECT_EQ(c.soft(), 60s);
}

TEST(MountOptions, AreAllLongOptionsToo) {
  const Parsed p = parse({"mount.etcfs", "e:1/data", "/m", "-o",
                          "device=/d,node=n,ttl=1.5,etcd-quota=4G,longest-request=60,mover-rate=0,"
                          "fence-timeout=9,log-level=debug,cached-inodes=1000,username=u,discard,"
                          "power-saving,soft,timeout=7"});
  ASSERT_TRUE(p.config) << p.text;
  EXPECT_EQ(p.config->ttl, 1500ms);
  EXPECT_EQ(p.config->etcd_quota, 4 * kGiB);
  EXPECT_EQ(p.config->longest_request, 60s);
  EXPECT_EQ(p.config->mover_rate, 0u);
  EXPECT_EQ(p.config->fence_timeout, 9s);
  EXPECT_EQ(p.config->log_level, log::Level::kDebug);
  EXPECT_EQ(p.config->cached_inodes, 1000u);
  EXPECT_EQ(p.config->user, "u");
  EXPECT_TRUE(p.config->discard);
  EXPECT_TRUE(p.config->power_saving);
  EXPECT_EQ(p.config->soft(), 7s);
  const Parsed off = parse(usual({"--discard", "--ttl", "9", "-o", "nodiscard,ttl=2"}));
  ASSERT_TRUE(off.config) << off.text;
  EXPECT_FALSE(off.config->discard);
  EXPECT_EQ(off.config->ttl, 2s);
}

}  // namespace
}  // namespace etcfs::daemon
