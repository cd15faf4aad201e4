// PinKeeper brings the arenas up to date when snapshots come and go (docs/architecture/volumes.md).
// All functions block. Space documents them.
#pragma once

#include "block/space/arena_ownership.h"

namespace etcfs::block {

class PinKeeper {
 public:
  PinKeeper(const SpaceSession& session, const Geometry& geometry, const BlockAllocator& allocator,
            ArenaDirectory& directory, FreeMapStore& maps, ArenaOwnership& ownership)
      : session_(session),
        geometry_(geometry),
        allocator_(allocator),
        directory_(directory),
        maps_(maps),
        ownership_(ownership) {}

  void withhold_frees();
  Result<void> reload(bool only_added);
  Result<void> recount_unowned(Revision since);
  Result<bool> any_pinned(std::span<const DeviceRange> ranges);

 private:
  Result<std::map<NodeName, Epoch>> read_epochs() const;
  Result<bool> pins_exist();
  Result<void> recount_changed(Revision since);
  Result<bool> recount(ArenaNo n, ArenaDirectory::Record record) const;

  const SpaceSession& session_;
  const Geometry& geometry_;
  const BlockAllocator& allocator_;
  ArenaDirectory& directory_;
  FreeMapStore& maps_;
  ArenaOwnership& ownership_;
  std::map<std::pair<ArenaNo, Time>, KnownPins> known_;  // by the time of the claim
  std::uint64_t reloads_ = 0;
  rt::Mutex recounting_;
  std::uint64_t recounts_begun_ = 0, last_full_recount_ = 0;
  std::optional<bool> pins_exist_;  // in any arena, since the last reload
};

}  // namespace etcfs::block
