// Reads the maps, pins and freed/ keys of several arenas with one request.
#pragma once

#include <optional>
#include <span>
#include <vector>

#include "block/space/block_allocator.h"
#include "block/space/session.h"

namespace etcfs::block {

inline constexpr std::size_t kRangesPerArena = 3;  // for SpaceSession::batch_size()

// What to read. The pins are always read.
struct ArenaQuery {
  bool map = false, freed = false;
  bool creation = false;             // what the snapshot that is being created needs
  std::optional<SnapshotId> oldest;  // omits the pin/ records of older snapshots
};

struct ArenaRecords {
  ArenaNo number;
  meta::RangeReply map, freed;
  std::optional<ArenaPins> pins;  // absent if they are damaged
};

// All records are of one revision. Aborts a snapshot whose revision has been compacted. Blocks.
Result<std::vector<ArenaRecords>> read_arenas(const SpaceSession& session, const Geometry& geometry,
                                              std::span<const ArenaNo> arenas,
                                              const ArenaQuery& query);

}  // namespace etcfs::block
