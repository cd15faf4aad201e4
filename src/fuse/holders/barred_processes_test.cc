#include "fuse/holders/barred_processes.h"

#include <gtest/gtest.h>
#include <linux/sched.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <csignal>

namespace etcfs::fuse {
namespace {

// Starts a process that sleeps until it is killed. It has the id `wanted`, unless that is 0.
pid_t start_process(pid_t wanted = 0) {
  clone_args args{.exit_signal = SIGCHLD};
  if (wanted != 0) {
    args.set_tid = reinterpret_cast<std::uintptr_t>(&wanted);
    args.set_tid_size = 1;
  }
  const auto pid = static_cast<pid_t>(::syscall(SYS_clone3, &args, sizeof args));
  while (pid == 0) ::pause();
  return pid;
}

TEST(BarredProcesses, AKilledProcessStaysBarredUntilAnotherHasItsId) {
  if (::geteuid() != 0) GTEST_SKIP() << "only root can choose a process id";
  const pid_t pid = start_process();
  ASSERT_GT(pid, 0);
  BarredProcesses barred;
  ASSERT_TRUE(barred.add(pid));
  barred.forget_if_reused(pid);
  ASSERT_TRUE(barred.kill(pid));
  ASSERT_EQ(::waitpid(pid, nullptr, 0), pid);
  barred.forget_if_reused(pid);
  EXPECT_TRUE(barred.had_thread(pid)) << "its asynchronous writes may still arrive";

  ASSERT_EQ(start_process(pid), pid);
  barred.forget_if_reused(pid);
  EXPECT_TRUE(barred.empty());
  ::kill(pid, SIGKILL);
  ::waitpid(pid, nullptr, 0);
}

}  // namespace
}  // namespace etcfs::fuse
