// RetryingDevice turns an outage of the device into a pause, and tells NodeHealth about it.
//
// A request that fails with kIo is repeated for up to `longest_request`. A write needs a valid
// lease. A media error is returned at once, as kIo, and so is kDeviceFull, unchanged. A repeated
// flush does not restore what the failed one has lost: failed_flushes() tells the caller to write
// that again.
//
// Many devices report a bad block as plain EIO. The device therefore counts as failing only while
// no read, no write or no flush succeeds, and probe() tries each on another block.
#pragma once

#include <array>
#include <deque>
#include <functional>
#include <list>

#include "block/device.h"
#include "cluster/health/sensor.h"

namespace etcfs::cluster {

class RetryingDevice final : public block::Device, public HealthSensor {
 public:
  struct Hooks {                  // only the last may block
    std::function<bool()> ended;  // the epoch
    std::function<Time()> lease_deadline;
    std::function<Nanos()> longest_ttl;  // of any node
    // The node is about to be fenced. Its requests wait for that, because the next epoch can store
    // data that an error would discard.
    std::function<bool()> gives_way;
    std::function<bool()> read_only;
    std::function<bool()> write_soon;    // causes a harmless write; false if the node is stopping
    std::function<bool()> is_same_disk;  // another one may have taken its place during the outage
  };
  RetryingDevice(block::Device& device, Nanos longest_request)
      : device_(device), longest_request_(longest_request) {}

  // Until this call, each request has one attempt.
  void start(Hooks hooks) { hooks_ = std::move(hooks); }

  Result<void> read(std::uint64_t offset, std::span<std::byte> into) override;
  // `options.not_after`, if set, limits the first attempt. Any other waits for a lease.
  Result<void> write(std::uint64_t offset, std::span<const std::span<const std::byte>> pieces,
                     const block::WriteOptions& options = {}) override;
  Result<void> flush() override;
  Result<void> discard(std::uint64_t offset, std::uint64_t length) override;  // one attempt
  std::uint64_t failed_flushes() const override { return device_.failed_flushes(); }
  std::uint64_t size_bytes() const override { return device_.size_bytes(); }
  Result<std::uint64_t> poll_size() override { return device_.poll_size(); }
  std::size_t requests_in_flight() const override { return device_.requests_in_flight(); }

  Symptom symptom() const override;
  bool needs_probe() const override { return static_cast<bool>(symptom()); }
  bool probes_writes() const override { return hooks_.read_only && !hooks_.read_only(); }
  void probe() override;

 private:
  enum Kind { kRead, kWrite, kFlush, kKinds };
  struct Request {
    Kind kind = kFlush;
    std::uint64_t begin = 0, end = 0;
    bool durable = false;
  };
  using Send = std::function<Result<void>(std::uint64_t skip, std::uint64_t bytes)>;
  struct Failures {  // of one kind
    Time since = Time::max(), last = Time::min();
    Time last_success = Time::min();
  };
  struct Sent {
    Time at;
    Time oldest_since;  // a long queue that advances is no hang
  };
  class InFlight;

  Result<void> await_lease() const;
  Result<void> repeat(Request request, Result<void> result, const Send& send);
  Result<void> send_again(Request request, bool in_blocks, const Send& send);
  template <class Attempt>
  Result<void> observe(Kind kind, const Attempt& attempt);
  bool gives_up(Request request, Time first_failure);
  Time failing_since(Kind kind) const;

  block::Device& device_;
  const Nanos longest_request_;
  Hooks hooks_;
  std::array<Failures, kKinds> failures_;
  std::list<Sent> in_flight_;       // the oldest attempt comes first
  std::deque<Request> bad_ranges_;  // have failed for `longest_request` on a working device
};

}  // namespace etcfs::cluster
