#include "fs/advisory/host/flock_sampler.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr Nanos kHandleSettles = 5ms;  // most directories are closed again by then
constexpr Nanos kMinReadPause = 20ms, kMaxReadPause = 250ms;
constexpr Nanos kPausePerHostLock = std::chrono::microseconds(100);

}  // namespace

void FlockSampler::note_opened(Handle handle) {
  opened_[handle] = rt::now();
  if (!running_ || sleeps_until_ > rt::now() + kHandleSettles) wake();
}

void FlockSampler::note_activity() {
  last_activity_ = rt::now();
  if (sleeps_until_ > rt::now() + kMinReadPause) wake();
}

void FlockSampler::sample_now() {
  const std::uint64_t read = reads_begun_ + 1;
  asked_ = true;
  wake();
  read_ended_.wait([&] { return reads_ended_ >= read || !running_; });
}

void FlockSampler::wake() {
  sleeps_until_ = {};
  wakeup_.notify_all();
  if (!lifecycle_.closed() && !std::exchange(running_, true)) lifecycle_.spawn([this] { run(); });
}

Time FlockSampler::next_read() const {
  Time event = last_activity_;
  Time settles = Time::max();  // a handle that no read has covered yet
  for (auto handle = opened_.rbegin(); handle != opened_.rend(); ++handle) {
    const Time opened = handle->second;
    if (opened + kHandleSettles <= last_read_) {
      event = std::max(event, opened);
      break;
    }
    settles = opened + kHandleSettles;
  }
  const Time routine = last_read_ + std::clamp(last_read_ - event, kMinReadPause, kMaxReadPause);
  const bool has_settled =
      !opened_.empty() && opened_.begin()->second + kHandleSettles <= last_read_;
  const Time due = has_settled ? std::min(routine, settles) : settles;
  return std::max(due, last_read_ + std::max(kMinReadPause, least_pause_));
}

void FlockSampler::run() {
  for (bool lingers = true; !lifecycle_.closed();) {
    if (opened_.empty() && !asked_ && !std::exchange(lingers, false)) break;
    if (!opened_.empty()) lingers = true;
    const Time due = opened_.empty() ? rt::now() + kHandleSettles : next_read();
    if (!asked_ && due > rt::now()) {
      sleeps_until_ = std::min(due, rt::now() + kMaxReadPause);
      wakeup_.wait_until(sleeps_until_);
      sleeps_until_ = {};
      continue;
    }
    last_read_ = rt::now();
    if (!std::exchange(asked_, false) && !matters_()) continue;
    const std::uint64_t read = ++reads_begun_;
    if (const std::optional<FlockTable> table = host_->read_flocks()) {
      least_pause_ = kPausePerHostLock * static_cast<std::int64_t>(table->host_locks);
      on_sample_(*table, last_read_);
    }
    reads_ended_ = read;
    read_ended_.notify_all();
  }
  running_ = false;
  read_ended_.notify_all();
}

}  // namespace etcfs::fs
