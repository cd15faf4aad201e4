// ListingOps: opendir and readdir. Offsets contain cookies, which are never reused in a directory,
// so a listing continues at the right place after any change. Cookies 1 and 2 follow "." and "..".
#pragma once

#include <cstdint>

#include "fs/bodies/listing_body.h"
#include "fs/kernel/coherence.h"
#include "fs/lifetime/file_opener.h"
#include "fs/load/listing_anchors.h"
#include "fs/request/mount_point.h"
#include "fs/request/operation_runner.h"
#include "fs/routing/router.h"

namespace etcfs::fs {

class ListingOps {
 public:
  struct Deps {
    KernelCoherence& kernel;
    ListingBody& body;
    MetadataCache& cache;
    OperationRunner& runner;
    MountPoint& mount_point;
    FileOpener& opener;
    ListingAnchors& anchors;
    Router& router;
  };
  explicit ListingOps(const Deps& deps) : d_(deps) {}

  Result<OpenReply> opendir(Ino ino);
  Result<void> readdir(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill);

 private:
  Result<OpenReply> opendir_here(Ino ino);
  Result<void> readdir_here(Ino ino, std::uint64_t offset, bool plus, const DirFiller& fill);
  // Lists a completely cached directory, with attributes for the inodes that are cached.
  void fill_from(FamilyState& dir, std::uint64_t offset, bool plus, const DirFiller& fill);

  const Deps d_;
};

}  // namespace etcfs::fs
