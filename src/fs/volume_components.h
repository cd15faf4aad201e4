// VolumeComponents: constructs the classes for volumes and snapshots on top of Components, and
// connects them. Only filesystem.cc includes this file.
#pragma once

#include "fs/components.h"
#include "fs/live_tree.h"
#include "fs/snapshots/copy_tree.h"
#include "fs/snapshots/snapshot_follower.h"
#include "fs/snapshots/snapshot_tree.h"
#include "fs/volumes/control_sessions.h"
#include "fs/volumes/job_runner.h"
#include "fs/volumes/lock_budget.h"
#include "fs/volumes/overwrite_switcher.h"
#include "fs/volumes/volume_editor.h"

namespace etcfs::fs {

struct VolumeComponents {
  explicit VolumeComponents(Components& components) : c(components) {}
  VolumeComponents(const VolumeComponents&) = delete;

  // Before the first change of a file. Blocks.
  Result<void> start() {
    ETCFS_CHECK(board.load());
    ETCFS_CHECK(access.start());
    follower.start();
    c.lifecycle.spawn([this] { board.run(); });
    c.lifecycle.spawn([this] { runner.run(); });
    c.lifecycle.spawn([this] { c.escrow.run(); });
    c.lifecycle.spawn([this] { switcher.run(); });
    c.lifecycle.spawn([this] { scheduler.run(); });
    c.lifecycle.spawn([this] { origin_scheduler.run(); });
    c.on_no_space = [this](VolumeId id) { return origin_scheduler.make_room(id); };
    return {};
  }

  Components& c;
  const Filesystem::Deps& d = c.d;
  const std::function<bool()> read_only = c.options.read_only;

  // jobs/
  const volume::Catalog catalog{d.kv, d.keys, [this] { return c.reader.may_wait(); }};
  JobBoard board{{d.kv, d.keys, d.guard, d.stream, c.lifecycle, c.reader, c.guarded, catalog}};
  JobWaits waits{{d.super, c.limits, catalog, board}};
  OpenGuard open_guard{{d.stream, d.space, c.reader, c.opens, catalog}};
  AccessFollower access{{c.coherence, d.stream, d.space, c.io, c.lifecycle, c.reader, c.access,
                         catalog, board, open_guard}};

  // snapshots/
  SnapshotViews views{{catalog, d.device, c.lease}};
  const ManifestServices manifest_services{catalog, d.stream, d.space, c.device, d.device};
  SnapshotRepairer repairer{manifest_services, views};
  UnverifiedReader unverified{{catalog, c.device.reader(), views}};
  SnapshotFollower follower{{d.space, c.device, c.io, c.lifecycle, c.reader, c.forced_sync,
                             c.syncer, board, views, repairer, access, c.quota}};
  PinStore pins{{d.kv, d.guard, d.stream, c.reader, c.limits, catalog, c.guarded, board}};
  SnapshotCreator creator{{pins, d.membership, d.super, c.reader, c.guarded, manifest_services,
                           board, c.options.in_place_grace}};
  SnapshotRemover snapshots{
      {d.stream, d.space, c.device, c.limits, catalog, c.guarded, board, pins}};

  // volumes/
  VolumeEditor editor{{d.stream, c.guarded, catalog, board}};
  OriginScheduler origin_scheduler{{d.stream, d.space, c.lifecycle, c.unmap_hints, c.access,
                                    catalog, c.guarded, board, snapshots, read_only}};
  const CloneAdopter::Deps adopter{d.membership, d.stream, d.space, c.io,     c.lifecycle,
                                   c.reader,     c.limits, catalog, c.runner, read_only};
  OriginReleaser origins{
      {c.limits, catalog, board, pins, snapshots, editor, origin_scheduler, adopter}};
  VolumeEntries entries{{c.coherence, d.stream, c.store, c.runner, c.writer}};
  VolumeLoader loader{{d.super, d.kv, d.guard, d.stream, d.device, c.reader, c.limits, catalog,
                       c.family_numbers, board, snapshots, editor, entries,
                       StagedFiles::Deps{c.io, c.cache, c.runner, c.device.reader()}}};
  VolumeRemover remover{{d.stream, c.store, c.reader, c.limits, catalog, c.escrow, c.runner,
                         c.deleter, c.reaper, board, snapshots, origin_scheduler, editor, entries}};
  VolumeReplacer replacer{{c.lifecycle, catalog, board, creator, editor, entries, loader}};
  VolumeFlattener flattener{
      {d.stream, d.space, c.io, c.lifecycle, c.limits, catalog, c.runner, snapshots, editor}};
  VolumeChanges changes{{catalog, editor, entries, replacer, flattener}};
  HoldKeeper holds{{catalog, c.guarded, editor}};
  SnapshotScheduler scheduler{{c.lifecycle, c.reader, c.limits, catalog, c.guarded, board, creator,
                               snapshots, editor, read_only, c.options.schedule_hour}};
  ReplicaService replicas{
      {d.super, c.limits, c.guarded, catalog, creator, editor, loader, replacer}};
  OwnerCounter counter{{d.kv, d.guard, d.stream, c.reader, catalog, board, c.escrow}};
  OwnerLimits owners{{d.stream, d.device, c.limits, catalog, board, editor, c.escrow, counter}};
  JobRunner runner{{d.keys, d.stream, d.membership, d.space, c.lifecycle, c.reader, c.quota, board,
                    counter, snapshots, origins, scheduler, editor, loader, remover, read_only}};
  OverwriteSwitcher switcher{
      {d.space, c.device, d.locks, c.io, c.lifecycle, c.reader, catalog, c.escrow}};
  VolumeService service{{d.super, d.stream, c.lease, c.limits, editor,    catalog,    c.escrow,
                         owners,  c.runner, waits,   creator,  snapshots, holds,      scheduler,
                         loader,  remover,  changes, replicas, repairer,  unverified, read_only}};
  ControlSessions sessions{{c.lifecycle, service}};
  VolumeUsage usage{{d.kv, d.keys, c.lease, c.cache, c.escrow}};
  LockBudget lock_budget{{c.advisory, views, usage, c.status, c.limits}};

  LiveTree live_tree{c, usage};
  Successors successors{{catalog, c.opens, views}};
  SnapshotTree snapshot_tree{{catalog, c.device.reader(), c.damage, c.lifecycle, c.opens,
                              c.reply_cache, c.runner, views, successors, copy_tree}};
  CopyTree copy_tree{{catalog, c.lease, c.access, board, views, live_tree, snapshot_tree}};
};

}  // namespace etcfs::fs
