// The stop signal and the readiness probe of a container's main process.
#pragma once

#include <signal.h>
#include <sys/stat.h>
#include <unistd.h>

#include <string>
#include <utility>

#include "base/result.h"
#include "base/units.h"

namespace etcfs::daemon {

// Sleeps for less than a second. Returns true early on SIGTERM or SIGINT, which stay blocked.
inline bool wait_for_stop_signal(Nanos timeout) {
  sigset_t signals;
  sigemptyset(&signals);
  for (const int signal : {SIGTERM, SIGINT}) sigaddset(&signals, signal);
  ::sigprocmask(SIG_BLOCK, &signals, nullptr);
  const timespec limit{0, timeout.count()};
  return ::sigtimedwait(&signals, nullptr, &limit) > 0;
}

// The file of --ready-file. An empty path means none.
class ReadyFile {
 public:
  explicit ReadyFile(std::string path) : path_(std::move(path)) {}
  ~ReadyFile() {
    if (created_) ::unlink(path_.c_str());
  }
  ReadyFile(const ReadyFile&) = delete;
  ReadyFile& operator=(const ReadyFile&) = delete;

  // Removes the file of a killed process. Fails if the path is unusable.
  Result<void> reset() const {
    if (path_.empty()) return {};
    const std::string subject = "ready file " + path_;
    struct stat status {};
    if (::lstat(path_.c_str(), &status) != 0) {
      const std::string directory = path_.substr(0, path_.rfind('/') + 1) + ".";
      return ::access(directory.c_str(), W_OK) == 0 ? Result<void>() : system_failure(subject);
    }
    if (!S_ISREG(status.st_mode) || status.st_size > 0)
      return invalid(subject + ": it exists and is not an empty file");
    return ::unlink(path_.c_str()) == 0 ? Result<void>() : system_failure(subject);
  }

  void create() {
    if (!created_ && !path_.empty()) created_ = ::mknod(path_.c_str(), S_IFREG | 0644, 0) == 0;
  }

 private:
  const std::string path_;
  bool created_ = false;
};

}  // namespace etcfs::daemon
