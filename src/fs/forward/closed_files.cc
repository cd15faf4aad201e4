#include "fs/forward/closed_files.h"

#include <utility>
#include <vector>

namespace etcfs::fs::forward {

InodeRef ClosedFiles::find_dirty(Ino file) const {
  if (!d_.cache.forwarding().is_served(file.family()) ||
      d_.cache.file_lock(file) != LockMode::kExclusive)
    return nullptr;
  const InodeRef inode = d_.cache.find_file(file);
  return inode && inode->rec().nlink > 0 && d_.io.is_dirty(*inode) ? inode : nullptr;
}

void ClosedFiles::add(Ino file) {
  if (!find_dirty(file) || d_.lifecycle.closed()) return;
  if (files_.empty())
    d_.lifecycle.spawn([this] {
      if (d_.lifecycle.sleep_for(d_.delay)) store();
    });
  files_.insert(file);
}

// After an error the data stays dirty, and the next flush reports it.
void ClosedFiles::store() {
  std::vector<InodeRef> dirty;
  for (const Ino file : std::exchange(files_, {}))
    if (InodeRef inode = find_dirty(file)) dirty.push_back(std::move(inode));
  const GatePass pass = d_.lifecycle.enter();
  if (dirty.empty() || !pass) return;
  auto pins = pin_all(d_.cache, dirty);
  (void)d_.io.flush_many(dirty);
  pins.clear();
  (void)d_.stream.sync();
}

}  // namespace etcfs::fs::forward
