// The barrier for a whole mount: sync, syncfs, remount and unmount.
#include <set>

#include "fs/durability/loss_ledger.h"
#include "fs/impl.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kKernelWritebackTimeout = 10s;

// Recent kernels start the writeback of a FUSE mount's mapped pages before SYNCFS but do not wait
// for it. Only a file that is open for both reading and writing can have a
// writable shared mapping.
void collect_mapped_pages(Core& c) {
  std::set<Ino> files;
  for (const auto& [handle, file] : c.opens.handles()) {
    if ((file.flags & O_ACCMODE) != O_RDWR) continue;
    if (c.cache.find_file(file.ino) || c.copies.is_inherited(file.ino)) files.insert(file.ino);
  }
  if (files.empty()) return;
  const std::vector<Ino> sorted(files.begin(), files.end());
  // write_back() opens the files, which needs a node that is serving. Invalidation works in any
  // state.
  const auto give_up = [&c, deadline = rt::now() + kKernelWritebackTimeout] {
    return !c.lease.serving() || rt::now() >= deadline;
  };
  if (give_up() || !c.d.kernel.write_back(sorted, give_up)) c.pages.launder(sorted);
}

}  // namespace

// sync_all() times out behind a slow lock release. Only a soft mount may pass that on.
Result<void> write_back_all(Core& c) {
  for (;; rt::sleep_for(10ms)) {
    const Result<void> written = c.io.sync_all();
    if (written || written.error() != Reason::kTimeout) return written;
    if (c.options.soft > Nanos{0} || c.lifecycle.closed()) return written;
    ETCFS_CHECK(c.lease.wait());
  }
}

Result<void> Filesystem::sync() {
  Impl& c = *impl_;
  const GatePass pass = c.lifecycle.enter();
  if (!pass) return Reason::kShutdown;
  c.retainer.await_forget();
  collect_mapped_pages(c);
  const Result<void> written = write_back_all(c);
  ETCFS_CHECK(c.d.stream.sync());  // one file's error must not keep the others from being durable
  return written ? written : c.lease.failure(written.error());
}

Result<void> Filesystem::syncfs() {
  ETCFS_CHECK(sync());
  ETCFS_CHECK(impl_->lease.wait());                  // as in fsync
  if (rt::cancelled()) return Reason::kInterrupted;  // nobody would receive the report
  if (impl_->d.losses && impl_->d.losses->take_unreported()) return Reason::kIo;
  return {};
}

}  // namespace etcfs::fs
