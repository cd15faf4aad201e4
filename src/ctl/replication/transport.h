// Transport: the child process whose standard input and output lead to `volume receive`.
#pragma once

#include <string>
#include <vector>

#include "block/uring_files.h"

namespace etcfs::ctl::replication {

// The values of --via and --command. At most one is set.
struct Route {
  std::string via, command;
};

class Transport {
 public:
  Transport() = default;
  Transport(const Transport&) = delete;
  ~Transport() { close(); }

  Result<void> start(const Route& route);
  int input() const { return input_.get(); }
  int output() const { return output_.get(); }

  // Closes both pipes and waits for the child, which is killed if it lingers. Returns how it ended,
  // or nothing if that was with success.
  std::string close();

 private:
  block::Fd input_, output_;
  pid_t child_ = 0;
};

}  // namespace etcfs::ctl::replication
