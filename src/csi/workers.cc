#include "csi/workers.h"

#include <thread>

namespace etcfs::csi {
namespace {

constexpr std::size_t kMaxWorkers = 32;
constexpr std::size_t kMaxCallers = 256;  // each occupies a thread of the gRPC server

Failure no_answer() {
  return {Code::kUnavailable,
          "the filesystem did not answer in time; check etcd and this node's EtcFS daemon"};
}

}  // namespace

Status Workers::execute(const std::string& key, Timeout timeout, std::function<void()> work) {
  std::unique_lock lock(mutex_);
  if (callers_ == kMaxCallers)
    return Failure{Code::kUnavailable, "too many calls are waiting for the filesystem"};
  ++callers_;
  Status status = start_and_wait(lock, key, timeout, std::move(work));
  --callers_;
  return status;
}

Status Workers::start_and_wait(std::unique_lock<std::mutex>& lock, const std::string& key,
                               Timeout timeout, std::function<void()> work) {
  const auto deadline = std::chrono::steady_clock::now() + timeout;
  const auto may_start = [&] { return !running_.contains(key) && running_.size() < kMaxWorkers; };
  if (!finished_.wait_until(lock, deadline, may_start)) {
    if (!running_.contains(key)) return no_answer();
    return Failure{Code::kAborted, "an earlier call is pending: " + no_answer().message};
  }
  running_.insert(key);
  const auto done = std::make_shared<bool>(false);
  std::thread([this, key, done, work = std::move(work)] {
    work();
    const std::lock_guard guard(mutex_);
    running_.erase(key);
    *done = true;
    finished_.notify_all();
  }).detach();
  if (!finished_.wait_until(lock, deadline, [&] { return *done; })) return no_answer();
  return {};
}

void BackgroundTask::start(std::function<Timeout()> step) {
  std::thread([this, step = std::move(step)] {
    const auto woken = [&] { return std::exchange(woken_, false); };
    std::unique_lock lock(mutex_);
    changed_.wait(lock, woken);
    for (;;) {
      lock.unlock();
      const Timeout pause = step();
      lock.lock();
      changed_.wait_for(lock, pause, woken);
    }
  }).detach();
}

void BackgroundTask::wake() {
  const std::lock_guard guard(mutex_);
  woken_ = true;
  changed_.notify_one();
}

}  // namespace etcfs::csi
