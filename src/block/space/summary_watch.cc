#include "block/space/summary_watch.h"

namespace etcfs::block {
namespace {

constexpr std::uint64_t kMinWatchedRecords = 512;
constexpr Nanos kWatchLinger = 600s;
constexpr Nanos kSummaryPause = 500ms;  // the totals may be a second old

}  // namespace

SummaryWatch::SummaryWatch(const SpaceSession& session, ArenaDirectory& directory)
    : directory_(directory),
      watch_(
          session.kv(), session.keys().all("arena"), meta::prefix_end(session.keys().all("arena")),
          [this](const meta::WatchBatch& batch) {
            directory_.apply(batch);
            throttle_.note_batch(rt::now());
            if (throttle_.is_busy(rt::now())) changed_.notify_all();
          },
          [this] { changed_.notify_all(); }) {}

bool SummaryWatch::worthwhile() const { return directory_.stored_records() >= kMinWatchedRecords; }

bool SummaryWatch::shows_plenty(std::uint64_t blocks) {
  if (!worthwhile()) return false;
  const SpaceTotals known = totals().value_or({});
  return known.available_blocks > blocks + known.total_blocks / 64;
}

Result<SpaceTotals> SummaryWatch::totals() {
  Result<SpaceTotals> totals = following_ ? directory_.cached_totals() : directory_.totals();
  if (worthwhile()) {
    wanted_until_ = rt::now() + kWatchLinger;
    if (!following_) changed_.notify_all();
  }
  return totals;
}

void SummaryWatch::run() {
  while (true) {
    changed_.wait([this] { return rt::now() < wanted_until_; });
    if (directory_.refreshed_at() + kSummaryPause <= rt::now() && !directory_.refresh()) return;
    follow();
    stop();
    rt::sleep_for(kSummaryPause);
  }
}

// Returns when the watch is lost or no longer wanted.
void SummaryWatch::follow() {
  while (watch_.resume_after(directory_.revision(), SpaceSession::deadline())) {
    following_ = true;
    do {
      changed_.wait_until(wanted_until_,
                          [this] { return watch_.stale() || throttle_.is_busy(rt::now()); });
      if (watch_.stale() || rt::now() >= wanted_until_) return;
    } while (!throttle_.is_busy(rt::now()));
    watch_.stop();
    rt::sleep_for(kSummaryPause);
  }
}

void SummaryWatch::stop() {
  watch_.stop();
  following_ = false;
}

}  // namespace etcfs::block
