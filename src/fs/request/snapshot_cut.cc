#include "fs/request/snapshot_cut.h"

namespace etcfs::fs {

void SnapshotCut::commit(const InodeRef& pinned_file) {
  if (!covers(pinned_file->ino)) return;
  if (d_.io.flush(pinned_file))
    (void)d_.stream.sync();
  else if (!d_.stream.fenced())
    d_.opens.note_write_error(pinned_file->ino);
}

void SnapshotCut::commit_all() {
  if (volume_ && d_.io.sync_all()) (void)d_.stream.sync();
}

}  // namespace etcfs::fs
