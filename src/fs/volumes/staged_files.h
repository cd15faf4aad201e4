// StagedFiles: the two unlinked files in which a client hands over a restored volume
// (ControlOperation::kRestoreVolume).
#pragma once

#include <map>

#include "block/block_set.h"
#include "fs/file/extent_map.h"
#include "fs/request/operation_runner.h"
#include "volume/manifest.h"
#include "volume/sum_separator.h"

namespace etcfs::fs {

class StagedFiles {
 public:
  struct Deps {
    FileIo& io;
    MetadataCache& cache;
    OperationRunner& runner;
    const block::ExtentReader& reader;
  };
  StagedFiles(const Deps& deps, Ino data, Ino manifest)
      : d_(deps), data_(data), manifest_(manifest) {}

  // Commits the data, and opens the manifest, which must not outlive this object. Blocks.
  Result<std::unique_ptr<volume::Manifest>> open();

  using Sink = std::function<Result<void>(meta::Extent)>;
  // Passes on the extents that hold these blocks of the data file. Each may be used only once.
  // May block.
  Result<void> place(Ino file, const meta::Extent& staged, const Sink& out);
  // In the body of an operation: takes all blocks from the data file, which must be unchanged.
  Result<void> hand_over(Attempt& a, Transaction& txn);

 private:
  Result<InodeRef> lock(Ino ino) const;
  Result<Extents> data_extents() const;
  Result<std::string> read_manifest(std::uint64_t offset, std::size_t length) const;

  const Deps d_;
  const Ino data_, manifest_;
  Extents extents_;
  block::BlockSet used_;  // blocks of the data file
  std::uint64_t unused_ = 0;
  rt::Pacer pacer_;
  volume::SumSeparator sums_{d_.reader};
};

}  // namespace etcfs::fs
