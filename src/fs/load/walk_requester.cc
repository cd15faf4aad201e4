#include "fs/load/walk_requester.h"

#include <algorithm>
#include <utility>

namespace etcfs::fs {
namespace {

constexpr Nanos kMaxStepInterval = 500ms;
constexpr Nanos kListingLifetime = 10s;
constexpr Nanos kWalkRequestTimeout = 2s;  // the holder may be dead
constexpr std::size_t kFirstSteps = 2;
constexpr std::size_t kRequestsPerStep = 4, kMaxAhead = 96, kWalkBatchSize = 32;

}  // namespace

void WalkRequester::note_opened(FamilyState& dir) {
  if (!dir.history.take_handed_over()) return;
  const bool removing = mode_ == LockMode::kExclusive;
  if (rt::now() > (removing ? last_removal_ : last_step_) + kMaxStepInterval)
    restart(LockMode::kShared);
  step(dir);
}

void WalkRequester::note_removing(FamilyState& dir) {
  const bool repeated = rt::now() <= last_removal_ + kMaxStepInterval;
  const bool removing = mode_ == LockMode::kExclusive && repeated;
  const bool handed_over = dir.history.take_handed_over();
  if (removing || handed_over) last_removal_ = rt::now();
  if (!handed_over || !repeated) return;
  if (!removing) {
    restart(LockMode::kExclusive);
    steps_ = kFirstSteps - 1;
  }
  step(dir);
}

void WalkRequester::restart(LockMode mode) {
  mode_ = mode;
  queue_.clear();
  enqueued_.clear();
  steps_ = requests_ = 0;
}

// A recursive removal keeps the parent open. `rm -r a b` does not, and leaves the siblings alone.
void WalkRequester::step(const FamilyState& dir) {
  last_step_ = rt::now();
  ++steps_;
  const Ino parent = dir.dir()->rec().parent;
  if (const FamilyState* above = d_.cache.find_family(parent.family())) {
    const Time listed_at = above->history.listed_at();
    const bool listed = listed_at != Time{} && rt::now() < listed_at + kListingLifetime;
    if (d_.opens.is_open(parent) || (listed && mode_ == LockMode::kShared))
      enqueue_children(*above);
  }
  enqueue_children(dir);
  request_more();
}

void WalkRequester::enqueue_children(const FamilyState& dir) {
  if (SubdirectoryQueue::has_subdirectories(dir) && enqueued_.insert(dir.family).second)
    queue_.add(dir.family);
}

void WalkRequester::request_more() {
  if (steps_ < kFirstSteps || d_.lifecycle.closed()) return;
  const std::size_t limit = std::min(steps_ * kRequestsPerStep, steps_ + kMaxAhead);
  // Small batches are worth their transactions only if the program is about to catch up.
  if (limit < requests_ + kWalkBatchSize && requests_ > steps_ + kWalkBatchSize / 4) return;
  const auto is_missing = [this](Family f) {
    return !d_.locks.usable(f).covers(need_for(f, mode_).modes) && !d_.locks.awaited(f);
  };
  for (const Family family : queue_.take(limit - std::min(limit, requests_), is_missing)) {
    ++requests_;
    d_.lifecycle.spawn([this, family, mode = mode_] { request(family, mode); });
  }
}

void WalkRequester::request(Family family, LockMode mode) {
  const cluster::LockNeed need = need_for(family, mode);
  if (!d_.locks.acquire({&need, 1})) return;
  d_.locks.note_unserved(family);
  const FamilyState* dir = d_.cache.find_family(family);
  if (!dir || mode != mode_) return;
  enqueue_children(*dir);
  request_more();
}

// A reader requests no files. The holder shares those that it is not writing.
cluster::LockNeed WalkRequester::need_for(Family family, LockMode mode) {
  const LockModes all{mode, mode};
  return {.family = family,
          .modes = mode == LockMode::kExclusive ? all : LockModes{mode, {}},
          .hint = all,
          .expected = all,
          .deadline = rt::now() + kWalkRequestTimeout};
}

}  // namespace etcfs::fs
