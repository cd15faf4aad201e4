// WriteSetCommitter ends a write set after the device flush. It commits the blocks that are durable
// and leave a valid file, and makes the others dirty again.
#pragma once

#include <cstdint>
#include <vector>

#include "fs/file/buffer/uncommitted_writes.h"
#include "fs/file/buffer/write_buffer.h"
#include "fs/file/device/read_cache.h"
#include "fs/file/extents/extent_store.h"
#include "fs/file/writeback/checksummer.h"

namespace etcfs::fs {

// How much of a write set can be committed.
struct CommitBounds {
  bool failed = false;                       // a block that the file still needs was not written
  bool truncates = false;                    // the commit includes the pending truncate
  bool tail_failed = false;                  // the partial block at old_size was not rewritten
  std::uint64_t old_size = 0, new_size = 0;  // old_size is after the truncate
  std::uint64_t end_block = 0;               // blocks from here on must wait

  static CommitBounds of(const InodeState& inode, const WriteSet& set);
};

class WriteSetCommitter {
 public:
  struct Deps {
    block::Space& space;
    ExtentStore& extents;
    WriteBuffer& buffer;
    ReservationLedger& ledger;
    ReadCache& cache;
    UncommittedWrites& uncommitted;
    Checksummer& checksummer;
  };
  explicit WriteSetCommitter(const Deps& deps) : d_(deps) {}

  // Precedes commit(). Blocks.
  Result<void> wait_for_room() { return d_.uncommitted.wait_for_room(); }

  // Both destroy the set, which is the file's oldest. The caller holds the file's commit turn.
  // Returns `failure` after a device error, and kRetry if data or a truncate had to wait. May
  // block.
  Result<void> commit(const InodeRef& inode, WriteSet& set, Nanos min_times_age,
                      Reason failure = Reason::kIo);
  void abort(const InodeRef& inode, WriteSet& set);  // commits nothing
  void drop_withdrawn(const WriteSet& set);          // after its device requests have ended

 private:
  struct Split {
    std::vector<MapChange> changes;
    bool withheld = false;  // some data must be written again
  };

  Split split(InodeState& inode, const WriteSet& set, std::uint64_t end_block);

  const Deps d_;
};

}  // namespace etcfs::fs
