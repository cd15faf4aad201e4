// FreeMapStore keeps the free maps of this node's arenas in etcd (amap/ and the count in arena/)
// equal to the allocator's published blocks. Each function changes both, without blocking.
//
// The values are whole map chunks. Callers must therefore append a step before they block, and
// append steps in the order in which they filled them.
#pragma once

#include <cstdint>
#include <set>
#include <span>
#include <string_view>
#include <vector>

#include "block/space/arena_directory.h"
#include "block/space/block_allocator.h"
#include "block/space/session.h"
#include "meta/schema/free_map.h"

namespace etcfs::block {

inline constexpr std::string_view kUsedBlocksShownFree =
    "a file has blocks that the map shows as free";

class FreeMapStore {
 public:
  FreeMapStore(const SpaceSession& session, Wakeup& wakeup, const Geometry& geometry,
               BlockAllocator& allocator, ArenaDirectory& directory)
      : session_(session),
        wakeup_(wakeup),
        geometry_(geometry),
        allocator_(allocator),
        directory_(directory) {}

  Result<ArenaMap> decode(ArenaNo n, std::span<const meta::KeyValue> chunks);  // or kCorrupt

  // After a change of pins: appends a step unless the arena retains as many blocks as `stored`.
  void store_retained(ArenaNo n, std::uint64_t stored);
  void publish(meta::Step& step, std::span<const DeviceRange> ranges);
  // Makes the parts pending, each of one arena, and returns them. If the map shows a block of a
  // part as free, it quarantines the arena and omits the part.
  std::vector<DeviceRange> unpublish(meta::Step& step, std::span<const DeviceRange> parts);
  void quarantine(meta::Step& step, ArenaNo n);
  std::size_t keys_touched(std::span<const DeviceRange> ranges) const;

  void set_features(std::uint64_t features) { features_ = features; }
  // The feature `full-chunks` is on: from now on, full chunks are listed and have no keys.
  void start_listing();
  // Deletes the keys that full chunks of owned arenas had before. Blocks, and requires the lock of
  // ArenaOwnership.
  void compact();
  bool needs_compaction() const { return listing_ && !uncompacted_.empty(); }

 private:
  bool lists(const ArenaMap& map, std::uint32_t chunk) const;
  bool touches_list(ArenaNo n, DeviceRange part) const;
  void put_changes(meta::Step& step, std::span<const DeviceRange> parts,
                   const std::set<ArenaNo>& relisted);
  void put_chunk(meta::Step& step, ArenaNo n, std::uint32_t c);
  void report_free(meta::Step& step, ArenaNo n, DeviceRange part);
  void put_list(meta::Step& step, ArenaNo n);
  void put_summary(meta::Step& step, ArenaNo n);
  void assert_not_in_other_step(ArenaNo n, std::uint32_t chunk);

  const SpaceSession& session_;
  Wakeup& wakeup_;
  const Geometry& geometry_;
  BlockAllocator& allocator_;
  ArenaDirectory& directory_;
  std::uint64_t features_ = 0;
  bool listing_ = false;
  std::set<ArenaNo> uncompacted_;  // may have keys for full chunks
  // The chunks put into any step since the stream took step `appended_`.
  std::vector<std::pair<ArenaNo, std::uint32_t>> unappended_;
  StepNo appended_;
};

}  // namespace etcfs::block
