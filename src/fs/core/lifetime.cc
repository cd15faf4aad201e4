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
  return {.open = [this](Ino ino) { return this->opener.open(ino, O_PATH, false).handle; },
          .close = [this](Handle handle) { (void)this->opener.close(handle); },
          .at_risk =
              [this](Ino ino) {
                const InodeRef file = this->cache.find_file(ino);
                return !file || file->rec.nlink == 0 ||
                       this->cache.file_lock(ino) == LockMode::kNone;
              },
          .open_by_user = [this](Ino ino) { return this->opens.open_by_user(ino); },
          .expect_free = [this] { return std::make_shared<block::Space::PendingFree>(d.space); },
          .announce_orphans = [this](const std::vector<Ino>& files) { announcer.start(files); }};
}

}  // namespace etcfs::fs
