// BufferedData: the bytes of one regular file that are in memory. Only WriteBuffer adds, removes or
// moves segments.
//
// Bytes live in segments of whole blocks. A block stands in at most one segment of dirty();
// write-back moves segments into a WriteSet, where they are stable until they are published: a
// writer who comes meanwhile makes a new segment that hides the old one. Looking up a block goes
// from new to old: dirty, the write sets from the youngest to the oldest, the published extents
// below a pending cut, else zeros.
//
// The block that holds the end of the file has zeros behind the end as long as it is in dirty();
// anywhere else (a write set, the device) anything may stand there. So whatever makes the file
// longer makes that block dirty first.
#pragma once

#include <bitset>
#include <cstdint>
#include <list>
#include <map>
#include <span>
#include <utility>
#include <vector>

#include "base/memory_file.h"
#include "block/device.h"
#include "block/sum_table.h"
#include "fs/cache/inode_state.h"
#include "fs/durability/processes.h"

namespace etcfs::fs {

// Where a part of a segment is written to.
struct Piece {
  std::uint32_t offset = 0, blocks = 0;  // within the segment
  std::uint64_t device_block = 0;
  bool in_place = false;  // over published bytes
  bool unwritten =
      false;  // in blocks that the file has reserved; neither: allocated for this write
  bool failed = false;
  bool is_new() const { return !in_place && !unwritten; }
  std::uint32_t end() const { return offset + blocks; }
};

inline constexpr std::uint32_t kSegmentBlocks = 256;  // at most

struct Segment {
  std::uint64_t first = 0;   // file block
  std::uint32_t blocks = 0;  // in use; a cut shortens it
  std::uint32_t fresh = 0;   // blocks that have no other place yet, for st_blocks and the quota
  bool reserved = false;     // holds one reserved block of Space for each of its blocks
  bool relocated = false;    // to a new place, wherever it has been
  bool moves = false;        // in a write set: some piece is not over published bytes
  bool clears = false;       // it has zeros that stand for a punched or zeroed range
  std::bitset<kSegmentBlocks> padding;  // blocks that no program has written (see ClusterPadder)
  block::Buffer buffer;
  std::vector<Piece> pieces;        // in a write set: all that is written, cut or not
  std::vector<std::uint32_t> sums;  // of the blocks of the pieces, or empty
  meta::SumKind sum_kind = meta::SumKind::kCrc32c;
  Kept kept;                // so that a successor of this process finds the bytes
  Ino ino;                  // with it …
  std::uint64_t order = 0;  // … of two that have a block the higher one has the newer bytes

  Segment() = default;
  Segment(Segment&&) = default;
  ~Segment() {  // the record refers to the memory until it has gone itself
    if (kept && buffer)
      kept.file()->bury({buffer.give_away(), buffer.size(), &block::Buffer::release});
  }

  std::uint64_t end() const { return first + blocks; }
  std::uint32_t capacity() const {
    return static_cast<std::uint32_t>(buffer.size() >> kBlockShift);
  }
  std::byte* at(std::uint64_t block) { return buffer.data() + ((block - first) << kBlockShift); }
  const std::byte* at(std::uint64_t block) const {
    return buffer.data() + ((block - first) << kBlockShift);
  }
};
using SegmentMap = std::map<std::uint64_t, Segment>;  // by first block

bool only_moves(const SegmentMap& map);  // it has segments, and all are relocated
const Segment* find_segment(const SegmentMap& map, std::uint64_t block);
inline Segment* find_segment(SegmentMap& map, std::uint64_t block) {
  return const_cast<Segment*>(find_segment(std::as_const(map), block));
}

// A sum block that is written together with a write set.
struct NewSumBlock {
  meta::SumBlock place;
  block::SumTable table{};
  block::Buffer bytes;
  bool failed = false;
};

// What one write-back took of the file.
struct WriteSet {
  std::uint64_t round = 0;
  std::uint64_t size = 0;  // to be published with it; a cut lowers it
  std::uint64_t limit_block =
      UINT64_MAX;  // an older set failed: nothing from here on goes out before it
  std::uint64_t most_size = UINT64_MAX;  // an older set could not rewrite the block with the end
  bool whole = false;                    // it has taken all that was dirty
  bool truncates = false;                // a cut was pending when it was taken
  bool write_again = false;              // it failed, but the device works again
  bool withdrawn = false;                // see WriteBuffer::withdraw()
  Time changed_since = Time::max();      // see BufferedData
  Authors authors;
  SegmentMap segments;
  std::map<std::uint64_t, NewSumBlock> sum_blocks;  // by the file block of slot 0

  void fail_all() {
    for (auto& [first, sums] : sum_blocks) sums.failed = true;
    for (auto& [first, segment] : segments)
      for (Piece& piece : segment.pieces) piece.failed = true;
  }
};

// About how much of a file one write set takes. Placing its segments holds the event loop.
struct WriteSetLimit {
  std::uint64_t bytes = UINT64_MAX;
  std::size_t segments = SIZE_MAX;
};

class BufferedData {
 public:
  // Bytes of `block` in memory and for how many blocks from there, or null and for how many blocks
  // there are none; at most up to `end`. with_dirty = false: write sets only.
  struct MemoryRun {
    const std::byte* data = nullptr;
    std::uint64_t blocks = 0;
  };
  MemoryRun memory_at(std::uint64_t block, std::uint64_t end, bool with_dirty = true) const;
  // True if a write set on its way gives `block` a new place; `end` is lowered to where that
  // changes.
  bool moving(std::uint64_t block, std::uint64_t& end) const;
  bool dirty_while_moving() const;  // moving() holds for a dirty block

  const SegmentMap& dirty() const { return dirty_; }
  const std::list<WriteSet>& sets() const { return sets_; }  // oldest first
  bool empty() const { return dirty_.empty() && sets_.empty(); }
  bool is_dirty(std::uint64_t block) const { return find_segment(dirty_, block); }
  // Where the next dirty segment after `block` begins, at most `end`.
  std::uint64_t next_dirty(std::uint64_t block, std::uint64_t end) const;
  // The next write set takes the dirty segments before this block. UINT64_MAX if it takes all.
  std::uint64_t next_set_end(WriteSetLimit limit) const;
  std::uint64_t dirty_blocks() const { return dirty_blocks_; }
  std::uint64_t fresh_blocks() const { return fresh_blocks_; }  // see Segment; with write sets

  // The bytes from `block` to the end of its dirty segment, for a write that stops before block
  // `end`. Empty if it is not dirty.
  std::span<std::byte> writable(std::uint64_t block, std::uint64_t end);
  // After a fence, the caller may take the buffers. WriteBuffer::discard() must follow.
  SegmentMap& salvage() { return dirty_; }

  bool listed() const { return listed_; }  // in WriteBuffer::dirty_files()
  Time listed_since() const { return listed_since_; }
  // Of the oldest change that no write set has taken.
  Time changed_since() const { return changed_since_; }
  const Authors& authors() const { return authors_; }  // of the changes since then
  // With unstored times: of the first change of the timestamps that has not committed.
  Time times_since() const { return times_since_; }

 private:
  friend class WriteBuffer;

  SegmentMap dirty_;
  std::list<WriteSet> sets_;
  std::uint64_t dirty_blocks_ = 0, fresh_blocks_ = 0;
  bool listed_ = false;
  std::list<InodeRef>::iterator place_;
  Time listed_since_{}, changed_since_ = Time::max(), times_since_{};
  Authors authors_;
  Kept journaled_;  // the size, truncate and times, while something has not committed
};

}  // namespace etcfs::fs
