#include "fuse/recovery/cache_sweeper.h"

#include <gtest/gtest.h>

#include <chrono>
#include <mutex>
#include <set>
#include <thread>

namespace etcfs::fuse {
namespace {

using PageSet = std::set<std::uint64_t>;

PageSet pages_from(std::uint64_t begin, std::uint64_t end, PageSet more = {}) {
  while (begin < end) more.insert(begin++);
  return more;
}

// Returns the unlocked pages that are still cached after a sweep.
PageSet left_by_sweep(PageSet cached, const PageSet& locked) {
  struct Cache {
    std::mutex mutex;
    PageSet pages, locked;
  };
  std::erase_if(cached, [&](std::uint64_t page) { return locked.contains(page); });
  const auto cache = std::make_shared<Cache>();
  cache->pages = std::move(cached);
  cache->locked = locked;
  std::promise<void> serving;
  CacheSweeper sweeper([cache, served = serving.get_future().share()](CacheSweeper::Pages range) {
    std::unique_lock lock(cache->mutex);
    const auto next = cache->locked.lower_bound(range.begin);
    const std::uint64_t end = next == cache->locked.end() ? range.end : std::min(*next, range.end);
    cache->pages.erase(cache->pages.lower_bound(range.begin), cache->pages.lower_bound(end));
    lock.unlock();
    if (end < range.end) served.wait();
  });
  const auto left = [&cache] {
    const std::lock_guard lock(cache->mutex);
    return cache->pages;
  };
  sweeper.start({Ino{7}});
  for (int rounds = 0; rounds < 2000 && !left().empty(); ++rounds) {
    sweeper.advance_for(20ms);
    std::this_thread::sleep_for(std::chrono::milliseconds(2));
  }
  return left();
}

TEST(CacheSweeper, ReachesThePagesBetweenLockedOnes) {
  constexpr std::uint64_t kFar = 1ULL << 34;
  EXPECT_EQ(left_by_sweep(pages_from(0, 600, {kFar + 1}), {0, 2, 7, 8, 100, 511, kFar}), PageSet{});
}

TEST(CacheSweeper, ReachesThePagesBehindRunsThatAreLongerThanItHasThreads) {
  EXPECT_EQ(left_by_sweep(pages_from(0, 9000), pages_from(3, 4100, pages_from(6001, 8050))),
            PageSet{});
}

}  // namespace
}  // namespace etcfs::fuse
