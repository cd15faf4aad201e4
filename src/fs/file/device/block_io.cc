#include "fs/file/device/block_io.h"

#include <algorithm>
#include <cstring>
#include <memory>

#include "base/assert.h"
#include "base/log.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

constexpr std::uint64_t kMaxRequestBlocks = 256;
constexpr std::size_t kMaxRequestsInFlight = 32;
constexpr unsigned kMaxLostFlushes = 16;  // in a row; then the loss is reported
constexpr Nanos kLeasePollInterval = 10ms;

std::uint64_t end_block(const BlockIo::Write& write) {
  return write.block + (write.bytes.size() >> kBlockShift);
}

// Groups sorted writes into device requests.
std::vector<std::span<const BlockIo::Write>> merge_adjacent(
    std::span<const BlockIo::Write> writes) {
  std::vector<std::span<const BlockIo::Write>> requests;
  while (!writes.empty()) {
    std::size_t n = 1;
    while (n < writes.size() && writes[n].block == end_block(writes[n - 1]) &&
           end_block(writes[n]) - writes[0].block <= kMaxRequestBlocks)
      ++n;
    ETCFS_ASSERT(n == writes.size() || end_block(writes[n - 1]) <= writes[n].block);
    requests.push_back(writes.first(n));
    writes = writes.subspan(n);
  }
  return requests;
}

}  // namespace

Result<void> BlockIo::read_request(Ino file, const Read& read) {
  Result<void> result =
      reader().read_adjacent({read.extents.data(), read.extents.size()}, read.into);
  // Without a lease, another node may have changed the file and reused the blocks.
  if (!result && result.error() == Reason::kChecksum && !host_.lease_expired() && !stream_.fenced())
    host_.report_damaged_data(file, result.message());
  return result;
}

void BlockIo::load_sums(std::vector<meta::SumBlock> blocks) {
  const std::size_t count = blocks.size();
  fan_out(
      fibers_.get(), count, kMaxRequestsInFlight,
      [this, blocks = std::move(blocks)](std::size_t i) { (void)reader().load_sums(blocks[i]); });
}

void BlockIo::limit_reads(Nanos patience, const std::function<void()>& body) {
  const struct Limit {  // also ends when this fiber is unwound
    BlockIo& io;
    const rt::Fiber* fiber;
    ~Limit() { io.read_limits_.erase(fiber); }
  } limit{*this, rt::Runtime::current().self()};
  read_limits_[limit.fiber] = patience;
  body();
}

// A request cannot be cancelled, so it gets a fiber and a buffer that can outlive the caller.
Result<void> BlockIo::read_until(Time deadline, const std::vector<Read>& reads) {
  struct Requests {
    std::vector<block::Buffer> buffers;
    std::size_t running = 0;
    Result<void> result;
    rt::Condition ended;
  };
  const auto requests = std::make_shared<Requests>();
  for (Read read : reads) {
    const std::size_t bytes = read.into.size();
    read.into = {requests->buffers.emplace_back(block::Buffer::scratch(bytes)).data(), bytes};
    requests->running++;
    fibers_.get().spawn([this, requests, read] {
      const Result<void> done =
          reader().read_adjacent({read.extents.data(), read.extents.size()}, read.into);
      if (!done) requests->result = done;
      if (--requests->running == 0) requests->ended.notify_all();
    });
  }
  const rt::WaitScope wait_scope(rt::WaitCause::kDevice);
  if (!requests->ended.wait_until(deadline, [&] { return requests->running == 0; }))
    return Reason::kTimeout;
  ETCFS_CHECK(requests->result);
  for (std::size_t i = 0; i < reads.size(); ++i)
    std::memcpy(reads[i].into.data(), requests->buffers[i].data(), reads[i].into.size());
  return {};
}

