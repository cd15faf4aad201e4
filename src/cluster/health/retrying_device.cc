#include "cluster/health/retrying_device.h"

#include <algorithm>
#include <vector>

#include "base/log.h"
#include "rt/rt.h"
#include "rt/wait_account.h"

namespace etcfs::cluster {
namespace {

constexpr Nanos kFirstRepeatPause = 2ms, kLongestRepeatPause = 500ms;
constexpr Nanos kLeasePollPause = 50ms;
constexpr Nanos kShortestHang = 1s;
constexpr Nanos kProbeGap = 3s;  // between two failed probes of any kind, at most
constexpr std::size_t kMaxBadRanges = 64;

bool may_be_transient(const Result<void>& result) {
  return !result && result.error() == Reason::kIo;
}

std::vector<std::span<const std::byte>> slice_pieces(
    std::span<const std::span<const std::byte>> pieces, std::uint64_t skip, std::uint64_t bytes) {
  std::vector<std::span<const std::byte>> slice;
  for (const auto& piece : pieces) {
    const std::uint64_t from = std::min<std::uint64_t>(skip, piece.size());
    const std::uint64_t taken = std::min(bytes, piece.size() - from);
    if (taken > 0) slice.push_back(piece.subspan(from, taken));
    skip -= from;
    bytes -= taken;
  }
  return slice;
}

}  // namespace

class RetryingDevice::InFlight {
 public:
  explicit InFlight(std::list<Sent>& all) : all_(all), own_(all.emplace(all.end())) {
    own_->at = own_->oldest_since = rt::now();
  }
  ~InFlight() {
    const auto next = all_.erase(own_);
    if (next == all_.begin() && next != all_.end()) next->oldest_since = rt::now();
  }
  InFlight(const InFlight&) = delete;
  InFlight& operator=(const InFlight&) = delete;
  Time since() const { return own_->at; }

