#include "fuse/recovery/mount_guard.h"

#include <poll.h>
#include <signal.h>
#include <sys/prctl.h>
#include <sys/socket.h>
#include <sys/timerfd.h>
#include <unistd.h>

#include <atomic>
#include <cerrno>
#include <chrono>
#include <set>
#include <thread>
#include <utility>

#include "base/assert.h"
#include "base/log.h"
#include "base/memory_file_peek.h"
#include "fuse/notifier.h"
#include "fuse/protocol.h"
#include "fuse/recovery/cache_sweeper.h"
#include "fuse/recovery/request_journal.h"
#include "os/own_files.h"

namespace etcfs::fuse {
namespace {

using Descriptors = MountGuard::Descriptors;

constexpr int kFinishTimeoutMs = 5000, kPollMs = 5;
// A killed thread that is blocked in a notification keeps the connection open. The guard's replies
// unblock it, and this is its time to exit.
constexpr std::chrono::milliseconds kLinger{20};

constexpr Nanos kFirstExpiry = 500ms;  // after a reload, until the new process sets the watchdog
constexpr Nanos kSweepSlice = 4ms;
constexpr int kHungPollMs = 100;

constexpr char kDismiss = 0, kCloseMount = 1;  // messages to the guard

// False if the request is that of an unmount, which has emptied the cache.
bool fail_request(int fuse_fd, const fuse_in_header& request) {
  if (request.opcode == FUSE_DESTROY) return false;
  send_reply(fuse_fd, request.unique, ENOTCONN, {});
  return true;
}

// An invalidation waits for requests that have locked pages, so it has a thread of its own.
[[noreturn]] void close_mount(const Descriptors& fds) {
  RequestJournal journal(fds.request_journal, fds.fuse);
  for (const auto slot : journal.take_unanswered())
    if (!fail_request(fds.fuse, slot.header())) ::_exit(0);
  std::atomic<bool> done{false};
  std::thread([&] {
    for (const Ino file : files_with_cached_pages(fds.memory))
      notify_inval_inode(fds.fuse, file, 0, 0);
    std::this_thread::sleep_for(kLinger);
    done = true;
  }).detach();
  const auto slot = journal.acquire();
  while (!done) {
    pollfd connection{fds.fuse, POLLIN, 0};
    ::poll(&connection, 1, kPollMs);
    if (connection.revents & (POLLERR | POLLNVAL)) break;
    if (::read(fds.fuse, slot.data(), kRequestBufferBytes) > 0 &&
        !fail_request(fds.fuse, slot.header()))
      break;
  }
  ::_exit(0);
}

void set_timer(int timer, int flags, Nanos time) {
  const itimerspec setting{{}, {time / 1s, (time % 1s).count()}};
  ETCFS_ASSERT(::timerfd_settime(timer, flags, &setting, nullptr) == 0);
}

bool is_running(int timer) {
  itimerspec left{};
  ::timerfd_gettime(timer, &left);
  return left.it_value.tv_sec != 0 || left.it_value.tv_nsec != 0;
}

// Includes directories and mapped files. Any other inode needs a request before it can be read.
std::vector<Ino> open_inodes(const Descriptors& fds) {
  std::set<Ino> inodes;
  for (const int fd : fds.memory)
    for (const MemoryFile::Record& record : peek_records(fd, MemoryFile::Table::kOpens))
      inodes.insert(Ino{record[1]});
  return {inodes.begin(), inodes.end()};
}

// Returns when the socket is readable.
void watch_for_hangs(const Descriptors& fds, int socket, int watchdog) {
  CacheSweeper sweeper(fds.fuse);
  for (int timeout_ms = -1;;) {
    pollfd events[] = {{socket, POLLIN, 0}, {watchdog, POLLIN, 0}};
    ::poll(events, 2, timeout_ms);
    if (events[0].revents != 0) return;
    if (std::uint64_t expiries = 0; ::read(watchdog, &expiries, sizeof expiries) > 0)
      sweeper.start(open_inodes(fds));
    if (is_running(watchdog)) {
      sweeper.cancel();
      timeout_ms = -1;
    } else {
      timeout_ms = sweeper.advance_for(kSweepSlice) ? 0 : kHungPollMs;
    }
  }
}

[[noreturn]] void run_guard(const Descriptors& fds, int socket, int watchdog,
                            const std::function<bool()>& is_held_elsewhere) {
  sigset_t all;
  sigfillset(&all);
  ::sigprocmask(SIG_SETMASK, &all, nullptr);
  ::setsid();
  ::prctl(PR_SET_NAME, "mount-guard");  // so that "pkill -9 etcfs" spares it
  os::keep_only_files(
      {fds.fuse, fds.request_journal, fds.memory[0], fds.memory[1], socket, watchdog});
  ::close_range(STDIN_FILENO, STDERR_FILENO, 0);
  (void)!::chdir("/");
  watch_for_hangs(fds, socket, watchdog);
  char message = kDismiss;
  const bool killed = TEMP_FAILURE_RETRY(::read(socket, &message, 1)) == 0;
  if (killed ? !is_held_elsewhere || !is_held_elsewhere() : message == kCloseMount)
    close_mount(fds);
  ::_exit(0);
}

}  // namespace

std::vector<Ino> files_with_cached_pages(const std::array<int, 2>& memory_files) {
  std::vector<Ino> files;
  for (const int fd : memory_files)
    if (const auto memory = MemoryFile::open(fd))
      memory->each(MemoryFile::Table::kPages,
                   [&](const MemoryFile::Record& record) { files.push_back(Ino{record[0]}); });
  return files;
}

void set_watchdog(int watchdog, Time expiry) {
  set_timer(watchdog, TFD_TIMER_ABSTIME, expiry.time_since_epoch());
}

MountGuard::MountGuard(const Descriptors& descriptors, std::function<bool()> is_held_elsewhere)
    : descriptors_(descriptors),
      is_held_elsewhere_(std::move(is_held_elsewhere)),
      watchdog_(::timerfd_create(CLOCK_BOOTTIME, TFD_CLOEXEC | TFD_NONBLOCK)) {
  set_timer(watchdog_, 0, kFirstExpiry);
  int ends[2];
  ETCFS_ASSERT(::socketpair(AF_UNIX, SOCK_STREAM | SOCK_CLOEXEC, 0, ends) == 0);
  socket_ = ends[0];
  guard_socket_ = ends[1];
}

void MountGuard::after_fork(bool in_child) {
  if (guard_socket_ < 0) return;
  if (in_child && descriptors_.fuse >= 0) {
    const pid_t guard = ::fork();
    if (guard == 0) run_guard(descriptors_, guard_socket_, watchdog_, is_held_elsewhere_);
    if (guard < 0)
      ETCFS_LOG_WARN("cannot start the mount guard: open files keep cached data if this node dies");
  }
  ::close(std::exchange(guard_socket_, -1));
}

MountGuard::~MountGuard() {
  if (guard_socket_ >= 0) ::close(guard_socket_);
  ::send(socket_, &kCloseMount, 1, MSG_NOSIGNAL);
  pollfd exited{socket_, POLLIN, 0};
  ::poll(&exited, 1, kFinishTimeoutMs);
  ::close(socket_);
  ::close(watchdog_);
}

void MountGuard::dismiss() const { ::send(socket_, &kDismiss, 1, MSG_NOSIGNAL); }

}  // namespace etcfs::fuse
