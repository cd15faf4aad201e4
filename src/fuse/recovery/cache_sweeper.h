// CacheSweeper: invalidates the page cache of a mount whose requests nobody answers.
//
// An invalidation proceeds in the order of the pages, and blocks at the first one that is dirty or
// locked by a request. Which pages those are is unknown here. So the sweeper splits each blocked
// range and gives the parts to further threads, until single pages remain or the threads run out.
// Readahead locks thousands of pages in a row, so the end of such a run comes before its inside.
#pragma once

#include <cstdint>
#include <functional>
#include <future>
#include <memory>
#include <optional>
#include <vector>

#include "base/ids.h"
#include "base/units.h"
#include "fuse/thread_pool.h"

namespace etcfs::fuse {

class CacheSweeper {
 public:
  struct Pages {
    Ino file;
    std::uint64_t begin = 0, end = 0;
    std::uint64_t count() const { return end - begin; }
  };
  using Invalidate = std::function<void(const Pages&)>;  // blocks its thread

  explicit CacheSweeper(int fuse_fd);
  explicit CacheSweeper(Invalidate invalidate);
  ~CacheSweeper() { cancel(); }

  void start(const std::vector<Ino>& files);  // replaces an earlier sweep
  // Blocks the thread for about that long at most. Returns whether work remains.
  bool advance_for(Nanos time);
  void cancel();  // blocked threads stay until the mount is served or has ended

 private:
  struct Work;
  bool advance();
  void add_threads(std::size_t count);

  const std::shared_ptr<Work> work_;
  ThreadPool threads_;
  std::optional<std::promise<void>> reserve_;  // its destruction ends the reserved threads
};

}  // namespace etcfs::fuse
