// The end of an inode's life: when a file without links is deleted, and what remains of a removed
// directory (docs/protocol/inode-lifetime.md).
#include <fcntl.h>
#include <sys/stat.h>

#include <utility>

#include "fs/impl.h"

namespace etcfs::fs {

void Filesystem::add_reference(Ino ino, Ino parent) {
  impl_->references.add(ino, parent, rt::now());
}

void Filesystem::forget(Ino ino, std::uint64_t lookups) {
  impl_->references.forget(ino, lookups);
  impl_->retainer.on_forget(ino);
}

// The kernel never sends an OPEN with O_PATH, so that flag marks the retainer's handles.
InodeRetainer::Files Core::retainer_files() {
  return {.open = [this](Ino ino) { return open_handle(ino, O_PATH, false).handle; },
          .close = [this](Handle handle) { (void)close_handle(handle); },
          .at_risk =
              [this](Ino ino) {
                const InodeRef file = this->cache.find_file(ino);
                return !file || file->rec.nlink == 0 ||
                       this->cache.file_lock(ino) == LockMode::kNone;
              },
          .open_by_user = [this](Ino ino) { return this->opens.open_by_user(ino); },
          .expect_free = [this] { return std::make_shared<block::Space::PendingFree>(d.space); },
          .announce_orphans =
              [this, running = TaskSet(lifecycle, pending)](const std::vector<Ino>& files) mutable {
                if (running.done() && !lifecycle.stopping())
                  running.start([this, files] { announce_orphans(files); });
              }};
}

// An inotify watch pins an inode until the kernel drops a name of it while it knows the link count
// to be zero. teach_size() makes both happen.
void Core::announce_orphans(const std::vector<Ino>& files) {
  constexpr Nanos kTimeout = 1s;
  const meta::RangeOp range{.key = d.keys.orphan(files.front()),
                            .end = d.keys.orphan(files.back()) + '\0',
                            .keys_only = true};
  const auto orphans = d.kv.range(range, Revision{}, rt::now() + kTimeout);
  if (!orphans) return;  // the retainer asks again
  for (const meta::KeyValue& orphan : orphans->kvs) {
    const auto ino = d.keys.parse_orphan(orphan.key);
    if (!ino || !std::binary_search(files.begin(), files.end(), *ino)) continue;
    const auto file = this->runner.lock_inode(Access::kRead, *ino, LockMode::kShared);
    if (file) d.kernel.teach_size(*ino, (*file)->size, rt::now() + kTimeout);
  }
}

}  // namespace etcfs::fs
