// Geometry divides the filesystem into arenas, and knows how much of it this node's device shows.
#pragma once

#include <algorithm>
#include <cstdint>
#include <set>
#include <span>
#include <utility>
#include <vector>

#include "block/arena.h"

namespace etcfs::block {

// Appends `range`, or extends the last range if the two are adjacent.
inline void append_range(std::vector<DeviceRange>& ranges, DeviceRange range) {
  if (!ranges.empty() && ranges.back().end() == range.block) {
    ranges.back().blocks += range.blocks;
  } else {
    ranges.push_back(range);
  }
}

class Geometry {
 public:
  explicit Geometry(meta::Super super)
      : super_(std::move(super)),
        device_blocks_(super_.device_blocks),
        visible_blocks_(super_.device_blocks) {}

  std::uint64_t fs_blocks() const { return super_.device_blocks; }
  // Less than fs_blocks() while another node has seen the device grow and this one has not.
  std::uint64_t visible_blocks() const { return visible_blocks_; }
  std::uint64_t arena_blocks() const { return super_.arena_blocks; }
  std::uint32_t arena_count() const { return super_.arenas(); }

  bool exists(ArenaNo n) const { return n.v < arena_count(); }
  DeviceRange span(ArenaNo n) const { return arena_span(super_, n); }
  std::uint64_t capacity(ArenaNo n) const { return arena_capacity(super_, n); }
  DeviceRange visible_span(ArenaNo n) const {
    const DeviceRange all = span(n);
    return {all.block, std::clamp(visible_blocks_, all.block, all.end()) - all.block};
  }
  bool fully_visible(ArenaNo n) const { return span(n).end() <= visible_blocks_; }
  ArenaNo arena_of(std::uint64_t block) const {
    return ArenaNo{static_cast<std::uint32_t>(block / arena_blocks())};
  }

  // Splits the ranges at arena boundaries and calls fn(arena number, part).
  template <class Fn>
  void for_each_part(std::span<const DeviceRange> ranges, Fn fn) const {
    for (DeviceRange rest : ranges) {
      while (rest.blocks > 0) {
        const std::uint64_t blocks =
            std::min(rest.blocks, arena_blocks() - rest.block % arena_blocks());
        fn(arena_of(rest.block), DeviceRange{rest.block, blocks});
        rest = {rest.block + blocks, rest.blocks - blocks};
      }
    }
  }
  std::set<ArenaNo> arenas_of(std::span<const DeviceRange> ranges) const {
    std::set<ArenaNo> arenas;
    for_each_part(ranges, [&](ArenaNo n, DeviceRange) { arenas.insert(n); });
    return arenas;
  }

  // Takes effect with the next grow().
  void set_device_blocks(std::uint64_t blocks) { device_blocks_ = blocks; }
  // Returns whether fs_blocks() or visible_blocks() changed. Neither ever shrinks.
  bool grow(std::uint64_t blocks) {
    blocks = std::max(blocks, fs_blocks());
    const std::uint64_t visible = std::max(visible_blocks_, std::min(blocks, device_blocks_));
    if (blocks == fs_blocks() && visible == visible_blocks_) return false;
    super_.device_blocks = blocks;
    visible_blocks_ = visible;
    return true;
  }

  // The device has shrunk or changed its identity, so nothing may be reserved or written.
  bool wrong_device() const { return wrong_device_; }
  void set_wrong_device(bool wrong) { wrong_device_ = wrong; }

 private:
  meta::Super super_;
  std::uint64_t device_blocks_;
  std::uint64_t visible_blocks_;
  bool wrong_device_ = false;
};

}  // namespace etcfs::block
