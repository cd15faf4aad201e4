// Runs other programs. No argument passes through a shell.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "base/units.h"
#include "block/uring_files.h"

namespace etcfs::ctl {

using Arguments = std::vector<std::string>;  // the first is the program, which is searched in PATH

std::string own_program();  // the path of this etcfsctl
Result<pid_t> spawn(Arguments arguments, int input, int output, int errors);

// A file in memory, for a child's input or output. Unlike a pipe, it never blocks either side.
Result<block::Fd> memory_file(std::string_view contents = {});
std::string contents_of(const block::Fd& memory);
std::string last_line(std::string_view text);

struct Finished {
  int status = 0;  // 128 and its number for a signal
  std::string output, errors;
};

// All methods block the thread, and need a runtime for its clock. They fail with kInterrupted, and
// end their program, once the other end of the descriptor `requester` is closed.
class Programs {
 public:
  explicit Programs(int requester) : requester_(requester) {}

  Result<Finished> attempt(const Arguments& arguments, Nanos limit,
                           std::string_view input = {}) const;
  // Returns the output. A status other than 0 is a failure, with the program's last message.
  Result<std::string> run(const Arguments& arguments, Nanos limit,
                          std::string_view input = {}) const;

  Result<void> pause(Nanos time) const;
  // Repeats `task` until it succeeds or fails with kInvalid. After `limit`, returns its failure.
  Result<void> repeat(Nanos limit, const std::function<Result<void>()>& task) const;

 private:
  const int requester_;
};

}  // namespace etcfs::ctl
