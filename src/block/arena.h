// Arena: geometry of arenas and the free map of one that this node owns, in memory. Pure: no I/O.
//
// Each block has two bits. `used`: not to be given out (published, allocated, or freed but not yet
// safe to reuse); `published`: what amap/<n>/<chunk> shows once the last appended step has
// committed. The free blocks are those with neither. Block 0 of the device holds its identity and,
// like blocks beyond the end of the device in a last, partial arena, is `used` for ever and never
// `published`.
//
// A record arena/<n> that is absent means: nobody's, and all of it free.
#pragma once

#include <array>
#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "block/chunked_bits.h"
#include "meta/schema/records.h"

namespace etcfs::block {

using meta::DeviceRange;

inline constexpr std::uint64_t kIdentityBlocks = 1;  // at the start of the device, never allocated

// The blocks of arena n that exist, and how many of them can hold file data.
DeviceRange arena_span(const meta::Super& super, ArenaNo n);
std::uint64_t arena_capacity(const meta::Super& super, ArenaNo n);
std::uint32_t arena_chunks(const meta::Super& super, ArenaNo n);  // amap chunks

// Requests of this size or more are kept in one run, or else in runs of kLongRunBlocks.
inline constexpr std::uint64_t kLargeRequestBlocks = 16;
inline constexpr std::uint64_t kLongRunBlocks = 256;
// The free blocks in wholly free, aligned units of 256 KiB, and in those of 1 MiB.
using ContiguousBlocks = std::array<std::uint64_t, 2>;

class ArenaMap {
 public:
  // span: the blocks of the arena; its first block is a multiple of kArenaChunkBlocks.
  explicit ArenaMap(DeviceRange span);

  // --- loading: amap chunk `chunk` from etcd. kCorrupt: wrong length, or a bit for a block that
  // cannot be published. Chunks that are not loaded are all free.
  Result<void> load_chunk(std::uint32_t chunk, std::string_view bits);

  // --- numbers
  DeviceRange span() const { return span_; }
  std::uint32_t chunk_count() const { return static_cast<std::uint32_t>(used_.chunks()); }
  std::uint64_t capacity() const { return capacity_; }
  std::uint64_t free_blocks() const { return free_; }  // to be given out now
  std::uint64_t published_blocks() const { return published_count_; }
  std::uint64_t unpublished_blocks() const { return capacity_ - published_count_; }
  bool wholly_free() const { return free_ == capacity_; }
  const ContiguousBlocks& contiguous_blocks() const { return contiguous_; }

  // --- giving out: marks blocks used
  bool is_free(std::uint64_t block) const { return !used_.test(block - span_.block); }
  std::uint64_t free_run(std::uint64_t block, std::uint64_t most) const;  // its length; may be 0
  std::uint64_t last_free_block() const;                                  // free_blocks() > 0
  void withdraw(DeviceRange range) { take(range.block - span_.block, range.blocks); }  // all free
  // The free run that begins at `block` (which is free), at most `most` blocks.
  DeviceRange take_at(std::uint64_t block, std::uint64_t most);
  // One run of exactly `blocks` if there is one, the next behind the last one given out; else
  // empty. A multiple of kLargeRequestBlocks is aligned if the free run has room for that.
  DeviceRange take_run(std::uint64_t blocks);
  // No free run is longer than this.
  std::uint64_t run_bound() const { return run_bound_; }
  void measure_runs() { run_bound_ = find_run(0, UINT64_MAX).length; }  // makes that exact
  // The device has grown, and the last arena with it: now of `blocks` blocks, the new ones free.
  void extend(std::uint64_t blocks);
  // Used, unpublished blocks become free. Pinned ones stay used until they are unpinned.
  void give_back(DeviceRange range);

  // --- the blocks that snapshots need. These functions may change free_blocks().
  void pin(DeviceRange range) { keep(pinned_, range); }
  void set_pins(std::span<const DeviceRange> ranges);
  // A held block is withheld like a pinned one, but may be overwritten in place. A snapshot that is
  // being created holds the blocks of all volumes, until its pins are known.
  void hold(DeviceRange range) { keep(held_, range); }
  void hold_published();
  void drop_holds();
  bool has_pins() const { return !pinned_.empty(); }
  bool is_pinned(std::uint64_t block) const {
    return has_pins() && pinned_.test(block - span_.block);
  }
  // How many leading blocks of `range` are all pinned, or all not.
  std::uint64_t uniformly_pinned(DeviceRange range) const;
  std::uint64_t retained_blocks() const { return retained_count_; }  // pinned or held, unpublished
  bool all_withheld(DeviceRange range) const;  // nothing but pins keeps the blocks from being free
  void adopt(DeviceRange range);               // gives withheld blocks out; they stay pinned

  // --- the published map. publish: used, unpublished blocks. unpublish: how many of the blocks
  // were published; they stay used.
  void publish(DeviceRange range);
  std::uint64_t unpublish(DeviceRange range);
  bool all_published(DeviceRange range) const;
  // Published blocks that are reserved for a file and not written yet. unpublish() forgets them.
  void set_unwritten(DeviceRange range, bool unwritten);
  std::uint64_t unwritten_blocks() const { return unwritten_count_; }
  std::uint32_t chunk_of(std::uint64_t block) const {
    return static_cast<std::uint32_t>((block - span_.block) >> meta::kArenaChunkShift);
  }
  std::string chunk_bits(std::uint32_t chunk) const;  // of the published map, as amap has them
  bool chunk_empty(std::uint32_t chunk) const { return published_.ones(chunk) == 0; }
  bool chunk_full(std::uint32_t chunk) const {
    return published_.ones(chunk) == meta::kArenaChunkBlocks;
  }

 private:
  struct Run {
    std::uint64_t at = 0, length = 0;  // relative to the arena
  };
  Run find_run(std::uint64_t from, std::uint64_t want) const;
  std::uint64_t bound_of_run_around(DeviceRange range) const;
  std::uint64_t kept(std::uint64_t word) const {
    return (pinned_.empty() ? 0 : pinned_[word]) | (held_.empty() ? 0 : held_[word]);
  }
  void keep(ChunkedBits& bits, DeviceRange range);
  void free_unkept();
  void set_used(std::uint64_t word, std::uint64_t value);
  void mark_free(std::uint64_t word, std::uint64_t mask);
  void mark_used(std::uint64_t at, std::uint64_t length);
  DeviceRange take(std::uint64_t at, std::uint64_t length);
  void move_cursor(std::uint64_t at) { cursor_ = at < span_.blocks ? at : 0; }

  DeviceRange span_;
  std::uint64_t capacity_ = 0, free_ = 0, published_count_ = 0;
  ContiguousBlocks contiguous_{};
  std::uint64_t cursor_ = 0;  // where the next search begins
  std::uint64_t run_bound_ = 0;
  std::uint64_t unwritten_count_ = 0, retained_count_ = 0;
  // Empty without pins. Withheld blocks are used only because of a pin or a hold.
  ChunkedBits pinned_, held_, withheld_;
  ChunkedBits used_, published_, unwritten_;  // the last one is empty while there are none
};

}  // namespace etcfs::block
