// MonitoredDevice: a node's device for one epoch. It monitors the host's registration, holds writes
// back while a path is being registered, retries those that met an unregistered path, and refuses
// all of them once the reservation has shut the host out.
#pragma once

#include <functional>
#include <optional>

#include "block/device.h"
#include "cluster/fence_agent.h"
#include "rt/rt.h"

namespace etcfs::cluster {

class MonitoredDevice final : public block::Device {
 public:
  // `on_shut_out` runs at most once and must not block.
  MonitoredDevice(block::Device& device, std::function<void()> on_shut_out)
      : device_(device), on_shut_out_(std::move(on_shut_out)) {}
  ~MonitoredDevice() override;

  void monitor(Registration& registration);
  void stop();  // blocks until a check in progress has ended

  Result<void> read(std::uint64_t offset, std::span<std::byte> into) override {
    return device_.read(offset, into);
  }
  Result<void> write(std::uint64_t offset, std::span<const std::span<const std::byte>> pieces,
                     const block::WriteOptions& options = {}) override;
  Result<void> flush() override;
  Result<void> discard(std::uint64_t offset, std::uint64_t length) override;
  std::uint64_t failed_flushes() const override { return device_.failed_flushes(); }
  std::uint64_t size_bytes() const override { return device_.size_bytes(); }
  Result<std::uint64_t> poll_size() override { return device_.poll_size(); }
  std::size_t requests_in_flight() const override { return device_.requests_in_flight(); }

 private:
  template <class Request>
  Result<void> guarded(const Request& request);
  void wait_for_check();
  void check(Registration& registration);
  void lose_access();

  block::Device& device_;
  const std::function<void()> on_shut_out_;
  std::size_t writes_ = 0;  // in flight
  std::uint64_t checks_started_ = 0, checks_ended_ = 0;
  bool conflict_ = false;  // since the last check started
  bool held_ = false, shut_out_ = false, stopped_ = false;
  rt::Condition changed_;
  std::optional<rt::Group> monitor_;
};

}  // namespace etcfs::cluster
