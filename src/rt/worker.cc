#include "rt/worker.h"

#include <algorithm>
#include <condition_variable>
#include <deque>
#include <mutex>
#include <system_error>
#include <thread>

#include "base/blocked_signals.h"
#include "base/descriptors.h"

namespace etcfs::rt {

struct Worker::Queue {
  void run() {
    if (files && unshare_files()) close_other_files(*files);
    for (std::unique_lock lock(mutex);; lock.lock()) {
      changed.wait(lock, [this] { return closed || !jobs.empty(); });
      if (jobs.empty()) return;
      const std::function<void()> job = std::move(jobs.front());
      jobs.pop_front();
      lock.unlock();
      job();
    }
  }

  KeptFiles files;
  std::mutex mutex;  // guards the rest
  std::condition_variable changed;
  std::deque<std::function<void()>> jobs;
  bool closed = false;
};

Worker::Worker(KeptFiles files) : queue_(std::make_shared<Queue>()) {
  queue_->files = std::move(files);
  try {
    const BlockedSignals blocked;
    std::thread(&Queue::run, queue_).detach();
    started_ = true;
  } catch (const std::system_error&) {
    started_ = false;
  }
}

Worker::~Worker() {
  const std::lock_guard lock(queue_->mutex);
  queue_->closed = true;
  queue_->changed.notify_one();
}

void Worker::add(std::function<void()> job) {
  if (!started_) return job();
  const std::lock_guard lock(queue_->mutex);
  queue_->jobs.push_back(std::move(job));
  queue_->changed.notify_one();
}

bool poll_until(Time deadline, const std::function<bool()>& done) {
  constexpr Nanos kFirstPause = 100us, kMaxPause = 20ms;
  assert_in_fiber();
  for (Nanos pause = kFirstPause; !done(); pause = std::min(pause + pause / 2, kMaxPause)) {
    if (now() >= deadline) return false;
    sleep_for(pause);
  }
  return true;
}

}  // namespace etcfs::rt
