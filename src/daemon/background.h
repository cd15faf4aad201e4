// Start-up in the background: the command comes back when the mount is ready, or with the reason
// why not in one line. The process forks before it has any thread, so that gRPC and io_uring live
// in the child alone.
#pragma once

#include <set>
#include <string>

#include "base/log_queue.h"

namespace etcfs::daemon {

class Startup {
 public:
  // Foreground: everything is said on standard error.
  Startup() = default;
  // Forks. In the parent this does not return: it waits for the child's word, prints the line if it
  // is a bad one, and exits with the child's status. The child gets "/" as working directory and
  // the log file as standard output and error. Of the caller's other descriptors it has only `kept`.
  static Startup in_background(const std::string& log_file, std::set<int> kept);

  // Of a program that goes on where another one was: its word was given long ago.
  static Startup continued(bool background);

  void ready();                                                // the parent exits with 0
  [[noreturn]] void fail(const std::string& why, int status);  // "etcfs: <why>", then exits
  // For the serving process, once there is a mount: autofs admits only the automounter's process
  // group to the mount point. From then on Ctrl-C is for the supervisor, who passes it on.
  void leave_process_group() const;
  // The word is the child's that was forked just now. In the background, this starts a session.
  void leave_to_child();
  bool background() const { return pipe_ >= 0; }

 private:
  int pipe_ = -1;  // to the waiting parent
  bool told_ = false;
};

// Makes standard output and error the log file, appending. False: it cannot be opened (errno).
bool redirect_to_log(const std::string& path);

void start_log_queue(log::Writer writer);
// After a rotation, in a process with a log queue. Blocks the thread for up to a second.
void reopen_log(const std::string& path);

}  // namespace etcfs::daemon
