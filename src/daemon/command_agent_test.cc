#include "daemon/command_agent.h"

#include <gtest/gtest.h>
#include <signal.h>
#include <sys/stat.h>
#include <unistd.h>

#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <sstream>

#include "meta/schema/records.h"
#include "rt/rt.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::daemon {
namespace {

class CommandAgentTest : public ::testing::Test {
 protected:
  CommandAgentTest() {
    char path[] = "/tmp/etcfs-agent-XXXXXX";
    dir = ::mkdtemp(path);
  }
  ~CommandAgentTest() override { std::filesystem::remove_all(dir); }
  std::string script(const std::string& body) {
    const std::string path = dir + "/agent";
    std::ofstream(path) << "#!/bin/sh\n" << body;
    ::chmod(path.c_str(), 0755);
    return path;
  }
  std::string text(const std::string& name) {
    std::ostringstream out;
    out << std::ifstream(dir + "/" + name).rdbuf();
    return out.str();
  }
  static Result<void> fence(const std::string& path, Nanos limit = 20s) {
    Result<void> result;
    rt::Runtime runtime;
    rt::Group group(runtime, "test");
    group.spawn([&] {
      CommandAgent agent(path, {{"ETCFS_DEVICE", "/dev/shared"}});
      result = agent.fence({"a", Epoch{7}, "host a", "machine", "boot"}, rt::now() + limit);
      rt::sleep_for(50ms);  // a killed one is reaped
      runtime.stop();
    });
    runtime.run();
    return result;
  }
  std::string dir;
};

TEST_F(CommandAgentTest, TellsWhomToFence) {
  EXPECT_TRUE(fence(script("cd " + dir +
                           "; echo \"$@\" > args; env | grep ^ETCFS_ | sort > env\n"
                           "ls /proc/self/fd | wc -l > fds\n")));
  EXPECT_EQ(text("args"), "a 7\n");
  EXPECT_EQ(text("env"),
            "ETCFS_BOOT_ID=boot\nETCFS_DEVICE=/dev/shared\nETCFS_EPOCH=7\nETCFS_HOST=host a\n"
            "ETCFS_MACHINE_ID=machine\nETCFS_NODE=a\n");
  EXPECT_EQ(text("fds"), "4\n");  // the standard ones, and that of ls
}

TEST_F(CommandAgentTest, PassesTheInstanceIdThatTheTargetRecorded) {
  std::ofstream(dir + "/ec2") << "i-0abc\n";
  std::ofstream(dir + "/other") << "Default string\n";
  EXPECT_EQ(ec2_instance_id(dir + "/other"), "");
  const std::string path = script("echo \"${ETCFS_INSTANCE_ID-unset}\" >> " + dir + "/calls\n");
  rt::Runtime runtime;
  rt::Group group(runtime, "test");
  sim::SimKvServer etcd(runtime);
  sim::SimKv kv(etcd, group);
  group.spawn([&] {
    const meta::PutOp epoch{meta::Keys("fs").epoch("a"), meta::encode_epoch(Epoch{7})};
    EXPECT_TRUE(etcd.txn({.success = {epoch}}).done());
    CommandAgent a(path, {}), b(path, {});
    a.share_instance_ids({kv, "fs"}, ec2_instance_id(dir + "/ec2"));
    b.share_instance_ids({kv, "fs"}, "i-0def");
    EXPECT_TRUE(a.enter({"a", Epoch{7}, "host", "machine", "boot"}));
    EXPECT_TRUE(b.fence({"a", Epoch{7}, "host", "machine", "boot"}, rt::now() + 20s));
    EXPECT_TRUE(b.fence({"a", Epoch{9}, "host", "machine", "another"}, rt::now() + 20s));
    runtime.stop();
  });
  runtime.run();
  group.kill();
  EXPECT_EQ(text("calls"), "i-0abc\nunset\n");  // mounting does not run the program
}

TEST_F(CommandAgentTest, OnlyStatusZeroIsSuccess) {
  EXPECT_EQ(fence(script("exit 3\n")).error(), Reason::kIo);
  EXPECT_EQ(fence(script("kill -9 $$\n")).error(), Reason::kIo);
  EXPECT_EQ(fence("/nonexistent/agent").error(), Reason::kNotFound);
}

TEST_F(CommandAgentTest, IsKilledAtItsTimeLimitWithWhatItHasStarted) {
  EXPECT_EQ(fence(script("sleep 100 & echo $! > " + dir + "/pid; wait\n"), 500ms).error(),
            Reason::kTimeout);
  const int pid = std::atoi(text("pid").c_str());
  ASSERT_GT(pid, 1);
  for (int i = 0; i < 100 && ::kill(pid, 0) == 0; ++i) {
    std::ifstream stat("/proc/" + std::to_string(pid) + "/stat");
    std::string word, state;
    stat >> word >> word >> state;
    if (state == "Z") return;  // nobody here reaps orphans
    ::usleep(10'000);
  }
  EXPECT_NE(::kill(pid, 0), 0);
}

}  // namespace
}  // namespace etcfs::daemon
