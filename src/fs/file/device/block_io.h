// BlockIo issues the device requests for live files: it merges adjacent writes, runs requests in
// parallel and makes writes durable.
#pragma once

#include <boost/container/small_vector.hpp>
#include <cstdint>
#include <functional>
#include <map>
#include <span>
#include <vector>

#include "block/space.h"
#include "fs/file/file_host.h"
#include "fs/lifecycle/fanout.h"

namespace etcfs::fs {

class BlockIo {
 public:
  struct Read {
    boost::container::small_vector<meta::Extent, 1> extents;  // adjacent on the device
    std::span<std::byte> into;
  };
  struct Write {
    std::uint64_t block = 0;
    std::span<const std::byte> bytes;
    bool in_place = false;   // overwrites committed data
    bool* failed = nullptr;  // set if the write fails
  };
  enum class Durability { kDurable, kNeedsFlush };
  enum class Flush { kDurable, kWriteAgain, kFailed };

  BlockIo(block::Space& space, block::GuardedDevice& device, const meta::CommitStream& stream,
          FileHost& host, LazyGroup& fibers)
      : space_(space), device_(device), stream_(stream), host_(host), fibers_(fibers) {}

  // Keeps freed blocks from being reused. Hold it from the extent lookup to the end of the request.
  [[nodiscard]] block::Space::ReadGuard prevent_reuse() const {
    return block::Space::ReadGuard(space_);
  }
  unsigned consecutive_failures() const { return consecutive_failures_; }  // of write()
  // Why the last write or flush has failed: kDeviceFull or kIo.
  Reason last_failure() const { return found_full_ ? Reason::kDeviceFull : Reason::kIo; }
  std::uint64_t failed_flushes() const { return device_.failed_flushes(); }
  const block::ExtentReader& reader() const { return device_.reader(); }

  // These functions block.
  // Runs `body`, whose calls of read() fail with kTimeout after that time and report no damage.
  void limit_reads(Nanos patience, const std::function<void()>& body);
  Result<void> read(Ino file, std::vector<Read> reads);  // reports damaged data to the host
  void load_sums(std::vector<meta::SumBlock> blocks);    // as many of them as possible
  // Calls on_data(index, group) for each request as soon as it is read. Skips those that fail.
  void read_groups(std::vector<block::DeviceRange> requests,
                   std::function<void(std::size_t, block::ExtentGroup&)> on_data);
  Durability write(std::vector<Write> writes);  // they must not overlap
  // Returns whether the writes are durable that began when failed_flushes() had this value. Any
  // failed flush since then may have lost them, even if this one succeeds: kWriteAgain.
  Flush flush(std::uint64_t failed_flushes_before);

 private:
  Result<void> read_request(Ino file, const Read& read);
  Result<void> read_until(Time deadline, const std::vector<Read>& reads);
  bool write_request(std::span<const Write> adjacent, bool durable);

  block::Space& space_;
  block::GuardedDevice& device_;
  const meta::CommitStream& stream_;
  FileHost& host_;
  LazyGroup& fibers_;
  unsigned consecutive_failures_ = 0, lost_flushes_ = 0;
  std::uint64_t counted_failures_ = 0;
  bool found_full_ = false;
  std::map<const rt::Fiber*, Nanos> read_limits_;
};

}  // namespace etcfs::fs
