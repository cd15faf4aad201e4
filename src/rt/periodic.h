// Periodic: runs a task repeatedly in a fiber of its own.
#pragma once

#include <functional>

#include "rt/rt.h"

namespace etcfs::rt {

class Periodic {
 public:
  // Runs `task` at once, and again `pause` after each run has ended. The task may block.
  Periodic(Nanos pause, std::function<void()> task);
  ~Periodic();  // kills the fiber unless stop() has ended it
  Periodic(const Periodic&) = delete;
  Periodic& operator=(const Periodic&) = delete;

  void stop();  // blocks until a run in progress has ended

 private:
  bool stopped_ = false;
  Condition wake_;
  Group group_;
};

}  // namespace etcfs::rt
