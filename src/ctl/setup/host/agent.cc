#include "ctl/setup/host/agent.h"

#include <fcntl.h>
#include <sys/file.h>
#include <sys/stat.h>

#include <iostream>

#include "base/text.h"
#include "base/write_all.h"
#include "ctl/setup/host/steps.h"

namespace etcfs::ctl::setup {
namespace {

constexpr const char* kLockFile = "/run/etcfs-cluster.lock";
constexpr Nanos kLockWait = 60s;
// sshd does not notice that the command's host has died, and the lock must not stay for ever.
constexpr int kIdleMs = 4 * 3600 * 1000;

// The user's settings for another etcd, or for a proxy, must not reach etcdctl.
void clean_environment() {
  std::vector<std::string> names;
  for (char** entry = environ; *entry; ++entry) {
    std::string_view text = *entry;
    const std::string_view name = take_until(text, '=');
    if (name.starts_with("ETCD") || lower_case(name).ends_with("_proxy")) names.emplace_back(name);
  }
  for (const std::string& name : names) ::unsetenv(name.c_str());
  ::setenv("PATH", "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin", 1);
  ::setenv("LC_ALL", "C", 1);
  ::umask(022);
}

class Agent {
 public:
  Reply serve(const std::string& line) {
    Reply reply;
    const Result<void> done = execute(line, reply);
    if (!done) reply.error = done.message();
    reply.description = installation_.description();
    return reply;
  }

 private:
  Result<void> execute(const std::string& line, Reply& reply) {
    if (::geteuid() != 0) return invalid("this needs root");
    ETCFS_TRY(const Request request, decode<Request>(line).context("the request"));
    if (!request.description.id.empty()) ETCFS_CHECK(request.description.validate());
    if (request.step == Step::kLock) return lock();
    ETCFS_CHECK(installation_.load(/*locked=*/lock_.get() >= 0));
    const StepContext c{programs_, installation_, etcd_, request, reply};
    if (request.step == Step::kIdentify) return identify_host(c);
    if (request.step == Step::kCheck) return check_host(c);
    if (request.step == Step::kCheckUnused) return check_mount_unused(c);
    if (request.step == Step::kSurvey) return survey_cluster(c);
    if (request.step == Step::kLinger) return linger_at_shutdown(c);
    if (lock_.get() < 0) return invalid("this step needs the host's lock");
    if (request.step == Step::kRestore) return restore_member(c);
    if (request.step == Step::kStore) return store_description(c);
    ETCFS_CHECK(installation_.adopt(request.description));  // the two above have a proposal
    return change(c);
  }

  Result<void> change(const StepContext& c) {
    switch (c.request.step) {
      case Step::kInstall:
        return installation_.install(c.request);
      case Step::kStartMember:
        return start_member(c);
      case Step::kResumeMember:
        return resume_member(c);
      case Step::kJoinEtcd:
        return join_etcd(c);
      case Step::kFormat:
        return format_disk(c);
      case Step::kMount:
        return mount_filesystem(c);
      case Step::kActivate:
        return activate_host(c);
      case Step::kSync:
        return sync_host(c);
      case Step::kUnmount:
        return unmount_filesystem(c);
      case Step::kExpel:
        return expel_host(c);
      case Step::kUninstall:
        return uninstall_host(c);
      case Step::kLeave:
        return leave_cluster(c);
      case Step::kRestartMember:
        return restart_member(c);
      case Step::kDefragment:
        return defragment_member(c);
      case Step::kDisarm:
        return c.patiently([this]() -> Result<void> {
          ETCFS_CHECK(etcd_.call({"alarm", "disarm"}));
          return {};
        });
      case Step::kStopMember:
        return installation_.disable_and_stop(kMemberUnit);
      case Step::kCopyMember:
        return copy_member(c);
      case Step::kMaintain:
        return maintain_host(c);
      default:
        return invalid("its etcfsctl does not know this step; install the same release on it");
    }
  }

  Result<void> lock() {
    block::Fd file(::open(kLockFile, O_RDWR | O_CREAT | O_CLOEXEC, 0600));
    if (file.get() < 0) return system_failure(kLockFile);
    ETCFS_CHECK(programs_.repeat(kLockWait, [&file]() -> Result<void> {
      if (::flock(file.get(), LOCK_EX | LOCK_NB) == 0) return {};
      return Err(Reason::kBusy, "another 'etcfsctl cluster' is working on this host");
    }));
    lock_ = std::move(file);
    return {};
  }

  const Programs programs_{STDIN_FILENO};
  Installation installation_{programs_};
  EtcdAdmin etcd_{programs_, installation_};
  block::Fd lock_;
};

}  // namespace

// A command sends its next request only after the reply, so std::cin never holds one back.
int run_agent() {
  clean_environment();
  Agent agent;
  std::string line;
  for (pollfd input{STDIN_FILENO, POLLIN, 0};
       ::poll(&input, 1, kIdleMs) != 0 && std::getline(std::cin, line);)
    if (!write_all(STDOUT_FILENO, '\n' + encode(agent.serve(line)) + '\n')) return kFailed;
  return 0;
}

}  // namespace etcfs::ctl::setup
