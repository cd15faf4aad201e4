// ClusterFallocator keeps fallocate(2) from splitting allocation clusters. It preallocates whole
// clusters, and writes zeros where a punched or zeroed range covers only a part of one. Whatever
// would need space that is not there is done exactly instead.
#pragma once

#include <cstdint>
#include <functional>

#include "fs/file/ops/file_writer.h"

namespace etcfs::fs {

class ClusterFallocator {
 public:
  struct Deps {
    const OverwritePolicy& policy;
    const ClusterPadder& padder;
    FileReader& reader;
    FileWriter& writer;
    WritebackScheduler& scheduler;
  };
  explicit ClusterFallocator(const Deps& deps) : d_(deps) {}

  // Carries out the request for exactly the bytes [from, to).
  using Exact = std::function<Result<void>(std::uint64_t from, std::uint64_t to)>;

  // Before the caller locks the file: waits for buffer space, and returns the cluster size in
  // bytes, or 0 if the request is to be exact.
  std::uint64_t prepare(const InodeRef& inode, const Allocation& request);
  // Needs the file's lock and the extents of the range. Leaves the size as it is. Blocks.
  Result<void> allocate(const InodeRef& inode, const Allocation& request, std::uint64_t cluster,
                        const Exact& exact);

 private:
  struct Bytes {
    std::uint64_t from = 0, to = 0;
  };

  Result<void> clear_part(const InodeRef& inode, Allocation::What what, Bytes part, Bytes cluster,
                          const Exact& exact);
  bool has_data_outside(const InodeState& inode, Bytes part, Bytes cluster);

  const Deps d_;
};

}  // namespace etcfs::fs
