// FileRevoker: the part of a lock release that stores the dirty data of files.
#pragma once

#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/kernel/coherence.h"
#include "fs/open/open_file_table.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

class FileRevoker final : public DirtyFiles {
 public:
  struct Deps {
    const meta::CommitStream& stream;
    FileIo& io;
    OpenFileTable& opens;
  };
  explicit FileRevoker(const Deps& deps) : d_(deps) {}

  void write_back(const LeavingFiles& files) override;
  // Waits for running operations and writes their data back.
  std::vector<Ino> finish(FamilyState& fam, const LockRelease& release,
                          const LeavingFiles& files) override;
  // Drops the cached data of the released files. Does not block.
  void forget(const FamilyState& fam, const LockRelease& release);

 private:
  std::vector<Ino> drop_unwritten(const LeavingFiles& files);

  const Deps d_;
};

}  // namespace etcfs::fs
