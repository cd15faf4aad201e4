#include "cluster/fencing/monitored_device.h"

#include <utility>

#include "base/counted_scope.h"
#include "base/log.h"

namespace etcfs::cluster {
namespace {
constexpr Nanos kCheckInterval = 2s;
constexpr Nanos kRetryPause = 100ms;
constexpr int kAttempts = 6;
}  // namespace

MonitoredDevice::~MonitoredDevice() {
  if (monitor_) monitor_->kill();
}

void MonitoredDevice::monitor(Registration& registration) {
  monitor_.emplace(rt::Runtime::current(), "registration");
  monitor_->spawn([this, &registration] {
    for (;;) {
      changed_.wait_until(rt::now() + kCheckInterval, [this] { return conflict_ || stopped_; });
      if (stopped_ || shut_out_) return;
      check(registration);
    }
  });
}

void MonitoredDevice::stop() {
  stopped_ = true;
  changed_.notify_all();
  if (monitor_) monitor_->wait();
}

void MonitoredDevice::check(Registration& registration) {
  using enum Registration::Status;
  checks_started_++;
  const bool conflict = std::exchange(conflict_, false);
  Registration::Status status = held_ ? kNeedsRepair : registration.check(conflict);
  if (status == kNeedsRepair) {
    held_ = true;
    changed_.wait([this] { return writes_ == 0; });
    status = registration.repair();
    held_ = status != kIntact;
  }
  if (status == kLost) lose_access();
  checks_ended_++;
  changed_.notify_all();
}

void MonitoredDevice::lose_access() {
  if (std::exchange(shut_out_, true)) return;
  ETCFS_LOG_WARN(
      "reservation conflict: the device refuses this host's writes, so the node ends its epoch");
  changed_.notify_all();
  on_shut_out_();
}

void MonitoredDevice::wait_for_check() {
  const std::uint64_t next = checks_started_ + 1;
  conflict_ = true;
  changed_.notify_all();
  changed_.wait([&] { return checks_ended_ >= next || shut_out_ || stopped_; });
}

template <class Request>
Result<void> MonitoredDevice::guarded(const Request& request) {
  for (int attempt = 0; attempt < kAttempts; attempt++) {
    changed_.wait([this] { return !held_ || shut_out_ || stopped_; });
    if (held_ || shut_out_) return Reason::kIo;
    {
      const CountedScope in_flight(writes_, [this] {
        if (held_) changed_.notify_all();
      });
      const Result<void> done = request();
      if (done || done.error() != Reason::kConflict) return done;
    }
    rt::sleep_for(attempt * kRetryPause);
    if (monitor_) wait_for_check();
  }
  lose_access();
  return Reason::kIo;
}

Result<void> MonitoredDevice::write(std::uint64_t offset,
                                    std::span<const std::span<const std::byte>> pieces,
                                    const block::WriteOptions& options) {
  return guarded([&] { return device_.write(offset, pieces, options); });
}

Result<void> MonitoredDevice::flush() {
  return guarded([&] { return device_.flush(); });
}

Result<void> MonitoredDevice::discard(std::uint64_t offset, std::uint64_t length) {
  return guarded([&] { return device_.discard(offset, length); });
}

}  // namespace etcfs::cluster
