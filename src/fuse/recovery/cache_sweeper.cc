#include "fuse/recovery/cache_sweeper.h"

#include <unistd.h>

#include <algorithm>
#include <deque>
#include <list>
#include <mutex>
#include <set>
#include <system_error>
#include <thread>
#include <utility>

#include "fuse/notifier.h"

namespace etcfs::fuse {
namespace {

constexpr std::size_t kFirstSweepThreads = 4, kMaxSweepThreads = 1024;
constexpr std::size_t kMaxThreadsForRuns = 512;  // the rest is for other files and later sweeps
constexpr std::size_t kReservedThreads = 64;
constexpr std::uint64_t kPartsPerSplit = 8;
constexpr std::size_t kRunsPerRound = 8;
constexpr Nanos kSweepRound = 2ms;  // a call that lasts for a whole round counts as blocked

std::uint64_t pages_of_largest_file() { return INT64_MAX / ::getpagesize(); }

}  // namespace

struct CacheSweeper::Work {
  struct Call {
    Pages pages;
    std::uint64_t round = 0;
    bool settled = false;  // split already, a single page, or cancelled
  };

  void run();
  void split(Call& call);
  void split_blocked();

  Invalidate invalidate;
  std::mutex mutex;  // guards the rest
  std::deque<Pages> waiting;
  std::list<Call> calls;
  std::size_t threads = 0, max_threads = kMaxSweepThreads;
  std::uint64_t round = 0;
};

void CacheSweeper::Work::run() {
  std::unique_lock lock(mutex);
  while (!waiting.empty()) {
    const Pages pages = waiting.front();
    waiting.pop_front();
    const auto call = calls.insert(calls.end(), {pages, round, pages.count() == 1});
    lock.unlock();
    invalidate(pages);
    lock.lock();
    calls.erase(call);
  }
  --threads;
}

// The size of a file is unknown, so its first parts grow geometrically.
void CacheSweeper::Work::split(Call& call) {
  call.settled = true;
  const Pages& all = call.pages;
  const bool whole_file = all.count() == pages_of_largest_file();
  for (std::uint64_t begin = all.begin; begin < all.end; begin = waiting.back().end) {
    const std::uint64_t end = whole_file ? std::max<std::uint64_t>(1, begin * kPartsPerSplit)
                                         : begin + (all.count() - 1) / kPartsPerSplit + 1;
    waiting.push_back({all.file, begin, std::min(end, all.end)});
  }
}

void CacheSweeper::Work::split_blocked() {
  std::set<std::pair<Ino, std::uint64_t>> starts;
  for (const Call& call : calls) starts.emplace(call.pages.file, call.pages.begin);
  std::vector<Call*> in_runs;
  for (Call& call : calls) {
    if (call.settled) continue;
    if (starts.contains({call.pages.file, call.pages.end}))
      in_runs.push_back(&call);
    else
      split(call);
  }
  if (!waiting.empty() || threads >= kMaxThreadsForRuns) return;
  std::ranges::sort(in_runs, std::greater(), [](const Call* call) { return call->pages.count(); });
  in_runs.resize(std::min(in_runs.size(), kRunsPerRound));
  for (Call* call : in_runs) split(*call);
}

CacheSweeper::CacheSweeper(Invalidate invalidate)
    : work_(std::make_shared<Work>()), threads_("invalidate", kMaxSweepThreads) {
  work_->invalidate = std::move(invalidate);
}

CacheSweeper::CacheSweeper(int fuse_fd)
    : CacheSweeper([fuse_fd](const Pages& pages) {
        notify_inval_inode(fuse_fd, pages.file,
                           static_cast<std::int64_t>(pages.begin) * ::getpagesize(),
                           static_cast<std::int64_t>(pages.count()) * ::getpagesize());
      }) {
  threads_.keep(fuse_fd);
}

void CacheSweeper::start(const std::vector<Ino>& files) {
  cancel();
  const std::lock_guard lock(work_->mutex);
  work_->max_threads = kMaxSweepThreads;
  for (const Ino file : files) work_->waiting.push_back({file, 0, pages_of_largest_file()});
}

void CacheSweeper::cancel() {
  reserve_.reset();
  const std::lock_guard lock(work_->mutex);
  work_->waiting.clear();
  for (Work::Call& call : work_->calls) call.settled = true;
}

// Only a serving process can unblock these threads, and it needs threads of its own for that. Under
// a limit on tasks, the reserved ones keep room for it.
void CacheSweeper::add_threads(std::size_t count) {
  try {
    if (!reserve_ && work_->threads + count > kFirstSweepThreads) {
      const std::shared_future<void> released = reserve_.emplace().get_future();
      for (std::size_t i = 0; i < kReservedThreads; ++i)
        std::thread([released] { released.wait(); }).detach();
    }
    for (; count > 0; --count, ++work_->threads) threads_.submit([work = work_] { work->run(); });
  } catch (const std::system_error&) {
    work_->max_threads = work_->threads;
    reserve_.reset();
  }
}

bool CacheSweeper::advance() {
  Work& work = *work_;
  const std::lock_guard lock(work.mutex);
  const auto blocked = static_cast<std::size_t>(std::ranges::count_if(
      work.calls, [&](const Work::Call& call) { return call.round < work.round; }));
  ++work.round;
  if (blocked < work.threads) return true;
  if (work.waiting.empty()) work.split_blocked();
  const std::size_t more = std::min({work.waiting.size(), std::max(kFirstSweepThreads, 4 * blocked),
                                     work.max_threads - work.threads});
  if (more > 0)
    add_threads(more);
  else
    reserve_.reset();
  return more > 0 || !work.waiting.empty();
}

bool CacheSweeper::advance_for(Nanos time) {
  for (; time > Nanos{0}; time -= kSweepRound) {
    if (!advance()) return false;
    std::this_thread::sleep_for(kSweepRound);
  }
  return true;
}

}  // namespace etcfs::fuse
