// Extents of a file as a sorted vector without overlaps: look up and change. Pure functions, no
// I/O. ExtentTree divides those of a fragmented file among such vectors.
#pragma once

#include <cstdint>
#include <span>
#include <vector>

#include "fs/types.h"
#include "meta/schema/records.h"

namespace etcfs::fs {

using Extents = std::vector<meta::Extent>;

// One stretch of the file that is mapped in one way.
struct MapRun {
  enum class Kind { kHole, kData, kUnwritten } kind = Kind::kHole;
  std::uint64_t blocks = 0;
  std::uint64_t device_block = 0;        // not for kHole
  bool borrowed = false;                 // see meta::Extent
  const meta::Extent* extent = nullptr;  // of which it is a part, until the map changes
};

// [file_block, file_block + blocks) gets this place, or becomes a hole.
struct MapChange {
  std::uint64_t file_block = 0, blocks = 0, device_block = 0;
  bool hole = false;
  bool unwritten = false;
  meta::Checksums sums;
  bool has_sum_block = false;  // the file owns it already, or gets it with an earlier change
  std::uint64_t end() const { return file_block + blocks; }
};

// The first extent that ends behind `block`.
Extents::const_iterator find_extent(const Extents& extents, std::uint64_t block);
// The extents that overlap [first, end).
std::span<const meta::Extent> extents_in(const Extents& extents, std::uint64_t first,
                                         std::uint64_t end);
// How `block` is mapped, and for how many blocks from there, at most up to `end` (> block).
MapRun map_at(const Extents& extents, std::uint64_t block, std::uint64_t end);
// SEEK_DATA and SEEK_HOLE in a file of `size` bytes. `run_at` works like map_at().
Result<std::uint64_t> seek_in(std::uint64_t size, std::uint64_t offset, SeekWhat what,
                              const std::function<MapRun(std::uint64_t, std::uint64_t)>& run_at);

// Applies changes that are sorted and do not overlap; neighbours that a change has touched are
// merged. Costs what lies between the first and the last change. Returns by how much the metadata
// usage of the extents has grown.
std::int64_t apply_changes(Extents& extents, std::span<const MapChange> changes);
// Drops everything from `block` on.
void cut_extents(Extents& extents, std::uint64_t block);
// The end of the last extent that holds data; what is only reserved may lie behind it.
std::uint64_t written_end(const Extents& extents);
// Sorted, not empty, not overlapping, within what a file can have?
bool valid_extents(const Extents& extents);

}  // namespace etcfs::fs
