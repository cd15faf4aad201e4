// Device: the seam to the shared block device. Real: block/uring_device (the only user of
// liburing); simulated: sim/fakes/sim_device. Both pass tests/contract/device_contract.
//
// All offsets, lengths and buffer addresses are multiples of kBlockBytes. Methods block the calling
// fiber; many may be under way at once, and they complete in any order. An error that neither
// another path nor another attempt would avoid is kMedia. A full thin pool is kDeviceFull.
#pragma once

#include <cstddef>
#include <memory>
#include <span>
#include <string>
#include <utility>

#include "base/result.h"
#include "base/units.h"

namespace etcfs::block {

// Memory aligned to kBlockBytes, its size a multiple of it. Contents are undefined after
// allocate().
class Buffer {
 public:
  Buffer() = default;
  static Buffer allocate(std::size_t bytes);  // from size-class free lists; never fails
  static Buffer scratch(
      std::size_t bytes);  // the same for what need not outlive the process; faster
  // From now on buffers of up to 1 MiB come from there as long as it lasts. Once, before the first
  // one is allocated; 2 MiB aligned, and never unmapped.
  static void use_region(std::span<std::byte> region);
  // Gives up to `most` bytes back to the kernel that nobody has needed since the last call, and
  // returns how many. Blocks in a fiber: others run after each 2 MiB, which take 20 µs as one huge
  // page and 600 otherwise. Only on the thread that allocates from the region.
  static std::size_t trim(std::size_t most);
  // So much memory for scratch() has been touched on return, and trim() leaves it: the kernel takes
  // up to 3 ms for 2 MiB where a host must find them first. On any thread.
  static void prepare(std::size_t bytes);
  Buffer(Buffer&& other) noexcept;
  Buffer& operator=(Buffer&& other) noexcept;
  ~Buffer();
  std::byte* data() { return data_; }
  const std::byte* data() const { return data_; }
  std::size_t size() const { return size_; }
  std::span<std::byte> span() { return {data_, size_}; }
  explicit operator bool() const { return data_ != nullptr; }
  std::byte* give_away() { return std::exchange(data_, nullptr); }  // for release()
  static void release(std::byte* data, std::size_t size);

 private:
  static Buffer make(std::size_t bytes, bool outlives);
  std::byte* data_ = nullptr;
  std::size_t size_ = 0;
};

// The longest discard in one request. Some devices write zeros for it, and a request that takes too
// long counts as a hang.
inline constexpr std::uint64_t kDiscardBytes = 64 * kMiB;

struct WriteOptions {
  // Nothing is handed to the kernel from here on, however long it has waited for its turn:
  // kTooLate. What was handed over before goes on, and is waited for.
  Time not_after = Time::max();
  // These bytes are on stable storage on return, whatever else is in the device's cache (FUA).
  bool durable = false;
};

class Device {
 public:
  virtual ~Device() = default;
  // One request of any length (split inside as the device needs). Short transfers are errors: kIo.
  virtual Result<void> read(std::uint64_t offset, std::span<std::byte> into) = 0;
  // Gather write of adjacent pieces to [offset, offset + total).
  virtual Result<void> write(std::uint64_t offset,
                             std::span<const std::span<const std::byte>> pieces,
                             const WriteOptions& options = {}) = 0;
  // Everything written before the call started is on stable storage when it returns.
  // Returns at once where the device has no volatile cache.
  virtual Result<void> flush() = 0;
  // How many flushes have failed, also those that the kernel makes for a durable write: what was
  // written before and not flushed may be lost since, whatever a later flush says.
  virtual std::uint64_t failed_flushes() const = 0;
  virtual Result<void> discard(std::uint64_t offset, std::uint64_t length) = 0;  // kNotSupported
  virtual std::uint64_t size_bytes() const = 0;  // as of the last poll_size()
  virtual Result<std::uint64_t> poll_size() = 0;
  virtual std::size_t requests_in_flight() const = 0;
};

}  // namespace etcfs::block
