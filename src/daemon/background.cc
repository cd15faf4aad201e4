#include "daemon/background.h"

#include <fcntl.h>
#include <signal.h>
#include <sys/wait.h>
#include <unistd.h>

#include <cerrno>
#include <cstdio>
#include <cstdlib>
#include <cstring>

#include "base/descriptors.h"
#include "base/log_queue.h"
#include "base/text.h"
#include "base/write_all.h"
#include "os/own_files.h"

namespace etcfs::daemon {
namespace {

constexpr int kStartFailed = 1;

// Ctrl-C, or systemd stopping a unit that is still starting, signals only the launcher.
void forward_termination(pid_t child) {
  static pid_t target;
  target = child;
  for (const int signal : {SIGTERM, SIGINT}) ::signal(signal, [](int s) { ::kill(target, s); });
}

// The child says one byte, its exit status, and then a line; ready is status 0 and no line. An end
// without a word means that it died.
[[noreturn]] void wait_for_child(int pipe, pid_t child, const std::string& log_file) {
  std::string said;
  char chunk[512];
  for (;;) {
    const ssize_t n = ::read(pipe, chunk, sizeof chunk);
    if (n < 0 && errno == EINTR) continue;
    if (n <= 0) break;
    said.append(chunk, static_cast<std::size_t>(n));
  }
  if (!said.empty()) {
    write_all(STDERR_FILENO, std::string_view(said).substr(1));
    ::_exit(static_cast<unsigned char>(said[0]));
  }
  int status = 0;
  ::waitpid(child, &status, 0);
  write_all(STDERR_FILENO,
            "etcfs: the daemon exited during startup; see " + escape_controls(log_file) + "\n");
  ::_exit(kStartFailed);
}

}  // namespace

bool redirect_to_log(const std::string& path) {
  const int fd = ::open(path.c_str(), O_WRONLY | O_CREAT | O_APPEND | O_CLOEXEC, 0640);
  if (fd < 0) return false;
  const bool done = ::dup2(fd, STDOUT_FILENO) >= 0 && ::dup2(fd, STDERR_FILENO) >= 0;
  ::close(fd);
  return done;
}

// A thread that a frozen filesystem blocks outlives its process, and must not keep its files.
void start_log_queue(log::Writer writer) {
  log::start_queue(writer, [] { os::keep_only_files({}); });
}

// The log's thread has descriptors of its own. It goes first, and so finds out if the open blocks.
void reopen_log(const std::string& path) {
  log::between_lines([path] { redirect_to_log(path); });
  if (log::drain_queue()) redirect_to_log(path);
}

Startup Startup::in_background(const std::string& log_file, std::set<int> kept) {
  Startup startup;
  int ends[2];
  if (::pipe2(ends, O_CLOEXEC) != 0)
    startup.fail("no pipe: " + std::string(std::strerror(errno)), 1);
  const pid_t child = ::fork();
  if (child < 0) startup.fail("cannot fork: " + std::string(std::strerror(errno)), 1);
  if (child > 0) {
    ::close(ends[1]);
    forward_termination(child);
    wait_for_child(ends[0], child, log_file);
  }
  ::close(ends[0]);
  startup.pipe_ = ends[1];
  kept.insert(startup.pipe_);
  close_other_files(kept);
  if (::chdir("/") != 0) startup.fail("cannot enter /", kStartFailed);
  const int null = ::open("/dev/null", O_RDWR | O_CLOEXEC);
  if (null < 0 || ::dup2(null, STDIN_FILENO) < 0)
    startup.fail("cannot open /dev/null", kStartFailed);
  ::close(null);
  if (!redirect_to_log(log_file))
    startup.fail("cannot write the log file " + log_file + ": " + std::strerror(errno),
                 kStartFailed);
  return startup;
}

Startup Startup::continued(bool background) {
  Startup startup;
  startup.told_ = true;
  if (background) startup.pipe_ = STDIN_FILENO;  // never written to
  if (background && ::chdir("/") != 0) startup.fail("cannot enter /", kStartFailed);
  return startup;
}

void Startup::ready() {
  if (told_ || pipe_ < 0) return;
  told_ = true;
  write_all(pipe_, std::string(1, '\0'));
  ::close(pipe_);
}

void Startup::leave_process_group() const {
  if (!background() || ::setsid() < 0) ::setpgid(0, 0);
}

void Startup::leave_to_child() {
  if (background()) ::setsid();
  if (!told_ && pipe_ >= 0) ::close(pipe_);
  told_ = true;
}

void Startup::fail(const std::string& why, int status) {
  const std::string line = "etcfs: " + escape_controls(why) + "\n";
  if (pipe_ >= 0 && !told_) {
    write_all(pipe_, std::string(1, static_cast<char>(status)) + line);
    ::close(pipe_);
  }
  log::enqueue(line);
  log::drain_queue();
  ::_exit(status);
}

}  // namespace etcfs::daemon
