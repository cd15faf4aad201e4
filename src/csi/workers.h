// Threads for work that may hang on the filesystem. They are never joined, because a system call
// cannot be cancelled, so these objects and all that their work uses must last until the process
// ends.
#pragma once

#include <chrono>
#include <condition_variable>
#include <functional>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <string>

#include "csi/outcome.h"

namespace etcfs::csi {

using Timeout = std::chrono::nanoseconds;

// Lets a caller stop waiting for its work. Only one piece of work runs per key, so retries for one
// stuck volume occupy a single thread.
class Workers {
 public:
  // `work` returns an Outcome and may outlive this call, so it must own its arguments.
  // kAborted if earlier work held the key until the timeout; otherwise a timeout is kUnavailable.
  template <class Work>
  auto run(const std::string& key, Timeout timeout, Work work) -> decltype(work()) {
    const auto result = std::make_shared<std::optional<decltype(work())>>();
    CSI_CHECK(execute(key, timeout, [result, work] { result->emplace(work()); }));
    return std::move(**result);
  }

 private:
  Status execute(const std::string& key, Timeout timeout, std::function<void()> work);
  Status start_and_wait(std::unique_lock<std::mutex>& lock, const std::string& key, Timeout timeout,
                        std::function<void()> work);

  std::mutex mutex_;
  std::condition_variable finished_;
  std::set<std::string> running_;
  std::size_t callers_ = 0;
};

// Repeats a step, which returns the pause before its next run. The first run waits for wake().
class BackgroundTask {
 public:
  void start(std::function<Timeout()> step);
  void wake();  // ends the current or the next pause

 private:
  std::mutex mutex_;
  std::condition_variable changed_;
  bool woken_ = false;
};

}  // namespace etcfs::csi
