// ClosedFiles: stores the data of the files that local programs have closed in a served family, as
// a borrower does when it returns them. Otherwise the next node's lookup would wait for the device
// and a commit.
#pragma once

#include <set>

#include "fs/cache/metadata_cache.h"
#include "fs/file/file_io.h"
#include "fs/lifecycle/lifecycle.h"

namespace etcfs::fs::forward {

class ClosedFiles {
 public:
  struct Deps {
    meta::CommitStream& stream;
    FileIo& io;
    Lifecycle& lifecycle;
    MetadataCache& cache;
    Nanos delay;  // so that several files share a commit
  };
  explicit ClosedFiles(const Deps& deps) : d_(deps) {}

  void add(Ino file);  // does not block

 private:
  InodeRef find_dirty(Ino file) const;
  void store();

  const Deps d_;
  std::set<Ino> files_;  // a fiber will store them
};

}  // namespace etcfs::fs::forward
