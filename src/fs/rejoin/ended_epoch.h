// What passes from a fenced epoch to the next one of the same mount (docs/architecture/rejoin.md).
#pragma once

#include <deque>
#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/text.h"
#include "fs/advisory/host/directory_holders.h"
#include "fs/advisory/local_locks.h"
#include "fs/file/buffer/uncommitted_writes.h"
#include "fs/legacy.h"
#include "fs/rejoin/exclusive_names.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

struct EndedEpoch {
  struct End {
    Revision revision;  // 0: not known
    StepNo committed;   // the last step that reached etcd
  };
  struct Place {
    Ino directory;
    std::string path;  // for the log
  };

  Epoch epoch;
  std::optional<End> end;  // set by the first join that follows
  // Handles, locks and earlier losses. `files` lists the inodes that the changes concern.
  Legacy legacy;
  bool locks_known = true;  // false: the journal had no room for all of them
  LockOrigins lock_origins;
  DirectoryHolders directory_holders;
  std::vector<ExclusiveName> exclusive_names;

  // The acknowledged changes that may not have committed.
  std::vector<meta::KeptStep> steps;
  std::map<StepNo, ProcessRef> step_authors;  // the daemon has made the other steps
  std::deque<UncommittedWrite> writes;
  std::map<Ino, Place> places;
  // The locks under which they may have been made. Empty if the changes must not be repeated.
  std::optional<std::vector<ReleasedLocks>> released;

  // At most so many, to repeat the writes.
  std::uint64_t needed_blocks() const {
    std::uint64_t blocks = 0;
    for (const UncommittedWrite& write : writes) {
      for (const LegacySegment& segment : write.file.segments) blocks += segment.blocks;
      if (write.allocation && write.allocation->what != Allocation::What::kPunch)
        blocks += blocks_of(write.allocation->length) + 1;
    }
    return blocks;
  }

  std::string path_of(Ino ino) const {
    const auto place = places.find(ino);
    return place != places.end() ? place->second.path : unknown_path(ino);
  }
};

}  // namespace etcfs::fs
