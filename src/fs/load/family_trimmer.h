// FamilyTrimmer: drops the idle files and entries of large families from the cache, in slices,
// while this node keeps their locks. It drops only what etcd has and the kernel has not, so a later
// load returns the same and a release has nothing to do for it. All members block.
#pragma once

#include <cstddef>
#include <functional>
#include <vector>

#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/load/metadata_loader.h"
#include "fs/open/open_file_table.h"

namespace etcfs::fs {

class FamilyTrimmer {
 public:
  struct Deps {
    KernelCoherence& kernel;
    meta::CommitStream& stream;
    FileIo& io;
    const Lifecycle& lifecycle;
    MetadataCache& cache;
    const OpenFileTable& opens;
    const MetadataLoader& loader;
  };
  explicit FamilyTrimmer(const Deps& deps) : d_(deps) {}

  void limit_files(std::size_t cached_inodes);
  void limit_names();
  // Leaves few files to the steps of the release that must not yield.
  void before_release(const FamilyState& fam, const LockRelease& release);

 private:
  std::vector<Family> least_recently_used() const;
  std::size_t name_bytes() const;
  bool is_idle(const InodeState& file, Time since) const;
  // Advances `range.first` by a slice. False if there is nothing more to do.
  bool trim_slice(Family f, meta::FileRange& range,
                  const std::function<bool(const InodeState&)>& chosen);

  const Deps d_;
};

}  // namespace etcfs::fs
