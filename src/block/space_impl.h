// Inside of Space: only src/block/space*.cc include this.
//
// Who may do what with an arena follows from its record in etcd, which only its owner changes once
// it owns it: claimed by a guarded transaction outside the stream that compares the record's
// mod_revision, from then on changed by steps of the stream only, up to and including the step that
// gives it back.
//
// freed/<n>/<unique>: unique is "<node>.<epoch>.<number>", with ".r" behind it while reads that
// began before the free may still be under way on the node that freed: the owner merges such a key
// only when it has been renamed, or when that epoch is over (I8 across nodes).
#pragma once

#include <algorithm>
#include <deque>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <string>
#include <tuple>
#include <utility>
#include <vector>

#include "base/assert.h"
#include "base/log.h"
#include "block/arena.h"
#include "block/overwrite_reserve.h"
#include "block/space.h"
#include "block/space/arena_directory.h"
#include "block/space/arena_ownership.h"
#include "block/space/block_allocator.h"
#include "block/space/deferred_free.h"
#include "block/space/evacuation.h"
#include "block/space/free_map_store.h"
#include "block/space/freed_inbox.h"
#include "block/space/geometry.h"
#include "block/space/local_writer.h"
#include "block/space/request_queue.h"
#include "block/space/session.h"
#include "block/space/space_requester.h"
#include "rt/rt.h"

namespace etcfs::block {

struct Space::Impl {
  Impl(meta::Kv& kv_in, const meta::Keys& keys_in, const meta::Guard& guard_in,
       meta::CommitStream& stream_in, meta::Super super_in);
  ~Impl();

  // --- space.cc
  void wake_if_low() {
    if (allocator.running_low()) wakeup.signal();
  }

  // --- space_claim.cc. All block but the first two.
  Result<meta::RangeReply> must_range(const meta::RangeOp& op, Revision at = {});

  // --- space_share.cc. The first six do not block.
  // Special values of SpaceWant::blocks (docs/format/README.md).
  static constexpr std::uint64_t kWantFrees = 0, kWantArena = std::uint64_t{1} << 63;
  bool may_go(const OwnedArena& arena);  // these three do not block
  const OwnedArena* dispensable() const;
  bool give_blocks(std::uint64_t blocks);  // both return true when the request can be answered
  bool give_arena(ArenaNo n);
  void serve_asker();

  // --- space_quarantine.cc. Only the last one blocks.
  void release_damaged();

  // --- space_discard.cc. Under claim_mu; block.
  Result<void> discard_free(const OwnedArena& arena);
  Result<std::uint64_t> trim_one(ArenaNo n);

  // --- space_background.cc
  void background();
  Result<void> start_watch();
  Result<void> recover_watch();
  void dispatch(const meta::WatchBatch& batch);
  void merge_freed();
  void close_idle();

  // set once
  meta::Kv& kv;
  const meta::Keys& keys;
  const meta::Guard& guard;
  meta::CommitStream& stream;
  SpaceSession session;
  Wakeup wakeup;
  Geometry geometry;
  BlockAllocator allocator{geometry};
  ArenaDirectory directory{session, geometry, allocator};
  FreeMapStore maps{session, wakeup, geometry, allocator, directory};
  DeferredFree frees{session, wakeup, geometry, allocator, maps};
  FreedInbox inbox{session, geometry, allocator, maps, frees};
  RequestQueue queue{session, wakeup};
  ArenaOwnership ownership{session, wakeup, geometry, allocator, directory, maps, inbox, queue};
  LocalWriter writer;
  SpaceRequester requester{session, wakeup, geometry,  allocator, directory,
                           inbox,   queue,  ownership, writer};

  // sizes: they only grow
  std::uint64_t device_changes = 0;

  // arenas

  // sharing with the others
  bool restoring = false;  // what a predecessor had promised is not known yet
  std::function<Result<void>(DeviceRange)> discard;
  SpaceRequest serving, answered;  // wants of others
  std::uint64_t given = 0;         // for the first of them
  Time serving_since{};

  // claims

  // background
  std::optional<rt::Group> group;
  std::unique_ptr<meta::Watch> watch;
  bool watch_lost = false;
};

}  // namespace etcfs::block
