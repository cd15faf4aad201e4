#include "fs/kernel/page_invalidator.h"

#include <algorithm>
#include <utility>

#include "rt/cancel.h"
#include "rt/wait_account.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kRecheckInterval = 50ms;
// An unlocked page is invalidated within microseconds.
constexpr Nanos kUnlockedTimeout = 20ms;

std::uint64_t page_of(std::uint64_t at) { return at & ~(kBlockBytes - 1); }

}  // namespace

struct PageInvalidator::Running {
  Running(PageInvalidator& invalidator, const std::vector<Ino>& files)
      : owner(invalidator), inodes(files) {
    owner.running_.push_back(this);
  }
  ~Running() {
    std::erase(owner.running_, this);
    owner.d_.pending.notify();
  }
  Running(const Running&) = delete;

  PageInvalidator& owner;
  const std::vector<Ino>& inodes;
};

bool PageInvalidator::invalidate(const std::vector<Ino>& inodes,
                                 const std::function<bool()>& give_up) {
  const Running in_progress(*this, inodes);
  for (bool given_up = false; !given_up;) {
    const LockedPages locked = locked_pages(inodes);
    TaskSet tasks = d_.pending.tasks(d_.lifecycle), perhaps = d_.pending.tasks(d_.lifecycle);
    start_files(inodes, locked, tasks);
    for (const auto& [ino, ranges] : locked) start_possibly_locked(ino, ranges, perhaps);
    perhaps.wait_for(kUnlockedTimeout);
    const auto changed = [&] {
      given_up = give_up && give_up();
      return given_up || locked_pages(inodes) != locked;
    };
    if (wait_unless(tasks, changed)) return true;
  }
  return false;
}

bool PageInvalidator::is_invalidating(Ino ino) const {
  return std::ranges::any_of(
      running_, [ino](const Running* r) { return std::ranges::binary_search(r->inodes, ino); });
}

// One pass is enough. Only without a lease can it be stuck behind a READ, and must go around it.
void PageInvalidator::launder(const std::vector<Ino>& inodes) {
  TaskSet pass = d_.pending.tasks(d_.lifecycle);
  start_files(inodes, {}, pass);
  if (!wait_unless(pass, [this] { return !d_.lease.serving(); })) invalidate(inodes);
}

void PageInvalidator::invalidate_covered(Ino ino, std::uint64_t offset, std::size_t size) {
  invalidate_range(ino, (offset + kBlockBytes - 1) & ~(kBlockBytes - 1), page_of(offset + size));
}

void PageInvalidator::invalidate_touched(Ino ino, std::uint64_t offset, std::size_t size,
                                         const std::function<void()>& on_stall) {
  invalidate_range(ino, page_of(offset), page_of(offset + size + kBlockBytes - 1), on_stall);
}

void PageInvalidator::invalidate_tail(const InodeState& inode) {
  if (inode.size() % kBlockBytes == 0) return;
  TaskSet tasks = d_.pending.tasks(d_.lifecycle);
  start_range(inode.ino, page_of(inode.size()), kBlockBytes, tasks);
  // A READ of that page may wait for a lock release that the caller's pin delays.
  tasks.wait_for(kUnlockedTimeout);
}

PageInvalidator::LockedPages PageInvalidator::locked_pages(const std::vector<Ino>& inodes) const {
  LockedPages out;
  const auto among = [&](Ino ino) { return std::binary_search(inodes.begin(), inodes.end(), ino); };
  for (const auto& [ino, writes] : d_.pending.all(PendingIo::kWrite)) {
    if (!among(ino)) continue;
    const bool changes = d_.cache.file_lock(ino) == LockMode::kExclusive;
    for (const PendingRequest& w : writes) {
      // Under the exclusive lock a writeback completes soon, and must do so before the release.
      if (w.writeback && changes) continue;
      const std::uint64_t last = page_of(w.end - 1);
      if (!w.direct && (w.end != last + kBlockBytes || w.begin > last))
        out[ino].push_back({last, last + kBlockBytes, true});
    }
  }
  for (const auto& [ino, reads] : d_.pending.all(PendingIo::kRead)) {
    if (!among(ino)) continue;
    for (const PendingRequest& r : reads)
      if (!r.direct && !rt::cancelled(r.fiber))
        out[ino].push_back({page_of(r.begin), page_of(r.end + kBlockBytes - 1), false});
  }
  for (auto& [ino, ranges] : out) disjoin(ranges);
  return out;
}

