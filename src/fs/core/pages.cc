// Dropping the kernel's pages of files, around those that it keeps locked (design section 7, step
// 4).
//
// While a READ is unanswered its pages are locked, and while a WRITE is, its last page where that
// is overwritten in part and was not cached. An invalidation that meets such a page waits for the
// answer, and the answer may wait for the very lock that is being given up (a WRITE that needs X
// where we hold S). Locked pages cannot be read by anybody, so there is nothing to drop in them.
// A READ past the page cache locks none. The last page of that WRITE is locked *perhaps*: it is
// tried, for a moment. A request may also come while a pass is under way: then the pass begins
// again around it, and the invalidation that waits is left to itself; it ends with the answer.
#include <algorithm>
#include <utility>

#include "fs/core/core.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

void Core::drop_file_pages(const Leaving& files) {
  std::vector<Ino> inodes;
  const auto drop = [&](const InodeRef& inode) {
    if (!inode->kernel_attrs && !inode->kernel_pages) return;
    inodes.push_back(inode->ino);
    inode->kernel_attrs = inode->kernel_pages = false;
  };
  for (const InodeRef& inode : files.going) drop(inode);
  for (const InodeRef& inode : files.to_shared) {  // only what might be written through a mapping
    if (this->opens.has_writers(inode->ino)) drop(inode);
  }
  std::sort(inodes.begin(), inodes.end());
  if (!inodes.empty()) this->pages.invalidate(inodes);
}

}  // namespace etcfs::fs
