// Waiting: tells the user what a command waits for, once it has made no progress for five seconds.
// The line goes to standard error from a thread of its own, because a call on a mount can block the
// command's thread. Of several objects, the newest one with a text counts.
#pragma once

#include <string>
#include <string_view>

namespace etcfs::ctl {

class Waiting {
 public:
  // `what` completes "waiting for". Each text is printed at most once.
  explicit Waiting(std::string_view what = {});
  ~Waiting();
  Waiting(const Waiting&) = delete;

  void describe(std::string_view what);
  void note_progress();
};

// The text for a call on a mount.
std::string reply_from_mount(std::string_view path);

}  // namespace etcfs::ctl
