#include "daemon/supervisor.h"

#include <fcntl.h>
#include <poll.h>
#include <signal.h>
#include <sys/mman.h>
#include <sys/mount.h>
#include <sys/prctl.h>
#include <sys/signalfd.h>
#include <sys/wait.h>
#include <time.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <deque>
#include <fstream>
#include <optional>
#include <string>
#include <utility>

#include "base/log.h"
#include "base/memory_file.h"
#include "daemon/environment/oom_score.h"
#include "fuse/recovery/mount_guard.h"
#include "fuse/recovery/request_journal.h"
#include "os/descriptor_messages.h"
#include "os/detached_mount.h"
#include "os/namespace_pin.h"

namespace etcfs::daemon {
namespace {

constexpr std::size_t kCrashes = 3;     // so many …
constexpr time_t kCrashesWithinS = 60;  // … in this time: what is there is to blame
constexpr timespec kRetryPause{0, 200'000'000};
constexpr time_t kPatienceS = 60;  // with successors that cannot start and are to end
constexpr int kReapTries = 50, kStopTries = 100;
constexpr timespec kReapPause{0, 2'000'000};
constexpr int kAttendIntervalMs = 50;
constexpr int kSignalStatus = 128;  // as a shell says it

time_t now_s() {
  timespec t{};
  ::clock_gettime(CLOCK_BOOTTIME, &t);
  return t.tv_sec;
}

// Who is killed has done nothing wrong, unless one after the other dies before it could serve; who
// dies by itself may do so again on what is there.
class Crashes {
 public:
  // Tells the next process of this crash. Returns whether a process has served since the last one.
  bool record(int signal, std::uint64_t served, Supervised& next) {
    const bool has_served = std::exchange(served_, served) != served;
    in_a_row_ = has_served ? 0 : in_a_row_ + 1;
    next.crashes = has_served ? 1 : next.crashes + 1;
    if (signal != SIGKILL) {
      when_.push_back(now_s());
      while (when_.front() + kCrashesWithinS < when_.back()) when_.pop_front();
    }
    next.give_up = in_a_row_ >= kCrashes || (signal != SIGKILL && when_.size() >= kCrashes);
    return has_served;
  }