void PageInvalidator::start_files(const std::vector<Ino>& inodes, const LockedPages& locked,
                                  TaskSet& tasks) {
  std::vector<Ino> whole;
  for (Ino ino : inodes) {
    auto it = locked.find(ino);
    if (it == locked.end()) {
      whole.push_back(ino);
      continue;
    }
    const std::uint64_t end = start_gaps(ino, 0, it->second, tasks);
    start_range(ino, end, 0, tasks);
  }
  if (whole.empty()) return;
  tasks.start([this, whole = std::move(whole)] {
    const PinnedBuffers::Invalidation in_progress(d_.buffers, whole);
    d_.kernel.invalidate_all(whole);
  });
}

void PageInvalidator::start_range(Ino ino, std::uint64_t offset, std::uint64_t length,
                                  TaskSet& tasks) {
  tasks.start([this, ino, offset, length] {
    const PinnedBuffers::Invalidation in_progress(d_.buffers, {&ino, 1});
    d_.kernel.invalidate(ino, offset, length);
  });
}

std::uint64_t PageInvalidator::start_gaps(Ino ino, std::uint64_t first,
                                          const std::vector<LockedRange>& around, TaskSet& tasks) {
  for (const LockedRange& r : around) {
    if (r.begin > first) start_range(ino, first, r.begin - first, tasks);
    first = std::max(first, r.end);
  }
  return first;
}

void PageInvalidator::start_possibly_locked(Ino ino, const std::vector<LockedRange>& ranges,
                                            TaskSet& tasks) {
  for (const LockedRange& r : ranges)
    if (r.perhaps) start_range(ino, r.begin, r.end - r.begin, tasks);
}

bool PageInvalidator::wait_unless(TaskSet& tasks, const std::function<bool()>& changed) {
  const rt::WaitScope wait_scope(rt::WaitCause::kKernel);
  while (!tasks.wait_for(kRecheckInterval))
    if (changed()) return tasks.done();
  return true;
}

// A pending READ may wait for the caller. Its pages are skipped, and it later gets the new bytes.
void PageInvalidator::invalidate_range(Ino ino, std::uint64_t first, std::uint64_t last,
                                       std::function<void()> on_stall) {
  if (last <= first) return;
  const auto locked = [&] {
    std::vector<LockedRange> out;
    for (auto& [of, ranges] : locked_pages({ino}))
      for (LockedRange r : ranges) {
        r.begin = std::max(r.begin, first);
        r.end = std::min(r.end, last);
        if (r.begin < r.end) out.push_back(r);
      }
    return out;
  };
  for (const Time stalled_at = rt::now() + kUnlockedTimeout;;) {
    const std::vector<LockedRange> around = locked();
    TaskSet tasks = d_.pending.tasks(d_.lifecycle), perhaps = d_.pending.tasks(d_.lifecycle);
    const std::uint64_t at = start_gaps(ino, first, around, tasks);
    if (at < last) start_range(ino, at, last - at, tasks);
    start_possibly_locked(ino, around, perhaps);
    perhaps.wait_for(kUnlockedTimeout);
    // A new READ may have locked a page first, and may wait for the caller.
    const auto over = [&] { return tasks.done() || locked() != around; };
    if (on_stall && !d_.pending.wait_until(stalled_at, over)) std::exchange(on_stall, nullptr)();
    d_.pending.wait(over);
    if (tasks.done()) return;
  }
}

// Splits the ranges into sorted, disjoint parts. A part is certainly locked if any of its ranges
// is.
void PageInvalidator::disjoin(std::vector<LockedRange>& ranges) {
  std::vector<std::uint64_t> cuts;
  for (const auto& r : ranges) cuts.insert(cuts.end(), {r.begin, r.end});
  std::sort(cuts.begin(), cuts.end());
  cuts.erase(std::unique(cuts.begin(), cuts.end()), cuts.end());
  std::vector<LockedRange> out;
  for (std::size_t i = 0; i + 1 < cuts.size(); i++) {
    LockedRange piece{cuts[i], cuts[i + 1], true};
    bool covered = false;
    for (const auto& r : ranges)
      if (r.begin <= piece.begin && piece.end <= r.end) {
        covered = true;
        piece.perhaps = piece.perhaps && r.perhaps;
      }
    if (covered) out.push_back(piece);
  }
  ranges = std::move(out);
}

}  // namespace etcfs::fs
