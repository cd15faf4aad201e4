// RefusedPages handles a WRITE that the filesystem cannot store although its bytes are in the page
// cache already. The kernel would keep showing them on this node only, so they are invalidated.
#pragma once

#include <cstdint>
#include <map>
#include <set>
#include <span>
#include <utility>

#include "base/result.h"
#include "fs/cache/inode_state.h"
#include "fs/durability/loss_ledger.h"
#include "fs/file/file_io.h"
#include "fs/kernel/page_invalidator.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/open/open_file_table.h"
#include "meta/commit_stream.h"
#include "rt/rt.h"

namespace etcfs::fs {

class RefusedPages {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    LossLedger* losses;  // may be null
    FileIo& io;
    Lifecycle& lifecycle;
    OpenFileTable& opens;
    PageInvalidator& pages;
  };
  explicit RefusedPages(const Deps& deps) : d_(deps) {}

  // For the writeback of mapped pages: stores those that need no new block, records the loss of
  // the others, and returns the reply to the WRITE. The caller pins the file. May block.
  Result<std::size_t> lose(const InodeRef& inode, std::uint64_t offset,
                           std::span<const std::byte> data, Reason cause);
  // Invalidates in the background, because the kernel first waits for the reply to the WRITE.
  void invalidate(Ino ino, std::uint64_t offset, std::size_t size);
  // Blocks until the invalidations of this file that have started so far have ended.
  void wait(Ino ino);
  // OpenFileTable::take_write_error() after wait(). The first report of a loss names its cause.
  Result<void> take_error(Ino ino, std::uint64_t handle);

 private:
  const Deps d_;
  std::set<std::pair<Ino, std::uint64_t>> running_;  // invalidations, by file and serial number
  std::uint64_t serial_ = 0;
  rt::Condition ended_;
  std::map<Ino, Reason> causes_;  // of unreported losses
};

}  // namespace etcfs::fs
