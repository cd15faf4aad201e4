#include "cluster/scrub/scrubber.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "cluster/scrub/pass.h"
#include "meta/schema/features.h"

namespace etcfs::cluster::scrub {
namespace {

using log::field;
using std::chrono::milliseconds;
using std::chrono::minutes;
constexpr Nanos kScheduleTimeout = 10s, kTick = 1s;
constexpr Nanos kWarmUp = minutes(10);    // a new mount starts no scheduled pass before that
constexpr Nanos kAbandoned = minutes(2);  // without progress, a live node loses its claim
constexpr Nanos kFailurePause = minutes(1);
constexpr Nanos kRefresh = minutes(5);  // in case the watch loses an event

}  // namespace

Scrubber::Scrubber(Deps deps, Options options)
    : deps_(std::move(deps)),
      options_(options),
      watch_(
          deps_.kv, meta::scrub_key(deps_.keys), {},
          [this](const meta::WatchBatch& batch) { record_changed(!batch.events.empty()); },
          [this] { record_changed(true); }) {
  group_.spawn([this] { run(); });
  group_.spawn([this] { quarantine_loop(); });
}

Scrubber::~Scrubber() {
  if (!group_.killed()) group_.kill();
}

void Scrubber::stop() {
  if (group_.killed()) return;
  busy_.close();
  group_.kill();
  watch_.stop();
  metrics::set(metrics::Gauge::kScrubRunning, 0);
}

void Scrubber::run() {
  while (!deps_.stream.fenced() && !busy_.closed()) {
    if (!refresh()) {
      rt::sleep_for(kTick);
      continue;
    }
    const Time refresh_at = rt::now() + kRefresh;
    while (!stale_ && rt::now() < refresh_at) {
      const Time turn = std::max(next_turn(), retry_at_);
      if (turn <= rt::now()) {
        take_turn();
        break;
      }
      wake_.wait_until(std::min(turn, state_.current ? rt::now() + kTick : refresh_at));
    }
  }
}

// Outlives the pass: until an owner releases such an arena, it can allocate over live files.
void Scrubber::quarantine_loop() {
  std::set<ArenaNo> logged;
  for (; !deps_.stream.fenced(); rt::sleep_for(kTick)) {
    wake_.wait([this] { return !unsafe_.empty(); });
    for (const ArenaNo n : std::exchange(unsafe_, {})) {
      if (!busy_.try_enter()) return;
      const Result<void> done = deps_.space.quarantine(n);
      busy_.leave();
      if (done) continue;
      unsafe_.insert(n);
      if (logged.insert(n).second)
        ETCFS_LOG_WARN("the owner of a damaged arena has not released it; retrying",
                       field("arena", n.v));
    }
  }
}

void Scrubber::record_changed(bool changed) {
  stale_ = stale_ || changed;
  wake_.notify_all();
}

Result<void> Scrubber::refresh() {
  const std::string key = meta::scrub_key(deps_.keys);
  ETCFS_CHECK(watch_.ensure(rt::now() + kScheduleTimeout));
  stale_ = false;
  ETCFS_TRY(const meta::RangeReply reply, deps_.kv.range({key}, {}, rt::now() + kScheduleTimeout));
  const Revision before = std::exchange(state_, meta::scrub_state_of(reply)).revision;
  if (before != state_.revision) changed_at_ = rt::now();
  const meta::ScrubPass last = state_.last.value_or(meta::ScrubPass{});
  metrics::set(metrics::Gauge::kScrubFindings, last.finding_count);
  metrics::set(metrics::Gauge::kScrubLastCompleted,
               static_cast<std::uint64_t>(last.completed_ms / 1000));
  const meta::ScrubPass data = state_.last_data.value_or(meta::ScrubPass{});
  metrics::set(metrics::Gauge::kScrubDamagedFiles, data.damaged_files);
  metrics::set(metrics::Gauge::kScrubDataLastCompleted,
               static_cast<std::uint64_t>(data.completed_ms / 1000));
  metrics::set(metrics::Gauge::kScrubProgress, state_.current.value_or(last).percent());
  return {};
}

Time Scrubber::next_turn() const {
  if (const auto& pass = state_.current) {
    const bool taken = !pass->node.empty() && pass->node != deps_.guard.node() &&
                       deps_.membership.is_current(pass->node, pass->epoch);
    return taken ? changed_at_ + kAbandoned : Time{};
  }
  if (options_.interval == Nanos::zero()) return Time::max();
  // The record carries another host's time. Our own clock bounds the wait if that one is ahead.
  const milliseconds idle =
      std::clamp(milliseconds(meta::scrub_clock_ms() - state_.idle_since_ms), milliseconds(0),
                 std::chrono::ceil<milliseconds>(options_.interval));
  const Time due = std::min<Time>(rt::now() - idle, changed_at_) + options_.interval;
  return std::max(due, started_ + std::min(options_.interval, kWarmUp));
}

// A time far in the future came from a wrong clock, and must not postpone the pass.
bool Scrubber::data_is_due() const {
  const milliseconds age(std::abs(meta::scrub_clock_ms() - state_.data_since_ms));
  return (deps_.space.features() & meta::kFeatureChecksums) != 0 && state_.data_since_ms != 0 &&
         options_.data_interval != Nanos::zero() &&
         age >= std::chrono::ceil<milliseconds>(options_.data_interval);
}

void Scrubber::take_turn() {
  if (deps_.read_only && deps_.read_only()) rt::sleep_for(kTick);  // prefer a node that can reclaim
  meta::ScrubState state = state_;
  if (!state.current) state.begin({.read_data = options_.read_data || data_is_due()});
  Job job(deps_.kv, deps_.keys, deps_.guard, options_, std::move(state));
  if (const auto claimed = job.commit(); !claimed) {
    retry_at_ = rt::now() + kTick / 10;
    if (claimed.error() != Reason::kConflict) retry_at_ += kFailurePause;
    return;
  }
  meta::ScrubPass& pass = job.pass();
  ETCFS_LOG_INFO("scrub running", field("pass", pass.number), field("percent", pass.percent()));
  metrics::set(metrics::Gauge::kScrubRunning, 1);
  const auto quarantine = [this](const std::set<ArenaNo>& arenas) {
    unsafe_.insert(arenas.begin(), arenas.end());
    wake_.notify_all();
  };
  const Result<void> done = Pass(deps_, job, busy_, quarantine).run();
  metrics::set(metrics::Gauge::kScrubRunning, 0);
  if (done) {
    ETCFS_LOG_INFO("scrub completed", field("pass", pass.number),
                   field("findings", pass.finding_count),
                   field("reclaimed_bytes", pass.reclaimed_bytes),
                   field("reclaimed_orphans", pass.reclaimed_orphans),
                   field("reclaimed_records", pass.reclaimed_records));
  } else if (done.error() == Reason::kConflict || busy_.closed()) {
    ETCFS_LOG_INFO("scrub cancelled or handed over", field("pass", pass.number));
  } else {
    ETCFS_LOG_WARN("scrub interrupted; any node may resume it", field("pass", pass.number),
                   field("reason", reason_name(done.error())));
    pass.node.clear();
    (void)job.commit();
    retry_at_ = rt::now() + kFailurePause;
  }
}

}  // namespace etcfs::cluster::scrub
