// PinnedBuffers finds a direct READ whose bytes would go into a page that has left the cache.
//
// The caller's buffer may be a shared mapping of one of our files. The kernel pins its pages before
// it sends the READ, and invalidates them like any others (invalidate_inode_pages2_range). A pinned
// page is dirty, so only a file with mapped writes can have lost one.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <span>
#include <vector>

#include "fs/kernel/kernel_cache.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class PinnedBuffers {
 public:
  // Lives for as long as the kernel invalidates pages of these files.
  class Invalidation {
   public:
    Invalidation(PinnedBuffers& buffers, std::span<const Ino> files);
    ~Invalidation();
    Invalidation(const Invalidation&) = delete;

   private:
    PinnedBuffers& buffers_;
    std::vector<Ino> mappable_;
  };

  PinnedBuffers(KernelCache& kernel, const OpenFileTable& opens) : kernel_(kernel), opens_(opens) {}

  std::uint64_t drops() const { return drops_; }
  // Directly before the reply to a READ that has arrived after `drops`. kInterrupted: the program
  // must repeat its call. It may block, and then moves the bytes into buffers of the reply.
  Result<void> check(std::int32_t thread, Ino file, std::uint64_t offset, std::uint64_t drops,
                     ReadReply& reply);

  void note_dropped(Ino file);
  void forget(Ino file) { dropped_at_.erase(file); }  // it cannot be mapped writable any more

 private:
  KernelCache& kernel_;
  const OpenFileTable& opens_;
  std::multiset<Ino> invalidating_;
  std::map<Ino, std::uint64_t> dropped_at_;  // the value of drops_ after the file's last one
  std::uint64_t drops_ = 0;
  // Threads that have read into other memory since an invalidation last began or ended.
  std::set<std::int32_t> cleared_;
};

}  // namespace etcfs::fs
