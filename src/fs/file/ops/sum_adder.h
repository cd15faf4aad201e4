// SumAdder gives new sum blocks to committed data: if it has no sums, sums of the older kind, too
// many of them in etcd, or a sum block that is to move. The data stays where it is, so the
// snapshots that share it take no more space. See FileIo for the contracts.
#pragma once

#include <cstdint>

#include "fs/file/file_io.h"
#include "fs/file/writeback/writeback.h"

namespace etcfs::fs {

class SumAdder {
 public:
  struct Deps {
    meta::CommitStream& stream;
    const FileHost& host;
    ExtentStore& extents;
    const OverwritePolicy& policy;
    BlockIo& io;
    Checksummer& checksummer;
    Writeback& writeback;
  };
  explicit SumAdder(const Deps& deps) : d_(deps) {}

  Result<AddedSums> add(const InodeRef& inode, std::uint64_t first);
  // Moves the sum blocks of [first, end) that `which` selects. It needs loaded extents.
  Result<void> relocate(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                        const FileIo::Which& which);

 private:
  Result<void> while_clean(const InodeRef& inode, const std::function<Result<void>()>& body);
  Extents choose_runs(const InodeState& inode, std::uint64_t first, AddedSums& result) const;
  bool is_outdated(const meta::Checksums& sums) const;
  Result<void> add_to(InodeState& inode, const Extents& runs, bool convert);
  Result<void> write_sums(const InodeState& inode, const Extents& runs, bool convert,
                          WriteSet& set);

  const Deps d_;
};

}  // namespace etcfs::fs
