#include "daemon/command_agent.h"

#include <fcntl.h>
#include <signal.h>
#include <spawn.h>
#include <sys/syscall.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <fstream>
#include <memory>
#include <optional>

#include "base/log.h"
#include "rt/rt.h"
#include "rt/worker.h"

namespace etcfs::daemon {
namespace {

using log::field;

struct AgentProcess {
  pid_t pid = -1;
  int pidfd = -1;
  std::optional<int> status;
  rt::Condition ended;
};

// A process group of its own, no descriptor but the standard ones (one of the device would keep its
// lock), and none of the signals that we block or ignore. 0, or an errno.
int spawn(const std::vector<std::string>& argv, const std::vector<std::string>& environment,
          pid_t& pid) {
  std::vector<char*> args, env;
  for (const std::string& a : argv) args.push_back(const_cast<char*>(a.c_str()));
  for (const std::string& e : environment) env.push_back(const_cast<char*>(e.c_str()));
  args.push_back(nullptr);
  env.push_back(nullptr);
  posix_spawnattr_t attributes;
  posix_spawn_file_actions_t files;
  ::posix_spawnattr_init(&attributes);
  ::posix_spawn_file_actions_init(&files);
  sigset_t none, all;
  sigemptyset(&none);
  sigfillset(&all);
  ::posix_spawnattr_setflags(
      &attributes, POSIX_SPAWN_SETPGROUP | POSIX_SPAWN_SETSIGMASK | POSIX_SPAWN_SETSIGDEF);
  ::posix_spawnattr_setpgroup(&attributes, 0);
  ::posix_spawnattr_setsigmask(&attributes, &none);
  ::posix_spawnattr_setsigdefault(&attributes, &all);
  ::posix_spawn_file_actions_addopen(&files, STDIN_FILENO, "/dev/null", O_RDONLY, 0);
  ::posix_spawn_file_actions_addclosefrom_np(&files, STDERR_FILENO + 1);
  const int error = ::posix_spawn(&pid, args[0], &files, &attributes, args.data(), env.data());
  ::posix_spawn_file_actions_destroy(&files);
  ::posix_spawnattr_destroy(&attributes);
  return error;
}

// posix_spawn() waits until the program is read from its disk. If nobody waits for it any more by
// then, it must not go on to fence. Returns like spawn(), or ETIMEDOUT. Blocks.
int spawn_by(Time deadline, const std::vector<std::string>& argv,
             const std::vector<std::string>& environment, pid_t& pid) {
  rt::Worker worker;
  const auto unclaimed = std::make_shared<pid_t>(-1);
  const auto error = worker.submit([=] { return spawn(argv, environment, *unclaimed); });
  struct KillUnclaimed {
    rt::Worker& worker;
    std::shared_ptr<pid_t> pid;
    ~KillUnclaimed() {
      worker.submit([late = pid] {
        if (*late > 0 && ::kill(-*late, SIGKILL) == 0) ::waitpid(*late, nullptr, 0);
      });
    }
  } at_return{worker, unclaimed};
  if (!rt::await(error, deadline)) return ETIMEDOUT;
  pid = std::exchange(*unclaimed, -1);
  return error.get();
}

}  // namespace

Result<int> run_program(const std::vector<std::string>& argv,
                        const std::vector<std::string>& environment, Time deadline) {
  rt::Runtime& runtime = rt::Runtime::current();
  auto child = std::make_shared<AgentProcess>();
  if (const int error = spawn_by(deadline, argv, environment, child->pid); error != 0) {
    ETCFS_LOG_WARN("cannot run the fence command", field("path", argv[0]), field("errno", error));
    if (error == ETIMEDOUT) return Reason::kTimeout;
    return error == ENOENT ? Reason::kNotFound : Reason::kAccess;
  }
  child->pidfd = static_cast<int>(::syscall(SYS_pidfd_open, child->pid, 0));
  ETCFS_ASSERT(child->pidfd >= 0);
  runtime.add_poll(child->pidfd, [&runtime, child] {  // also after we have given up on it
    int status = 0;
    if (::waitpid(child->pid, &status, WNOHANG) != child->pid) return;
    runtime.remove_poll(child->pidfd);
    ::close(child->pidfd);
    child->status = WIFEXITED(status) ? WEXITSTATUS(status) : 128 + WTERMSIG(status);
    child->ended.notify_all();
  });
  struct Killed {  // whatever ends our waiting
    AgentProcess& c;
    ~Killed() {
      if (!c.status) ::kill(-c.pid, SIGKILL);
    }
  } killed{*child};
  if (!child->ended.wait_until(deadline, [&] { return child->status.has_value(); }))
    return Reason::kTimeout;
  return *child->status;
}

std::string ec2_instance_id(const std::string& file) {
  std::string tag;
  std::getline(std::ifstream(file), tag);
  const bool valid = tag.starts_with("i-") && tag.size() > 2 &&
                     tag.find_first_not_of("0123456789abcdef", 2) == std::string::npos;
  return valid ? tag : "";
}

void CommandAgent::share_instance_ids(cluster::HostRecords records, std::string own_id) {
  records_.emplace(std::move(records));
  instance_id_ = std::move(own_id);
}

Result<void> CommandAgent::enter(const cluster::FenceTarget& self) {
  if (instance_id_.empty()) return {};
  return records_->put_instance_id(self, instance_id_);
}

Result<void> CommandAgent::fence(const cluster::FenceTarget& target, Time deadline) {
  const std::string epoch = std::to_string(target.epoch.v);
  std::vector<std::string> environment{
      "ETCFS_NODE=" + target.node, "ETCFS_EPOCH=" + epoch, "ETCFS_HOST=" + target.host,
      "ETCFS_MACHINE_ID=" + target.machine_id, "ETCFS_BOOT_ID=" + target.boot_id};
  if (records_) {
    ETCFS_TRY(const std::string id, records_->instance_id(target));
    if (!id.empty()) environment.push_back("ETCFS_INSTANCE_ID=" + id);
  }
  for (const auto& [name, value] : environment_) environment.push_back(name + '=' + value);
  for (char** inherited = ::environ; *inherited; ++inherited)
    if (std::string_view(*inherited).substr(0, 6) != "ETCFS_") environment.emplace_back(*inherited);
  ETCFS_TRY(const int status, run_program({path_, target.node, epoch}, environment, deadline));
  if (status == 0) return {};
  ETCFS_LOG_WARN("the fence command failed", field("path", path_), field("status", status));
  return Reason::kIo;
}

}  // namespace etcfs::daemon
