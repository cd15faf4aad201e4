// PipedChild: a child process with pipes to its standard input and output.
#pragma once

#include <string>
#include <vector>

#include "block/uring_files.h"

namespace etcfs::ctl {

class PipedChild {
 public:
  PipedChild() = default;
  PipedChild(const PipedChild&) = delete;
  ~PipedChild() { close(); }

  // The first argument is the program, which is searched in PATH.
  Result<void> start(std::vector<std::string> arguments, int errors = STDERR_FILENO);
  int input() const { return input_.get(); }
  int output() const { return output_.get(); }  // it does not block

  // Closes both pipes and waits for the child, which is killed if it lingers. Returns how it ended,
  // or nothing if that was with success.
  std::string close();
  // Gives the child no input, and returns all of its output whatever its exit status. Blocks the
  // thread.
  std::string read_to_end();

 private:
  block::Fd input_, output_;
  pid_t child_ = 0;
};

}  // namespace etcfs::ctl