 private:
  std::list<Sent>& all_;
  const std::list<Sent>::iterator own_;
};

template <class Attempt>
Result<void> RetryingDevice::observe(Kind kind, const Attempt& attempt) {
  const InFlight in_flight(in_flight_);
  const Time sent = in_flight.since();
  Result<void> result = attempt();
  Failures& failures = failures_[kind];
  if (may_be_transient(result)) {
    failures.since = std::min(failing_since(kind), std::max(sent, failures.last_success));
    failures.last = rt::now();
  } else if (result || result.error() == Reason::kMedia || result.error() == Reason::kDeviceFull) {
    failures.last_success = std::max(failures.last_success, sent);
    if (sent >= failures.since) failures.since = Time::max();
  }
  return result;
}

// `result` is that of the first attempt.
Result<void> RetryingDevice::repeat(Request request, Result<void> result, const Send& send) {
  const rt::WaitScope wait_scope(rt::WaitCause::kDevice);
  const Time first_failure = rt::now();
  bool in_blocks = false;
  for (Nanos pause = kFirstRepeatPause;
       may_be_transient(result) && !gives_up(request, first_failure);) {
    do {
      rt::sleep_for(pause);
      if (hooks_.ended()) return Reason::kIo;
      const bool others_succeed = failures_[request.kind].last_success > first_failure;
      result = send_again(request, in_blocks, send);
      // A path may refuse only large requests.
      in_blocks = !in_blocks && others_succeed;
      pause = std::min(2 * pause, kLongestRepeatPause);
    } while (!result && result.error() == Reason::kTooLate);
  }
  if (!result && result.error() == Reason::kMedia) return Reason::kIo;
  return result;
}

// A durable write becomes a write and a flush. Otherwise each attempt on a bad block would count as
// a failed flush, for which all other files are written again.
Result<void> RetryingDevice::send_again(Request request, bool in_blocks, const Send& send) {
  const std::uint64_t flushes = failed_flushes();
  const std::uint64_t step = in_blocks ? kBlockBytes : request.end - request.begin;
  for (std::uint64_t at = request.begin; at < request.end; at += step)
    ETCFS_CHECK(observe(request.kind, [&]() -> Result<void> {
      if (at == request.begin && !hooks_.is_same_disk()) return Reason::kIo;
      return send(at - request.begin, step);
    }));
  if (request.durable)
    ETCFS_CHECK(observe(kFlush, [&]() -> Result<void> {
      if (request.kind == kFlush && !hooks_.is_same_disk()) return Reason::kIo;
      return device_.flush();
    }));
  const bool lost = request.kind == kWrite && request.durable && failed_flushes() != flushes;
  return lost ? Reason::kIo : Result<void>();
}

bool RetryingDevice::gives_up(Request request, Time first_failure) {
  if (!hooks_.ended || hooks_.ended()) return true;
  const Time expired = rt::now() - longest_request_;
  // A node without a lease may be fenced already, and cannot know it.
  if (hooks_.gives_way() || rt::now() >= hooks_.lease_deadline()) return false;
  const auto overlaps = [&](const Request& bad) {
    return bad.kind == request.kind && bad.begin < request.end && request.begin < bad.end;
  };
  // The kernel and programs try a bad block several times, and only the first try should wait.
  const bool others_succeed = failures_[request.kind].last_success > first_failure;
  if (others_succeed && std::ranges::any_of(bad_ranges_, overlaps)) return true;
  if (failing_since(request.kind) <= expired) return true;
  if (first_failure > expired) return false;
  ETCFS_LOG_WARN("a device request keeps failing while others succeed; a block may be bad",
                 log::field("offset", request.begin),
                 log::field("bytes", request.end - request.begin));
  if (bad_ranges_.size() == kMaxBadRanges) bad_ranges_.pop_front();
  bad_ranges_.push_back(request);
  return true;
}

Result<void> RetryingDevice::await_lease() const {
  for (; rt::now() >= hooks_.lease_deadline(); rt::sleep_for(kLeasePollPause))
    if (hooks_.ended()) return Reason::kFenced;
  return {};
}

Result<void> RetryingDevice::read(std::uint64_t offset, std::span<std::byte> into) {
  Result<void> first = observe(kRead, [&] { return device_.read(offset, into); });
  if (first) return first;
  return repeat({kRead, offset, offset + into.size()}, first,
                [&](std::uint64_t skip, std::uint64_t bytes) {
                  return device_.read(offset + skip, into.subspan(skip, bytes));
                });
}

Result<void> RetryingDevice::write(std::uint64_t offset,
                                   std::span<const std::span<const std::byte>> pieces,
                                   const block::WriteOptions& options) {
  const bool needs_lease = hooks_.ended && options.not_after == Time::max();
  Result<void> first;
  do {
    block::WriteOptions limited = options;
    if (needs_lease) ETCFS_CHECK(await_lease());
    if (needs_lease) limited.not_after = hooks_.lease_deadline();
    first = observe(kWrite, [&] { return device_.write(offset, pieces, limited); });
    if (first) return first;
  } while (needs_lease && first.error() == Reason::kTooLate);
  Request request{kWrite, offset, offset, options.durable};
  for (const auto& piece : pieces) request.end += piece.size();
  return repeat(request, first, [&](std::uint64_t skip, std::uint64_t bytes) {
    const block::WriteOptions leased{.not_after = hooks_.lease_deadline()};
    return device_.write(offset + skip, slice_pieces(pieces, skip, bytes), leased);
  });
}

Result<void> RetryingDevice::flush() {
  Result<void> first = observe(kFlush, [&] { return device_.flush(); });
  return first ? first : repeat({.kind = kFlush, .durable = true}, first, {});
}

Result<void> RetryingDevice::discard(std::uint64_t offset, std::uint64_t length) {
  for (const std::uint64_t end = offset + length; offset < end; offset += block::kDiscardBytes) {
    if (hooks_.ended) ETCFS_CHECK(await_lease());
    const InFlight in_flight(in_flight_);
    ETCFS_CHECK(device_.discard(offset, std::min(block::kDiscardBytes, end - offset)));
  }
  return {};
}

// Without a lease, no write can show that the device works again. Failures therefore expire, but
// only after another node has had the time to fence this one.
Time RetryingDevice::failing_since(Kind kind) const {
  const Failures& failures = failures_[kind];
  const Time idle_until = in_flight_.empty() ? rt::now() : in_flight_.front().at;
  const Nanos ttl = hooks_.longest_ttl ? hooks_.longest_ttl() : Nanos{};
  return failures.last < idle_until - ttl - kProbeGap ? Time::max() : failures.since;
}

Symptom RetryingDevice::symptom() const {
  Symptom oldest;
  if (!in_flight_.empty() && rt::now() - in_flight_.front().oldest_since >= kShortestHang)
    oldest = {Trouble::kDeviceHanging, in_flight_.front().oldest_since};
  for (const Kind kind : {kRead, kWrite, kFlush})
    if (failures_[kind].since < oldest.since && failing_since(kind) < oldest.since)
      oldest = {Trouble::kDeviceFailing, failures_[kind].since};
  oldest.spares_reads =
      failures_[kRead].last_success >= oldest.since && failures_[kRead].since == Time::max();
  return oldest;
}

void RetryingDevice::probe() {
  if (!hooks_.ended || hooks_.ended()) return;
  block::Buffer first = block::Buffer::scratch(kBlockBytes);
  if (!observe(kRead, [&] { return device_.read(0, first.span()); })) return;
  if (probes_writes() && hooks_.write_soon())
    (void)observe(kFlush, [&] { return device_.flush(); });
}

}  // namespace etcfs::cluster
