// ReleasePolicy: chooses how much of a family's lock to keep when another node requests a part. It
// releases more than was requested where that saves a second handoff. It changes no state.
#pragma once

#include "cluster/sharing/sharing.h"
#include "fs/advisory/advisory.h"
#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class ReleasePolicy {
 public:
  struct Deps {
    FileIo& io;
    const cluster::Sharing& sharing;
    MetadataCache& cache;
    const OpenFileTable& opens;
    const Advisory& advisory;
  };
  explicit ReleasePolicy(const Deps& deps) : d_(deps) {}

  // See cluster::LockClient::choose_keep().
  LockModes choose_keep(Family f, const LockModes& held, const LockModes& most,
                        const LockModes& asked, bool spread) const;
  cluster::Pace pace(Family f) const;
  cluster::Pace file_pace(Family f, const FileModes& files) const;
  // Covers the files that are dirty or pinned, whose release may have to wait for the device.
  FileModes files_in_io(const FamilyState& fam) const;

 private:
  void release_with_directory(const FamilyState& fam, FileModes& keep) const;
  void share_with_reader(const FamilyState& fam, FileModes& keep) const;
  void yield_idle_files(const FamilyState& fam, LockMode asked, bool spread, LockModes& keep) const;
  std::vector<const InodeState*> candidates(const FamilyState& fam) const;
  bool busy(const InodeState& inode) const;
  bool is_active(const InodeState& inode) const;
  bool has_writer(const InodeState& inode) const;

  const Deps d_;
  const cluster::SharingTuning& tuning_ = d_.sharing.tuning();
};

}  // namespace etcfs::fs
