// FileRevoker: the part of a lock release that stores the dirty data of files. If the device
// stalls, it takes the files that need it out of the release, so that the rest can move.
#pragma once

#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/handoff/release_policy.h"
#include "fs/kernel/coherence.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/open/open_file_table.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class FileRevoker final : public DirtyFiles {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    cluster::LockService& locks;
    FileIo& io;
    Lifecycle& lifecycle;
    const LeaseMonitor& lease;
    OpenFileTable& opens;
    const ReleasePolicy& policy;
  };
  explicit FileRevoker(const Deps& deps) : d_(deps) {}

  void write_back(const FamilyState& fam, const LockRelease& release, LeavingFiles files) override;
  // Waits for running operations and writes their data back.
  std::vector<Ino> finish(FamilyState& fam, const LockRelease& release,
                          LeavingFiles files) override;
  void note_stall(const FamilyState& fam) override;
  // Drops the cached data of the released files. Does not block.
  void forget(const FamilyState& fam, const LockRelease& release);

 private:
  std::vector<InodeRef> dirty_files(const LeavingFiles& files) const;
  // write_back(); returns whether the thin pool below the device has refused data.
  bool write_back_finds_full(const FamilyState& fam, const LockRelease& release,
                             LeavingFiles files);
  std::vector<Ino> drop_unwritten(const LeavingFiles& files);

  const Deps d_;
};

}  // namespace etcfs::fs
