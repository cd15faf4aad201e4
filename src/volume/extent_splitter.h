// ExtentSplitter turns the extents of one file into x/ records as they arrive, unless they fit into
// the inode. The records have the form that a filesystem with the given features uses.
#pragma once

#include <functional>

#include "meta/schema/extent_records.h"

namespace etcfs::volume {

class ExtentSplitter {
 public:
  using Sink = std::function<Result<void>(meta::RecordStart, std::string value)>;  // may block
  ExtentSplitter(std::uint64_t features, Sink sink);

  // Both return only the errors of the sink. The extents must ascend.
  Result<void> add(meta::Extent extent);
  // Sets the inode's `extents`, `external_extents` and `external_blocks`.
  Result<void> finish(meta::Inode& inode);

 private:
  Result<void> append(meta::Extent extent);
  Result<void> end_record();

  const bool ranges_;
  const Sink sink_;
  std::vector<meta::Extent> pending_;
  meta::RecordStart start_;
  std::uint64_t end_ = 0;              // of the last record's last extent
  std::uint64_t external_blocks_ = 0;  // 0 while the extents fit into the inode
};

}  // namespace etcfs::volume
