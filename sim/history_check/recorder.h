// Writes a history (docs/architecture/history.md) as it happens: one process, one file that several
// may share. Each line is in the file before the call goes on, so that a process that is killed
// leaves no effect without its invoke.
#pragma once

#include <cstdint>
#include <string>
#include <string_view>
#include <vector>

#include "sim/history_check/json.h"

namespace etcfs::history_check {

class Recorder {
 public:
  // `fd` is open for appending, and stays open.
  Recorder(int fd, std::string node, std::int64_t process);

  void invoke(const char* op, const Members& args);
  void ok(const Members& results = {}) { write_line("ok", results); }
  // How a call of the system ended that failed with this errno: with no effect, or nobody knows.
  void failed(int error);
  // What a call of the system returned, right after it: with -1 as failed(errno), else ok(), and
  // true.
  bool ended(long result);

  std::size_t calls() const { return calls_; }
  bool mount_is_gone() const {
    return mount_is_gone_;
  }  // a call failed as on a mount whose daemon ended

 private:
  void write_line(const char* event, const Members& members);

  const int fd_;
  const Members head_;
  std::size_t calls_ = 0;
  bool mount_is_gone_ = false;
};

}  // namespace etcfs::history_check
