#include "cluster/health/retrying_device.h"

#include <algorithm>

#include "base/log.h"
#include "rt/rt.h"
#include "rt/wait_account.h"

namespace etcfs::cluster {
namespace {

constexpr Nanos kFirstRepeatPause = 2ms, kLongestRepeatPause = 500ms;
constexpr Nanos kShortestHang = 1s;
constexpr Nanos kProbeGap = 3s;  // between two failed probes of any kind, at most
constexpr std::size_t kMaxBadRanges = 64;

bool may_be_transient(const Result<void>& result) {
  return !result && result.error() == Reason::kIo;
}

}  // namespace

class RetryingDevice::InFlight {
 public:
  explicit InFlight(std::list<Time>& all) : all_(all), own_(all.insert(all.end(), rt::now())) {}
  ~InFlight() {
    const auto next = all_.erase(own_);
    if (next == all_.begin() && next != all_.end()) *next = rt::now();
  }
  InFlight(const InFlight&) = delete;
  InFlight& operator=(const InFlight&) = delete;
  Time since() const { return *own_; }

 private:
  std::list<Time>& all_;
  const std::list<Time>::iterator own_;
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
  } else if (result || result.error() == Reason::kMedia) {
    failures.last_success = std::max(failures.last_success, sent);
    if (sent >= failures.since) failures.since = Time::max();
  }
  return result;
}

template <class Attempt>
Result<void> RetryingDevice::repeat(Request request, const Attempt& attempt) {
  Result<void> result = observe(request.kind, [&] { return attempt(/*repeated=*/false); });
  if (result) return result;
  const rt::WaitScope wait_scope(rt::WaitCause::kDevice);
  const Time first_failure = rt::now();
  for (Nanos pause = kFirstRepeatPause;
       may_be_transient(result) && !gives_up(request, first_failure);) {
    do {
      rt::sleep_for(pause);
      if (hooks_.ended()) return Reason::kIo;
      result = observe(request.kind, [&] { return attempt(/*repeated=*/true); });
      pause = std::min(2 * pause, kLongestRepeatPause);
    } while (!result && result.error() == Reason::kTooLate);
  }
  if (!result && result.error() == Reason::kMedia) return Reason::kIo;
  return result;
}

bool RetryingDevice::gives_up(Request request, Time first_failure) {
  if (!hooks_.ended || hooks_.ended()) return true;
  const Time expired = rt::now() - limits_.longest_request;
  if (hooks_.gives_way()) return false;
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

Result<void> RetryingDevice::read(std::uint64_t offset, std::span<std::byte> into) {
  return repeat({kRead, offset, offset + into.size()},
                [&](bool /*repeated*/) { return device_.read(offset, into); });
}

Result<void> RetryingDevice::write(std::uint64_t offset,
                                   std::span<const std::span<const std::byte>> pieces,
                                   const block::WriteOptions& options) {
  Request request{kWrite, offset, offset};
  for (const auto& piece : pieces) request.end += piece.size();
  return repeat(request, [&](bool repeated) {
    const Time not_after = repeated ? hooks_.lease_deadline() : options.not_after;
    return device_.write(offset, pieces, {.not_after = not_after, .durable = options.durable});
  });
}

Result<void> RetryingDevice::flush() {
  return repeat({}, [&](bool /*repeated*/) { return device_.flush(); });
}

Result<void> RetryingDevice::discard(std::uint64_t offset, std::uint64_t length) {
  for (const std::uint64_t end = offset + length; offset < end; offset += block::kDiscardBytes) {
    for (; hooks_.ended && rt::now() >= hooks_.lease_deadline(); rt::sleep_for(kLongestRepeatPause))
      if (hooks_.ended()) return Reason::kFenced;
    const InFlight in_flight(in_flight_);
    ETCFS_CHECK(device_.discard(offset, std::min(block::kDiscardBytes, end - offset)));
  }
  return {};
}

// Without a lease, no write can show that the device works again. Failures therefore expire, but
// only after another node has had the time to fence this one.
Time RetryingDevice::failing_since(Kind kind) const {
  const Failures& failures = failures_[kind];
  const Time idle_until = in_flight_.empty() ? rt::now() : in_flight_.front();
  return failures.last < idle_until - limits_.ttl - kProbeGap ? Time::max() : failures.since;
}

Symptom RetryingDevice::symptom() const {
  Symptom oldest;
  if (!in_flight_.empty() && rt::now() - in_flight_.front() >= kShortestHang)
    oldest = {Trouble::kDeviceHanging, in_flight_.front()};
  for (const Kind kind : {kRead, kWrite, kFlush})
    if (failures_[kind].since < oldest.since && failing_since(kind) < oldest.since)
      oldest = {Trouble::kDeviceFailing, failures_[kind].since};
  return oldest;
}

void RetryingDevice::probe() {
  if (!hooks_.ended || hooks_.ended()) return;
  block::Buffer first = block::Buffer::scratch(kBlockBytes);
  if (!observe(kRead, [&] { return device_.read(0, first.span()); })) return;
  if (hooks_.write_soon()) (void)observe(kFlush, [&] { return device_.flush(); });
}

}  // namespace etcfs::cluster
