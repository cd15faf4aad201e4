// ArenaReleaser decides which arenas this node releases, and when that is safe. It closes an arena,
// waits for everything that uses it, and completes its discards before the release.
#pragma once

#include <cstdint>

#include "block/space/arena_ownership.h"
#include "block/space/deferred_free.h"
#include "block/space/discarder.h"
#include "block/space/local_writer.h"

namespace etcfs::block {

class ArenaReleaser {
 public:
  ArenaReleaser(const SpaceSession& session, Wakeup& wakeup, const Geometry& geometry,
                BlockAllocator& allocator, ArenaDirectory& directory, const DeferredFree& frees,
                const FreedInbox& inbox, RequestQueue& queue, ArenaOwnership& ownership,
                const LocalWriter& writer, Discarder& discarder)
      : session_(session),
        wakeup_(wakeup),
        geometry_(geometry),
        allocator_(allocator),
        directory_(directory),
        frees_(frees),
        inbox_(inbox),
        queue_(queue),
        ownership_(ownership),
        writer_(writer),
        discarder_(discarder) {}

  bool handing_over() const;  // see Space
  // Requests leave so many spare blocks here.
  void hold_back(std::uint64_t blocks) { held_back_ = blocks; }

  // These functions take the ownership lock.
  // Works on the request at the head of the queue, and replies when no more can be done for it.
  void serve_request();
  void release_damaged();
  void release_inherited();      // a part of them
  Result<std::uint64_t> trim();  // see Space

  // These functions require the ownership lock, and block.
  void release_idle(std::uint64_t awaited_blocks,
                    const std::function<bool(const OwnedArena&)>& needed);
  void release_all();  // at unmount, without waiting

 private:
  bool drain(const OwnedArena& arena);
  bool can_spare(const OwnedArena& arena) const;
  bool can_spare_inherited() const { return held_back_ == 0 || allocator_.has_spare(held_back_); }
  std::uint64_t closed_free_blocks() const;
  void close_least_needed(std::uint64_t blocks);
  void release_all_inherited();
  // These three return whether the request is complete.
  bool serve(std::uint64_t amount);
  bool serve_blocks(std::uint64_t blocks);
  bool serve_arena(ArenaNo n);
  Result<std::uint64_t> trim(std::span<const ArenaNo> arenas);

  const SpaceSession& session_;
  Wakeup& wakeup_;
  const Geometry& geometry_;
  BlockAllocator& allocator_;
  ArenaDirectory& directory_;
  const DeferredFree& frees_;
  const FreedInbox& inbox_;
  RequestQueue& queue_;
  ArenaOwnership& ownership_;
  const LocalWriter& writer_;
  Discarder& discarder_;
  SpaceRequest serving_, replied_;
  ArenaNo idle_cursor_;
  Time serving_since_{}, next_inherited_release_{};
  std::uint64_t served_blocks_ = 0, held_back_ = 0;
};

}  // namespace etcfs::block
