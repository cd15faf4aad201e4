// ClusterPadder widens a write that changes the extents to its whole allocation clusters, so that
// each cluster is one extent and takes its further writes in place
// (docs/architecture/data-path.md). The *padding* is the file's present content, buffered like any
// other data. It is optional: without space, quota or a good read, the write stays as it is.
//
// The caller holds the file's lock from prepare() to add(), so the content cannot change.
#pragma once

#include <cstdint>
#include <map>
#include <vector>

#include "fs/file/buffer/overwrite_policy.h"
#include "fs/file/buffer/write_buffer.h"
#include "fs/file/ops/file_reader.h"

namespace etcfs::fs {

class ClusterPadder {
 public:
  struct Deps {
    const FileHost& host;
    const OverwritePolicy& policy;
    ReservationLedger& ledger;
    WriteBuffer& buffer;
    FileReader& reader;
  };
  explicit ClusterPadder(const Deps& deps) : d_(deps) {}

  struct Cluster {
    std::uint64_t first = 0, end = 0;  // it stops at the end of the file
    block::Buffer content;
  };
  using Padding = std::vector<Cluster>;

  // Before a write of the blocks [first, end), after which the file has `size` bytes. Waits for the
  // device, and for etcd only if `may_wait`.
  Padding prepare(const InodeState& inode, std::uint64_t first, std::uint64_t end,
                  std::uint64_t size, bool may_wait);
  // Directly after the write's bytes have become dirty. Does not block.
  void add(InodeState& inode, const Padding& padding);

  // Whether all of these blocks are buffered, or are data that takes writes in place.
  bool keeps_extents(const InodeState& inode, std::uint64_t first, std::uint64_t end) const {
    return parts_of(inode, first, end).runs.empty();
  }

 private:
  // The blocks for which keeps_extents() does not hold.
  struct Parts {
    struct Run {
      std::uint64_t first = 0, end = 0;
      bool needs_blocks = false;
    };
    std::vector<Run> runs;
    SpaceDemand demand;
  };

  Parts parts_of(const InodeState& inode, std::uint64_t first, std::uint64_t end) const;
  bool has_room(const InodeState& inode, SpaceDemand demand) const;
  bool obtain_room(const InodeState& inode, SpaceDemand demand);

  const Deps d_;
  std::map<VolumeId, Time> refused_until_;  // a write at a limit does not ask etcd each time
};

}  // namespace etcfs::fs
