// Threads for calls that the host can block, such as those on a path, so that the event loop keeps
// running (docs/architecture/event-loop.md). A job may outlive its caller: it captures by value.
#pragma once

#include <functional>
#include <future>
#include <memory>
#include <optional>
#include <set>
#include <utility>

#include "rt/rt.h"

namespace etcfs::rt {

// The descriptors that a thread keeps besides the standard ones. A blocked thread outlives its
// process, and would otherwise keep /dev/fuse open and hide the death from the supervisor.
using KeptFiles = std::optional<std::set<int>>;
inline constexpr std::nullopt_t kSharedFiles = std::nullopt;  // if a job returns a descriptor

// Runs jobs in order. If the host allows no further thread, they run in the caller.
class Worker {
 public:
  explicit Worker(KeptFiles files = std::set<int>{});
  ~Worker();  // does not wait: the thread ends after its last job
  Worker(const Worker&) = delete;
  Worker& operator=(const Worker&) = delete;

  template <class Job>
  auto submit(Job job) {
    const auto task = std::make_shared<std::packaged_task<decltype(job())()>>(std::move(job));
    auto result = task->get_future().share();
    add([task] { (*task)(); });
    return result;
  }

 private:
  struct Queue;
  void add(std::function<void()> job);

  const std::shared_ptr<Queue> queue_;
  bool started_ = false;
};

// Blocks the fiber until another thread has made `done` true. False at the deadline. It polls, so
// that the thread needs nothing of the runtime, which it may outlive.
bool poll_until(Time deadline, const std::function<bool()>& done);

template <class T>
bool is_ready(const std::shared_future<T>& result) {
  return result.wait_for(Nanos{0}) == std::future_status::ready;
}

template <class T>
bool await(const std::shared_future<T>& result, Time deadline = Time::max()) {
  return poll_until(deadline, [&result] { return is_ready(result); });
}

// Runs `job` on a new thread and blocks the fiber. Outside a real runtime's fibers, it is a call.
template <class Job>
auto offload(Job job, KeptFiles files = std::set<int>{}) {
  if (!Runtime::in_fiber() || Runtime::current().simulated()) return job();
  const auto result = std::make_shared<std::optional<decltype(job())>>();
  await(
      Worker(std::move(files)).submit([result, job = std::move(job)] { result->emplace(job()); }));
  return std::move(**result);
}

}  // namespace etcfs::rt
