#include "fs/request/forced_sync.h"

namespace etcfs::fs {

void ForcedSync::commit(const InodeRef& pinned_file) {
  if (!covers(pinned_file->ino)) return;
  if (const Result<void> flushed = d_.io.flush(pinned_file))
    (void)d_.stream.sync();
  else
    d_.opens.note_failed_writeback(pinned_file->ino, flushed.error());
}

void ForcedSync::commit_all() {
  if ((!volumes_.empty() || all_) && d_.io.sync_all()) (void)d_.stream.sync();
}

}  // namespace etcfs::fs
