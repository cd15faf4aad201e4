#include "sim/fakes/sim_device.h"

#include <algorithm>
#include <cstring>

#include "base/assert.h"

namespace etcfs::sim {
namespace {

constexpr std::size_t kSectorBytes = 512;
constexpr unsigned kOdds = 10'000;

bool aligned(std::uint64_t n) { return n % kBlockBytes == 0; }

Nanos between(Nanos low, Nanos high) {
  if (high <= low) return low;
  return low + Nanos(static_cast<std::int64_t>(rt::Runtime::current().random_below(
                   static_cast<std::uint64_t>((high - low).count()) + 1)));
}

}  // namespace

// --- SimDisk

SimDisk::SimDisk(rt::Runtime& runtime, std::uint64_t size_bytes, SimDiskOptions options)
    : runtime_(runtime), size_bytes_(size_bytes), options_(options), group_(runtime, "disk") {
  ETCFS_ASSERT(aligned(size_bytes));
}

SimDisk::~SimDisk() { group_.kill(); }

void SimDisk::grow(std::uint64_t size_bytes) {
  ETCFS_ASSERT(size_bytes >= size_bytes_ && aligned(size_bytes));
  size_bytes_ = size_bytes;
}

SimDisk::Block SimDisk::peek_stable(std::uint64_t block) const {
  const auto it = stable_.find(block);
  return it == stable_.end() ? Block{} : it->second;
}

SimDisk::Block SimDisk::peek(std::uint64_t block) const {
  const auto it = cache_.find(block);
  return it == cache_.end() ? peek_stable(block) : it->second.back().bytes;
}

void SimDisk::flip_bit(std::uint64_t block, std::size_t bit) {
  stable_[block] = peek(block);
  stable_[block].at(bit / 8) ^= std::byte{1} << bit % 8;
  cache_.erase(block);
  damaged_.insert(block);
}

void SimDisk::write_block(std::uint64_t block, const std::byte* bytes, bool durable) {
  damaged_.erase(block);
  if (const std::uint64_t target = route_ ? route_(block) : block; target != block) {
    damaged_.insert({block, target});
    if (target == kLost) return;
    block = target;
  }
  Version v;
  v.seq = ++seq_;
  std::memcpy(v.bytes.data(), bytes, kBlockBytes);
  if (options_.volatile_cache && !durable) {
    cache_[block].push_back(v);
  } else {
    stable_[block] = v.bytes;
    cache_.erase(block);  // older versions
  }
}

void SimDisk::erase_blocks(std::uint64_t first, std::uint64_t end) {
  stable_.erase(stable_.lower_bound(first), stable_.lower_bound(end));
  cache_.erase(cache_.lower_bound(first), cache_.lower_bound(end));
}

void SimDisk::flush_up_to(std::uint64_t seq) {
  for (auto it = cache_.begin(); it != cache_.end();) {
    auto& versions = it->second;
    const auto newer = std::find_if(versions.begin(), versions.end(),
                                    [&](const Version& v) { return v.seq > seq; });
    if (newer != versions.begin()) stable_[it->first] = std::prev(newer)->bytes;
    versions.erase(versions.begin(), newer);
    it = versions.empty() ? cache_.erase(it) : std::next(it);
  }
}

void SimDisk::power_cut() {
  ++power_cycles_;
  for (const auto& [block, versions] : cache_) {
    Block result = peek_stable(block);
    // Mostly whole blocks; sometimes each sector for itself.
    const bool torn = runtime_.random_below(4) == 0;
    const std::size_t unit = torn ? kSectorBytes : kBlockBytes;
    for (std::size_t at = 0; at < kBlockBytes; at += unit) {
      const std::uint64_t pick = runtime_.random_below(versions.size() + 1);
      if (pick > 0) std::memcpy(&result[at], &versions[pick - 1].bytes[at], unit);
    }
    stable_[block] = result;
  }
  cache_.clear();
}

void SimDisk::observe(const std::string& node, std::uint64_t block, std::uint64_t blocks) {
  if (observer_) observer_(node, block, blocks);
}

// --- SimDevice

// What requests need of their device after it is gone.
struct SimDevice::Shared {
  bool cut_off = false;
  Path path = Path::kWorking;
  std::function<bool()> write_allowed = [] { return true; };
  std::size_t unfinished = 0;
  std::uint64_t failed_flushes = 0;
};

struct SimDevice::Request {
  enum class Kind { kRead, kWrite, kFlush } kind = Kind::kRead;
  std::uint64_t block = 0, blocks = 0;
  std::vector<std::byte> bytes;  // a write without them is a discard
  bool fails = false, durable = false;
  Reason error = Reason::kIo;
  std::uint64_t power_cycle = 0;
  SimDeviceOptions options;
  // set by the sender when it is unwound; by the disk's fiber when it has finished
  bool abandoned = false;
  bool finished = false;
  Result<void> result;
  rt::Fiber* waiter = nullptr;
};

SimDevice::SimDevice(SimDisk& disk, std::string node, SimDeviceOptions options)
    : disk_(disk),
      node_(std::move(node)),
      options_(options),
      size_bytes_(disk.size_bytes()),
      shared_(std::make_shared<Shared>()) {}

SimDevice::~SimDevice() { ETCFS_ASSERT(in_flight_ == 0); }

void SimDevice::set_write_filter(std::function<bool()> allowed) {
  shared_->write_allowed = std::move(allowed);
}
void SimDevice::set_path(Path path) { shared_->path = path; }
void SimDevice::cut_off() { shared_->cut_off = true; }
std::uint64_t SimDevice::failed_flushes() const { return shared_->failed_flushes; }
std::size_t SimDevice::unfinished() const { return shared_->unfinished; }

bool SimDevice::draw(unsigned odds, unsigned& planned) {
  if (planned > 0) {
    --planned;
    return true;
  }
  return odds > 0 && rt::Runtime::current().random_below(kOdds) < odds;
}

// Sends the request to the disk and waits for it. The disk's side refers to nothing of ours.
Result<void> SimDevice::run(std::shared_ptr<Request> request) {
  if (shared_->cut_off) return Reason::kIo;
  rt::Runtime& runtime = rt::Runtime::current();
  request->power_cycle = disk_.power_cycles_;
  request->options = options_;
  if (request->fails) request->error = error_;
  request->waiter = runtime.self();
  struct Sent {
    SimDevice& device;
    Request& request;
    Sent(SimDevice& d, Request& r) : device(d), request(r) {
      ++device.in_flight_;
      if (r.kind == Request::Kind::kWrite) device.last_write_ = {r.block, r.blocks};
    }
    ~Sent() {
      --device.in_flight_;
      if (device.last_write_ == std::pair{request.block, request.blocks}) device.last_write_ = {};
      request.abandoned = !request.finished;
    }
  } sent(*this, *request);

  ++shared_->unfinished;  // from here on, also while its fiber has not run yet
  disk_.group_.spawn([disk = &disk_, node = node_, r = request, shared = shared_] {
    struct Ended {
      Shared& s;
      ~Ended() { --s.unfinished; }
    } ended{*shared};
    const auto gone = [&] { return shared->cut_off || r->power_cycle != disk->power_cycles_; };
    const auto wait = [&] {
      rt::sleep_for(between(r->options.latency_min / 2, r->options.latency_max / 2));
    };
    const std::uint64_t flush_seq = disk->seq_;
    std::uint64_t part = r->blocks;  // of a write that is carried out in two goes, or in part
    if (r->blocks > 1) part = disk->runtime_.random_below(r->blocks + 1);
    wait();
    while (shared->path == Path::kQueueing && !gone()) rt::sleep_for(20ms);
    if (shared->path == Path::kFailing || r->blocks > r->options.most_blocks) {
      r->fails = true;
      part = 0;
    }
    if (r->abandoned && r->kind == Request::Kind::kWrite) {
      if (disk->runtime_.random_below(kOdds) >= r->options.late_writes) {
        r->fails = true;  // what was not yet under way is not done
        part = disk->runtime_.random_below(part + 1);
      } else {
        rt::sleep_for(between(Nanos::zero(), r->options.late_max));
      }
    }
    const auto refused = [&] {
      if (!shared->write_allowed()) r->result = Reason::kConflict;
      return !r->result;
    };
    const auto write = [&](std::uint64_t from, std::uint64_t to) {
      if (gone() || from == to || refused()) return;
      if (r->bytes.empty()) disk->erase_blocks(r->block + from, r->block + to);
      for (std::uint64_t i = from; i < to && !r->bytes.empty(); ++i)
        disk->write_block(r->block + i, r->bytes.data() + i * kBlockBytes, r->durable);
      disk->observe(node, r->block + from, to - from);
    };
    switch (r->kind) {
      case Request::Kind::kRead:
        for (std::uint64_t i = 0; i < r->blocks; ++i) {
          const SimDisk::Block block = disk->peek(r->block + i);
          std::memcpy(r->bytes.data() + i * kBlockBytes, block.data(), kBlockBytes);
        }
        wait();
        break;
      case Request::Kind::kWrite:
        write(0, part);
        wait();
        if (!r->fails) write(part, r->blocks);
        break;
      case Request::Kind::kFlush:
        wait();
        if (!r->fails && !gone() && !refused()) disk->flush_up_to(flush_seq);
        break;
    }
    if (r->fails || gone()) {
      r->result = r->error;
      if (r->durable || r->kind == Request::Kind::kFlush) {
        ++shared->failed_flushes;
        if (r->options.failed_flush_loses) disk->cache_.clear();
      }
    }
    r->finished = true;
    if (!r->abandoned) disk->runtime_.unpark(r->waiter);
  });
  while (!request->finished) runtime.park();
  return request->result;
}

Result<void> SimDevice::read(std::uint64_t offset, std::span<std::byte> into) {
  ETCFS_ASSERT(aligned(offset) && aligned(into.size()) &&
               aligned(reinterpret_cast<std::uintptr_t>(into.data())));
  if (into.size() > size_bytes_ || offset > size_bytes_ - into.size()) return Reason::kInvalid;
  if (into.empty()) return {};
  auto request = std::make_shared<Request>();
  request->kind = Request::Kind::kRead;
  request->block = offset >> kBlockShift;
  request->blocks = into.size() >> kBlockShift;
  request->bytes.resize(into.size());
  request->fails = draw(options_.read_errors, fail_reads_);
  const auto bad = unreadable_.lower_bound(request->block);
  ETCFS_CHECK(run(request));
  if (bad != unreadable_.end() && bad->first < request->block + request->blocks) return bad->second;
  std::memcpy(into.data(), request->bytes.data(), into.size());
  return {};
}

Result<void> SimDevice::write(std::uint64_t offset,
                              std::span<const std::span<const std::byte>> pieces,
                              const block::WriteOptions& options) {
  auto request = std::make_shared<Request>();
  for (const auto& p : pieces) {
    ETCFS_ASSERT(aligned(p.size()) && aligned(reinterpret_cast<std::uintptr_t>(p.data())));
    request->bytes.insert(request->bytes.end(), p.begin(), p.end());
  }
  const std::uint64_t total = request->bytes.size();
  ETCFS_ASSERT(aligned(offset));
  if (total > size_bytes_ || offset > size_bytes_ - total) return Reason::kInvalid;
  if (total == 0) return {};
  request->kind = Request::Kind::kWrite;
  request->durable = options.durable;
  request->block = offset >> kBlockShift;
  request->blocks = total >> kBlockShift;
  if (options_.turn > Nanos{0}) rt::sleep_for(options_.turn);
  if (rt::now() >= options.not_after) return Reason::kTooLate;
  request->fails = draw(options_.write_errors, fail_writes_);
  return run(std::move(request));
}

Result<void> SimDevice::flush() {
  if (!disk_.volatile_cache()) return {};
  auto request = std::make_shared<Request>();
  request->kind = Request::Kind::kFlush;
  request->fails = draw(options_.flush_errors, fail_flushes_);
  return run(std::move(request));
}

Result<void> SimDevice::discard(std::uint64_t offset, std::uint64_t length) {
  ETCFS_ASSERT(aligned(offset) && aligned(length));
  if (length > size_bytes_ || offset > size_bytes_ - length) return Reason::kInvalid;
  auto request = std::make_shared<Request>();
  request->kind = Request::Kind::kWrite;
  request->block = offset >> kBlockShift;
  request->blocks = length >> kBlockShift;
  return run(std::move(request));
}

Result<std::uint64_t> SimDevice::poll_size() {
  size_bytes_ = disk_.size_bytes();
  return size_bytes_;
}

}  // namespace etcfs::sim
