// Task: the progress of one control request.
#pragma once

#include <string>

#include "base/result.h"
#include "volume/control_ioctl.h"

namespace etcfs::fs {

class Task {
 public:
  struct Progress {
    std::string phase;
    std::uint64_t done = 0, total = 0;  // total 0: unknown
  };

  // kInterrupted once the client has gone.
  Result<void> report(std::string_view phase, std::uint64_t done = 0, std::uint64_t total = 0) {
    progress_.phase = phase;
    progress_.done = done;
    progress_.total = total;
    return cancelled_ ? Reason::kInterrupted : Result<void>();
  }
  // The same for a phase in which the request depends on something else, which the client names.
  Result<void> wait_for(std::string_view what) {
    return report(std::string(volume::kWaitingFor).append(what));
  }
  const Progress& progress() const { return progress_; }
  void cancel() { cancelled_ = true; }

 private:
  Progress progress_;

  bool cancelled_ = false;
};

}  // namespace etcfs::fs
