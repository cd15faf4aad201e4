// EvictionGuard keeps the event loop from waiting while the kernel frees a file's cached pages.
//
// A notification for an inode that is being evicted waits until all its pages are gone, which takes
// seconds for a large file, and then fails with ENOENT. Nothing tells the daemon that an eviction
// has begun. So another thread sends the notifications for files that may have many pages, and the
// loop waits for that thread only until its kernel stack shows that wait.
#pragma once

#include <cstdint>
#include <memory>
#include <unordered_map>

#include "base/ids.h"
#include "base/units.h"
#include "fuse/thread_pool.h"

namespace etcfs::fuse {

class EvictionGuard {
 public:
  static constexpr std::uint64_t kLargeBytes = 64 * kMiB;  // the kernel frees these in 10 ms

  void attach(int fd);  // of the mount; the caller keeps it open until detach()
  void detach();

  // The kernel may have cached that many bytes of the file.
  void note_cached(Ino file, std::uint64_t bytes) {
    if (bytes >= kLargeBytes) large_.try_emplace(file.v);
  }
  void note_forget(Ino ino);

  // These return what their functions in notifier.h do, and never block the fiber.
  int invalidate_attributes(Ino ino);
  bool has_inode(Ino ino);

 private:
  struct Job;
  int notify(Ino ino, int (*send)(int fd, Ino));

  int fd_ = -1;
  // By inode, each with its latest job that the loop has left behind, or null.
  std::unordered_map<std::uint64_t, std::shared_ptr<Job>> large_;
  ThreadPool threads_{"kc-large", 256};
};

}  // namespace etcfs::fuse
