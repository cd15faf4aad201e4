// UncommittedWrites keeps file data in memory from its writeback until its extents have committed.
// If the node is fenced in between, the blocks on the device belong to nobody, and the next epoch
// writes the data again (docs/architecture/rejoin.md).
#pragma once

#include <deque>
#include <optional>
#include <vector>

#include "fs/file/file_data.h"
#include "fs/legacy.h"
#include "fs/lifecycle/fanout.h"
#include "meta/commit_stream.h"

namespace etcfs::fs {

// One change of a file's data. Repeating it after it has committed does no harm.
struct UncommittedWrite {
  enum class Kind : std::uint8_t {
    kRepeatable,
    kUnrepeatable,
    kForwarded,  // it has only writes of other nodes, which repeat them
  };

  StepNo step;  // the change is durable once this step has committed
  LegacyFile file;
  std::optional<Allocation> allocation;  // if set, only `file.ino` is valid
  std::vector<block::Buffer> buffers;    // `file.segments` point into them
  Time since{};                          // when the oldest part of it was acknowledged
  bool unnamed = false;                  // the file had no link
  bool clears = false;                   // see Segment
  Kind kind = Kind::kRepeatable;
  Authors authors;
};

class UncommittedWrites {
 public:
  static constexpr StepNo kNever{UINT64_MAX};

  UncommittedWrites(meta::CommitStream& stream, LazyGroup& fibers, std::uint64_t limit_bytes)
      : stream_(stream), fibers_(fibers), limit_bytes_(limit_bytes) {}

  // Of the write set of this round, before its steps.
  static UncommittedWrite::Kind kind_of(const WriteReceipts& receipts, std::uint64_t round);

  // Blocks while more than the limit waits for a commit. kFenced.
  Result<void> wait_for_room();
  // Takes the buffers of a write set whose steps have been appended.
  void add(const InodeState& inode, WriteSet& set, std::uint64_t cut, std::uint64_t size,
           UncommittedWrite::Kind kind);
  void add(const InodeState& inode, const Allocation& allocation);
  // After a fence: takes the buffers of what the file has not written back. The caller then
  // discards the file's dirty state.
  void add_dirty(InodeState& inode);

  const std::deque<UncommittedWrite>& all();  // oldest first
  std::deque<UncommittedWrite> take();

 private:
  void push(StepNo step, const InodeState& inode, SegmentMap& segments, UncommittedWrite write);
  void drop_committed();
  void drop_committed_soon();

  meta::CommitStream& stream_;
  LazyGroup& fibers_;
  const std::uint64_t limit_bytes_;
  std::deque<UncommittedWrite> writes_;
  std::uint64_t bytes_ = 0;
  bool timer_running_ = false;
};

}  // namespace etcfs::fs
