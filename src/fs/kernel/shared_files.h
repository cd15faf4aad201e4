// SharedFiles: the files that this node only reads, and whose lock another node has just taken or
// lowered. An O_RDWR descriptor of such a file bypasses the page cache. The kernel reports neither
// mmap(2) nor a store, so its cached pages would need the exclusive lock for each read.
#pragma once

#include <unordered_map>

#include "fs/cache/inode_state.h"
#include "fs/cache/maps.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class SharedFiles {
 public:
  SharedFiles(const OpenFileTable& opens, const cluster::SharingTuning& tuning, bool all)
      : opens_(opens), tuning_(tuning), all_(all) {}

  // Precedes the close of a program's descriptor.
  void note_closing(InodeState& file) {
    if (const auto shared = files_.find(file.ino); shared != files_.end())
      shared->second.opened_mappable |= opens_.may_be_mapped_writable(file.ino);
    const bool written = opens_.info(file.ino)->written + tuning_.recent > rt::now();
    file.kernel.closed_unwritten_ = written ? Time{} : rt::now();
  }
  // A file that is open for writing is no evidence: a stat may have lowered its lock, and a reader
  // soon stores an open reference.
  void note_lowered(const InodeState& file) {
    const Time now = rt::now();
    const OpenInfo* open = opens_.info(file.ino);
    const bool read = open && open->user_handles > 0
                          ? open->writers == 0 && open->written + tuning_.recent <= now
                          : file.kernel.closed_unwritten_ != Time{} &&
                                file.kernel.closed_unwritten_ + tuning_.recent > now;
    if (!read) return;
    sweep(files_, sweep_at_, [now](const auto& shared) { return shared.second.until <= now; });
    files_[file.ino] = {.until = now + tuning_.file_memory};
  }
  void note_written(Ino file) { files_.erase(file); }

  bool contains(Ino file) const {
    if (all_) return true;
    const auto shared = files_.find(file);
    return shared != files_.end() && rt::now() < shared->second.until;
  }
  // True if the file will probably be opened O_RDWR again. Pages that a downgrade leaves in the
  // kernel would make each such open take the exclusive lock back.
  bool expects_mappable_open(Ino file) const {
    const auto shared = files_.find(file);
    return shared != files_.end() && shared->second.opened_mappable;
  }

 private:
  struct Shared {
    Time until{};
    bool opened_mappable = false;  // since the lock was last lowered
  };

  const OpenFileTable& opens_;
  const cluster::SharingTuning& tuning_;
  const bool all_;  // FsOptions::direct_rdwr
  std::unordered_map<Ino, Shared> files_;
  std::size_t sweep_at_ = kLeastSweep;
};

}  // namespace etcfs::fs