 private:
  std::uint64_t served_ = 0;
  std::size_t in_a_row_ = 0;  // that did not come to serve
  std::deque<time_t> when_;
};

// What the node was told to do, so that each successor is told, too.
struct Told {
  int signal = 0;
  time_t when = 0;
};

struct Child {
  pid_t pid = -1;
  int alive = -1;  // end of a pipe whose other end it has
};

struct Ended {
  int status = 0;
  bool to_upgrade = false;  // by us
  bool to_yield = false;
};

// True when it has been reaped; also reaps those before it that had been stuck.
bool reap(pid_t child, int& status) {
  int one = 0;
  for (pid_t pid; (pid = ::waitpid(-1, &one, WNOHANG)) > 0;) {
    if (pid != child) continue;
    status = one;
    return true;
  }
  return false;
}

// As waitpid() would say it, of one that has ended and cannot be reaped yet: the last word of its
// `stat`.
int status_of_the_stuck(pid_t child) {
  std::ifstream file("/proc/" + std::to_string(child) + "/stat");
  int status = SIGKILL;
  for (std::string word; file >> word;) status = std::atoi(word.c_str());
  return status;
}

// SIGKILL can interrupt the kernel while it copies a request or reply, which then fails with EIO.
// SIGSTOP takes effect only after the copy.
void kill_between_calls(pid_t child) {
  ::kill(child, SIGSTOP);
  for (int i = 0; i < kStopTries; ++i, ::nanosleep(&kReapPause, nullptr)) {
    std::string stat;
    std::getline(std::ifstream("/proc/" + std::to_string(child) + "/stat"), stat);
    if (stat.empty() || stat.find(") T ") != std::string::npos) break;
  }
  ::kill(child, SIGKILL);
}

void obey(Supervision::Order order, const Child& child, Told& told, Ended& ended) {
  if (told.signal != 0 || ended.to_yield) return;
  if (order == Supervision::Order::kYield) {
    ended.to_yield = true;
    kill_between_calls(child.pid);
  } else if (order == Supervision::Order::kStop) {
    told = {SIGTERM, now_s()};
    ::kill(child.pid, SIGTERM);
  }
}

// Waits for the child's end and passes signals on meanwhile. The end is when its files are closed:
// a thread that tells the kernel to drop a name or page may be stuck there until a successor has
// answered who uses it, and until then the kernel does not report the death (fuse/thread_pool.h).
Ended wait_for(const Child& child, const sigset_t& signals, const Supervised& supervised,
               const Supervision& how, Told& told) {
  const int signal_fd = ::signalfd(-1, &signals, SFD_CLOEXEC);
  struct Close {
    int fd;
    ~Close() { ::close(fd); }
  } close{signal_fd};
  Ended ended;
  if (told.signal != 0) ::kill(child.pid, told.signal);
  for (;;) {
    if (reap(child.pid, ended.status)) return ended;
    pollfd ready[] = {{signal_fd, POLLIN, 0}, {child.alive, POLLIN, 0}};
    if (how.attend) obey(how.attend(supervised), child, told, ended);
    if (::poll(ready, 2, how.attend ? kAttendIntervalMs : -1) <= 0) continue;
    if (ready[1].revents != 0) {
      for (int i = 0; i < kReapTries; ++i, ::nanosleep(&kReapPause, nullptr))
        if (reap(child.pid, ended.status)) return ended;
      ended.status = status_of_the_stuck(child.pid);
      return ended;
    }
    signalfd_siginfo info{};
    if (::read(signal_fd, &info, sizeof info) != sizeof info) continue;
    const int signal = static_cast<int>(info.ssi_signo);
    if (signal == SIGUSR2) {
      if (told.signal != 0) continue;  // it is ending
      if (last_to_serve(supervised) == 0 || !how.can_upgrade(supervised)) continue;
      ended.to_upgrade = true;
      kill_between_calls(child.pid);
      continue;
    }
    if (signal == SIGHUP) how.reopen_log();
    if (signal == SIGTERM && told.signal == 0 && how.defer_stop && how.defer_stop()) continue;
    if ((signal == SIGTERM || signal == SIGINT) && told.signal == 0) told = {signal, now_s()};
    if (signal != SIGCHLD) ::kill(child.pid, signal);
  }
}

Child start(const Supervised& supervised, const sigset_t& before, int namespace_pin,
            int serving_score, fuse::MountGuard& guard,
            const std::function<int(const Supervised&)>& serve) {
  int alive[2];
  if (::pipe2(alive, O_CLOEXEC) != 0) return {};
  const pid_t self = ::getpid(), child = ::fork();
  ::close(alive[child == 0 ? 0 : 1]);
  if (child < 0) ::close(alive[0]);
  if (child >= 0) guard.after_fork(child == 0);
  if (child != 0) return {child, alive[0]};
  os::pin_mount_namespace();
  ::close(namespace_pin);
  set_oom_score(serving_score);
  ::prctl(PR_SET_PDEATHSIG, SIGKILL);
  if (supervised.goes_on) ::setpgid(0, 0);  // see Startup::leave_process_group()
  if (::getppid() != self) ::_exit(kSignalStatus + SIGKILL);
  ::sigprocmask(SIG_SETMASK, &before, nullptr);
  const int status = serve(supervised);
  std::fflush(nullptr);
  ::_exit(status);  // no destructors of what other threads may still use
}

// An empty file in memory, or -1. What a device request transfers should lie in huge pages, which
// the kernel by default gives to a tmpfs that asks for them but not to a memfd: so it is in a tmpfs
// of its own, which is mounted nowhere and ends with the file.
int memory_file() {
  const int fs = ::fsopen("tmpfs", FSOPEN_CLOEXEC);
  int file = -1;
  if (fs >= 0 && ::fsconfig(fs, FSCONFIG_SET_STRING, "huge", "advise", 0) == 0 &&
      ::fsconfig(fs, FSCONFIG_SET_STRING, "size", "0", 0) == 0 &&  // no limit
      ::fsconfig(fs, FSCONFIG_CMD_CREATE, nullptr, nullptr, 0) == 0) {
    const int mount = ::fsmount(fs, FSMOUNT_CLOEXEC, 0);
    if (mount >= 0) {
      file = ::openat(mount, ".", O_TMPFILE | O_RDWR | O_CLOEXEC, 0600);
      ::close(mount);
    }
  }
  if (fs >= 0) ::close(fs);
  // Without the right to mount (somebody else has mounted for us), or without huge pages.
  return file >= 0 ? file : ::memfd_create("etcfs", MFD_CLOEXEC);
}

// Opens the descriptors that the replaced program, if any, has not passed on.
Supervised with_descriptors(Supervised supervised) {
  if (supervised.memory[0] < 0) {
    for (int* fd : {&supervised.fuse_fd, &supervised.barrier[0]})
      *fd = ::open("/dev/fuse", O_RDWR | O_CLOEXEC | O_NONBLOCK);
    supervised.barrier[1] = ::memfd_create("etcfs-barrier", MFD_CLOEXEC);
    for (int& fd : supervised.memory) fd = memory_file();
  } else if (supervised.request_journal < 0) {
    fuse::requeue_unjournaled_requests(supervised.fuse_fd);
  }
  if (supervised.request_journal < 0) supervised.request_journal = memory_file();
  if (supervised.proxy_store < 0) supervised.proxy_store = os::open_descriptor_store();
  return supervised;
}

}  // namespace

std::uint64_t last_to_serve(const Supervised& s) {
  std::uint64_t last = 0;
  for (int fd : s.memory) {
    std::uint64_t sealed = 0;
    static_assert(MemoryFile::kSealed == 0);
    if (::pread(fd, &sealed, sizeof sealed, 0) == sizeof sealed) last = std::max(last, sealed);
  }
  return last;
}

bool has_barrier(const Supervised& supervised) { return os::is_connected(supervised.barrier[0]); }

int supervise(Startup& startup, const Supervision& how) {
  sigset_t signals, before;
  sigemptyset(&signals);
  for (int s : {SIGTERM, SIGINT, SIGHUP, SIGUSR2, SIGCHLD}) sigaddset(&signals, s);
  ::sigprocmask(SIG_BLOCK, &signals, &before);
  Supervised supervised = with_descriptors(how.left);
  const int namespace_pin = os::pin_mount_namespace();
  const int serving_score = oom_score();
  std::optional<fuse::MountGuard> guard;
  const auto step_down = [&] {
    ::sigprocmask(SIG_SETMASK, &before, nullptr);
    set_oom_score(serving_score);  // the next supervise() starts from it
    guard->dismiss();
    guard.reset();
  };
  Crashes crashes;
  Told told;
  for (bool first = true;; first = false) {
    supervised.last_try = told.signal != 0 && now_s() - told.when >= kPatienceS;
    supervised.goes_on = last_to_serve(supervised) != 0;
    supervised.starts++;
    set_oom_score(kOomExempt);
    if (!guard)
      guard.emplace(fuse::MountGuard::Descriptors{supervised.fuse_fd, supervised.request_journal,
                                                  std::to_array(supervised.memory)},
                    how.is_held_elsewhere);
    supervised.watchdog = guard->watchdog();
    const Child child = start(supervised, before, namespace_pin, serving_score, *guard, how.serve);
    if (child.pid < 0) {
      ETCFS_LOG_ERROR("the supervisor cannot start a process", log::field("errno", errno));
      if (!supervised.goes_on) return 1;
      ::nanosleep(&kRetryPause, nullptr);
      continue;
    }
    if (first) startup.leave_to_child();
    const Ended ended = wait_for(child, signals, supervised, how, told);
    ::close(child.alive);
    if (ended.to_upgrade) supervised.give_up = false;  // it has served until now
    if (ended.to_upgrade) supervised.crashes = 0;
    if (ended.to_upgrade && told.signal == 0) {
      step_down();
      how.upgrade(supervised);
      ::sigprocmask(SIG_BLOCK, &signals, nullptr);
      continue;
    }
    const int status = ended.status;
    if (WIFEXITED(status) && WEXITSTATUS(status) != kTryAgain) {
      if (how.on_end) how.on_end();
      return WEXITSTATUS(status);
    }
    if (ended.to_yield && told.signal == 0) {
      step_down();
      return kYielded;
    }
    if (WIFEXITED(status)) {
      ::nanosleep(&kRetryPause, nullptr);
      continue;
    }
    const std::uint64_t served = last_to_serve(supervised);
    if (served == 0) {
      ETCFS_LOG_ERROR("the serving process has died before the mount was complete",
                      log::field("signal", WTERMSIG(status)));
      return kSignalStatus + WTERMSIG(status);
    }
    // The patience is with those that cannot start, not with one that was busy ending.
    if (crashes.record(WTERMSIG(status), served, supervised)) told.when = now_s();
    ETCFS_LOG_WARN("the serving process has died; another one is starting",
                   log::field("signal", WTERMSIG(status)), log::field("pid", child.pid));
  }
}

}  // namespace etcfs::daemon
