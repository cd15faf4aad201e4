#include "daemon/run_record.h"

#include <fcntl.h>
#include <poll.h>
#include <sys/stat.h>
#include <sys/syscall.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <cstring>
#include <sstream>

#include "base/log.h"

namespace etcfs::daemon {
namespace {

constexpr const char* kDirectory = "/run/etcfs";

std::string path_of(const std::string& name) { return std::string(kDirectory) + "/" + name; }

// In clock ticks since boot; empty where there is no such process.
std::string start_time(pid_t pid) {
  std::ifstream file("/proc/" + std::to_string(pid) + "/stat");
  std::string stat;
  std::getline(file, stat);
  std::istringstream words(stat.substr(std::min(stat.size(), stat.rfind(')') + 1)));
  std::string word;
  for (int i = 3; i <= 22; ++i) words >> word;  // the fields as proc(5) counts them
  return word;
}

}  // namespace

RunRecord::~RunRecord() {
  if (fd_ >= 0) ::close(fd_);
}

// The name may have been another's, whose file is still being read: so there is a new one.
void RunRecord::make(const std::string& name) {
  const pid_t supervisor = ::getppid();
  const std::string path = path_of(name), fresh = path_of("." + std::to_string(supervisor));
  const std::string line = std::to_string(supervisor) + " " + start_time(supervisor) + "\n";
  ::mkdir(kDirectory, 0755);
  fd_ = ::open(fresh.c_str(), O_CREAT | O_TRUNC | O_WRONLY | O_APPEND | O_CLOEXEC, 0644);
  if (fd_ >= 0 && ::write(fd_, line.data(), line.size()) == static_cast<ssize_t>(line.size()) &&
      ::rename(fresh.c_str(), path.c_str()) == 0)
    return;
  ETCFS_LOG_WARN(
      "cannot write the run record, so other processes on this host cannot find this daemon",
      log::field("file", path), log::field("error", std::strerror(errno)));
}

void RunRecord::find(const std::string& name) {
  fd_ = ::open(path_of(name).c_str(), O_WRONLY | O_APPEND | O_CLOEXEC);
}

void RunRecord::adopt(const std::string& name) {
  const Supervisor found = read(name);
  if (found.pidfd >= 0) ::close(found.pidfd);
  if (found.pidfd >= 0 && found.pid == ::getppid()) return;
  if (fd_ >= 0) ::close(fd_);
  make(name);
}

void RunRecord::add(std::string_view line) {
  const std::string text = std::string(line) + "\n";
  if (fd_ >= 0 && ::write(fd_, text.data(), text.size()) < 0) return;  // the log has it, too
}

RunRecord::Supervisor RunRecord::read(const std::string& name) {
  Supervisor found{0, -1, std::ifstream(path_of(name))};
  std::string start;
  if (!(found.rest >> found.pid >> start)) return found;
  // The C library of Debian 12 declares pidfd_open() for C alone.
  found.pidfd = static_cast<int>(::syscall(SYS_pidfd_open, found.pid, 0));
  pollfd ended{found.pidfd, POLLIN, 0};  // its parent may not have taken notice yet
  if (found.pidfd < 0 || (start_time(found.pid) == start && ::poll(&ended, 1, 0) == 0))
    return found;
  ::close(found.pidfd);
  found.pidfd = -1;
  return found;
}

bool RunRecord::is_anothers(const std::string& name) {
  const Supervisor found = read(name);
  if (found.pidfd < 0) return false;
  ::close(found.pidfd);
  return found.pid != ::getppid();
}

}  // namespace etcfs::daemon
