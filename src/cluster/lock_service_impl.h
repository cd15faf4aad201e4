// The state of LockService, shared by its parts:
//   lock_service.cc   what callers see; waiting for grants
//   lock_grant.cc     transactions that take a record, and what they load
//   lock_wants.cc     the mirror of want/, and the repair of what stands under our name by accident
#pragma once

#include <deque>
#include <map>
#include <optional>
#include <unordered_map>
#include <unordered_set>

#include "base/assert.h"
#include "cluster/lock_service.h"
#include "cluster/locks/acquirer.h"
#include "cluster/locks/family_view.h"
#include "cluster/locks/handoff_policy.h"
#include "cluster/locks/lifecycle.h"
#include "cluster/locks/lock_state.h"
#include "cluster/locks/lock_store.h"
#include "cluster/locks/lock_table.h"
#include "cluster/locks/mirrors.h"
#include "cluster/locks/prefetcher.h"
#include "cluster/locks/record_writer.h"
#include "cluster/locks/recovery.h"
#include "cluster/locks/release.h"
#include "cluster/locks/stale_records.h"

namespace etcfs::cluster {

using namespace locks;

struct LockService::Impl {
  Impl(meta::Kv& kv_in, const meta::Keys& keys_in, const meta::Guard& guard_in,
       meta::CommitStream& stream_in, Membership& membership_in, const GrantLoader& loader_in,
       Options options_in)
      : stream(stream_in),
        membership(membership_in),
        options(options_in),
        me{guard_in.node(), guard_in.epoch()},
        holders(me,
                [this](const HolderId& id) { return membership.is_current(id.node, id.epoch); }),
        store(kv_in, keys_in, guard_in, membership, loader_in, options.load_limit,
              [this] { lifecycle.fence(); }) {}

  // lock_grant.cc
  void granted(FamilyLock& e, Acquired acquired);

  // lock_wants.cc
  RequestMirror::Listener listener();
  void audit_loop();

  // set once
  meta::CommitStream& stream;
  Membership& membership;
  const Options options;
  const HolderId me;
  const Holders holders;
  LockClient* client = nullptr;
  Lifecycle lifecycle{options.generation != 0, [this] { table.notify_all(); }};
  LockStore store;

  LockTable table{lifecycle.changed()};
  HandoffHistory history;
  Counters counters;
  RequestMirror requests{store, lifecycle, holders, listener()};
  RecordWriter writer{table, store, stream, counters, options.generation};
  StaleRecords stale{holders,
                     [this](const HolderId& id) {
                       return membership.writes_over_at(id.node, id.epoch, options.in_place_grace);
                     },
                     [this] { return client->settle_late_writes(); }};
  Sweeper sweeper{store, requests, stale, lifecycle, stream.limits().txn_ops};
  std::optional<Releaser> releaser;
  std::optional<Revoker> revoker;
  std::optional<Evictor> evictor;
  const OnAcquired on_acquired = std::bind_front(&Impl::granted, this);
  Acquirer acquirer{
      table,
      lifecycle,
      membership,
      {store, writer, requests, history, stale, holders, options, counters, on_acquired}};
  Prefetcher prefetcher{{table, store, requests, lifecycle, counters, on_acquired},
                        stream.limits().txn_ops};
  Recovery recovery{{table, store, writer, requests, lifecycle,
                     [this](const LockNeed& need) { return acquirer.acquire(need); },
                     [this](Family family) { revoker->check(family); }}};
};

}  // namespace etcfs::cluster