Result<void> BlockIo::read(Ino file, std::vector<Read> reads) {
  if (const auto limit = read_limits_.find(rt::Runtime::current().self());
      limit != read_limits_.end())
    return read_until(rt::now() + limit->second, reads);
  if (reads.size() == 1) return read_request(file, reads[0]);
  const auto result = std::make_shared<Result<void>>();
  const std::size_t count = reads.size();
  const rt::WaitScope wait_scope(rt::WaitCause::kDevice);
  fan_out(fibers_.get(), count, kMaxRequestsInFlight,
          [this, file, result, reads = std::move(reads)](std::size_t i) {
            if (const auto read = read_request(file, reads[i]); !read) *result = read;
          });
  return *result;
}

void BlockIo::read_groups(std::vector<block::DeviceRange> requests,
                          std::function<void(std::size_t, block::ExtentGroup&)> on_data) {
  const std::size_t count = requests.size();
  fan_out(fibers_.get(), count, kMaxRequestsInFlight,
          [this, requests = std::move(requests), on_data = std::move(on_data)](std::size_t i) {
            if (auto group = reader().read_group(requests[i])) on_data(i, *group);
          });
}

BlockIo::Durability BlockIo::write(std::vector<Write> writes) {
  if (writes.empty()) return Durability::kDurable;
  struct Batch {
    std::vector<Write> writes;
    std::vector<std::span<const Write>> requests;
    bool failed = false;
  };
  std::sort(writes.begin(), writes.end(),
            [](const Write& a, const Write& b) { return a.block < b.block; });
  const auto batch = std::make_shared<Batch>();
  batch->writes = std::move(writes);
  batch->requests = merge_adjacent(batch->writes);
  const bool durable = batch->requests.size() == 1;  // one FUA write is cheaper than a flush
  fan_out(fibers_.get(), batch->requests.size(), kMaxRequestsInFlight,
          [this, batch, durable](std::size_t i) {
            if (write_request(batch->requests[i], durable)) return;
            batch->failed = true;
            for (const Write& write : batch->requests[i]) *write.failed = true;
          });
  consecutive_failures_ = batch->failed ? consecutive_failures_ + 1 : 0;
  return durable ? Durability::kDurable : Durability::kNeedsFlush;
}

bool BlockIo::write_request(std::span<const Write> adjacent, bool durable) {
  std::vector<std::span<const std::byte>> buffers;
  buffers.reserve(adjacent.size());
  for (const Write& write : adjacent) buffers.push_back(write.bytes);
  const std::uint64_t first = adjacent.front().block;
  // After the lease, another node may take over the file, and a clone of this host its arenas.
  for (;;) {
    for (; host_.lease_expired(); rt::sleep_for(kLeasePollInterval))
      if (stream_.fenced()) return false;
    const auto written =
        device_.write(first, buffers, {.not_after = host_.lease_end(), .durable = durable});
    if (written) return true;
    if (written.error() == Reason::kTooLate) continue;  // the request was not submitted
    found_full_ = written.error() == Reason::kDeviceFull;
    ETCFS_LOG_WARN("device write failed", log::field("block", first),
                   log::field("blocks", end_block(adjacent.back()) - first),
                   log::field("reason", reason_name(written.error())));
    return false;
  }
}

BlockIo::Flush BlockIo::flush(std::uint64_t failed_flushes_before) {
  if (const Result<void> flushed = device_.flush(); !flushed) {
    found_full_ = flushed.error() == Reason::kDeviceFull;
    ETCFS_LOG_WARN("device flush failed; the affected writes will be repeated",
                   log::field("reason", reason_name(flushed.error())));
    return Flush::kFailed;
  }
  if (failed_flushes() == failed_flushes_before) {
    lost_flushes_ = 0;
    return Flush::kDurable;
  }
  // One outage counts once, however many rounds it has hit.
  if (std::exchange(counted_failures_, failed_flushes()) != failed_flushes()) ++lost_flushes_;
  return lost_flushes_ > kMaxLostFlushes ? Flush::kFailed : Flush::kWriteAgain;
}

}  // namespace etcfs::fs
