// The parts of Space and their connections. Only space.cc includes this.
#pragma once

#include <optional>
#include <utility>

#include "block/space.h"
#include "block/space/arena_follower.h"
#include "block/space/arena_releaser.h"
#include "block/space/pin_keeper.h"
#include "block/space/run_supplier.h"
#include "block/space/space_requester.h"
#include "block/space/summary_watch.h"
#include "block/space/watch_throttle.h"
#include "meta/recovering_watch.h"

namespace etcfs::block {

// Each class depends only on those declared before it.
struct Space::Impl {
  Impl(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard, meta::CommitStream& stream,
       meta::Super super)
      : session(kv, keys, guard, stream), geometry(std::move(super)) {}
  ~Impl() {
    if (group) group->kill();
    if (watcher) watcher->kill();
  }

  void background();
  void throttle_watch();
  Result<void> recover_watch();
  void dispatch(const meta::WatchBatch& batch);
  void merge_freed();
  Result<void> reserve(std::uint64_t blocks, std::uint64_t headroom, SpaceRequester::From from);
  void note_request(std::uint64_t blocks) {
    if (allocator.running_low()) wakeup.signal();
    runs.note_request(blocks);
  }

  SpaceSession session;
  Wakeup wakeup;
  Geometry geometry;
  LocalWriter writer;
  BlockAllocator allocator{geometry};
  ArenaDirectory directory{session, geometry, allocator};
  SummaryWatch summaries{session, directory};
  FreeMapStore maps{session, wakeup, geometry, allocator, directory};
  DeferredFree frees{session, wakeup, geometry, allocator, maps};
  FreedInbox inbox{session, geometry, allocator, maps, frees};
  RequestQueue queue{session, wakeup};
  ArenaOwnership ownership{session, wakeup, geometry, allocator, directory, maps, inbox, queue};
  SpaceRequester requester{session, wakeup, geometry,  allocator, directory,
                           inbox,   queue,  ownership, writer};
  ArenaFollower follower{session, geometry, queue, ownership, requester};
  RunSupplier runs{wakeup, geometry, allocator, directory, queue, ownership};
  Discarder discarder{session, geometry, allocator};
  ArenaReleaser releaser{session, wakeup, geometry,  allocator, directory, frees,
                         inbox,   queue,  ownership, writer,    discarder};

  PinKeeper pins{session, geometry, allocator, directory, maps, ownership};

  std::function<bool()> read_only = [] { return false; };
  std::map<VolumeId, InPlace> restricted;
  bool restoring = false;  // see restored()
  bool continues_epoch = false;
  bool resuming() const { return restoring && continues_epoch; }
  Time growth_seen_by{};  // unless this host has not rescanned the device
  std::optional<rt::Group> group, watcher;
  WatchThrottle throttle;
  Revision delivered;            // by the watch
  std::optional<Time> watch_at;  // the end of its pause
  // One watch covers freed/, gave/ and give/, so their events arrive in commit order.
  meta::RecoveringWatch watch{
      session.kv(), session.keys().space_news(), session.keys().space_news_end(),
      [this](const meta::WatchBatch& batch) { dispatch(batch); }, [this] { wakeup.signal(); }};
};

}  // namespace etcfs::block
