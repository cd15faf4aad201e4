// PinKeeper brings the arenas up to date when snapshots come and go (docs/architecture/volumes.md).
// Space documents the functions.
#pragma once

#include "block/space/arena_ownership.h"

namespace etcfs::block {

class PinKeeper {
 public:
  PinKeeper(const SpaceSession& session, const Geometry& geometry, BlockAllocator& allocator,
            ArenaDirectory& directory, FreeMapStore& maps, ArenaOwnership& ownership)
      : session_(session),
        geometry_(geometry),
        allocator_(allocator),
        directory_(directory),
        maps_(maps),
        ownership_(ownership) {}

  void withhold_frees(bool revision_known);
  Result<void> stop_withholding();
  Result<void> reload(const PinChange& change);
  Result<void> recount_unowned(Revision since, const std::optional<std::set<ArenaNo>>& arenas);
  Result<bool> any_pinned(std::span<const DeviceRange> ranges);

 private:
  Result<std::map<NodeName, Epoch>> read_epochs() const;
  Result<bool> pins_exist();
  Result<void> load_inherited();
  Result<void> read_again(std::set<ArenaNo> arenas, const ArenaQuery& query);
  Result<void> recount_changed(Revision since, const std::optional<std::set<ArenaNo>>& arenas);
  Result<bool> recount(std::span<const ArenaNo> arenas) const;

  const SpaceSession& session_;
  const Geometry& geometry_;
  BlockAllocator& allocator_;
  ArenaDirectory& directory_;
  FreeMapStore& maps_;
  ArenaOwnership& ownership_;
  std::uint64_t reloads_ = 0;
  rt::Mutex recounting_;
  std::uint64_t recounts_begun_ = 0, last_full_recount_ = 0;
  std::optional<bool> pins_exist_;  // in any arena, since the last reload
};

}  // namespace etcfs::block
