// EvictionGuard keeps the event loop from waiting while the kernel frees a file's cached pages.
//
// A notification for an inode that is being evicted waits until all its pages are gone, which takes
// seconds for a large file, and then fails with ENOENT. Nothing tells the daemon that an eviction
// has begun. So another thread sends the notifications for files that may have many pages, and the
// loop waits for that thread only until its kernel stack shows that wait.
#pragma once

#include <cstdint>
#include <unordered_set>

#include "base/ids.h"
#include "base/units.h"
#include "fuse/thread_pool.h"

namespace etcfs::fuse {

class EvictionGuard {
 public:
  static constexpr std::uint64_t kLargeBytes = 64 * kMiB;  // the kernel frees these in 10 ms

  void attach(int fd);  // of the mount; the caller keeps it open until detach()
  void detach();

  void note_cached(Ino file, std::uint64_t offset) {
    if (offset >= kLargeBytes) large_.insert(file.v);
  }
  void note_forget(Ino ino);

  // These return what their functions in notifier.h do, and never block the fiber.
  int invalidate_attributes(Ino ino);
  bool has_inode(Ino ino);

 private:
  int notify(Ino ino, int (*send)(int fd, Ino));

  int fd_ = -1;
  std::unordered_set<std::uint64_t> large_;
  ThreadPool threads_{"kc-large", 64};
};

}  // namespace etcfs::fuse
