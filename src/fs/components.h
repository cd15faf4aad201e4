// Components: constructs the classes of one Filesystem and connects them. No class receives it:
// only filesystem.cc, volume_components.h, live_tree.h and tests include this file.
//
// Each member depends on earlier ones only. The exceptions are the callbacks of the lock service,
// of FileIo, RemovedInodes, InodeRetainer and OrphanReaper, which this file connects, and those
// that Filesystem::start() registers.
#pragma once

#include <memory>
#include <utility>

#include "cluster/sharing/sharing.h"
#include "fs/advisory/advisory.h"
#include "fs/advisory/host/directory_lockers.h"
#include "fs/attributes/access_times.h"
#include "fs/attributes/attribute_ops.h"
#include "fs/attributes/xattr_ops.h"
#include "fs/bodies/attribute_body.h"
#include "fs/bodies/name_barrier.h"
#include "fs/bodies/rename_body.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/damage/damage.h"
#include "fs/data/handle_ops.h"
#include "fs/data/mover.h"
#include "fs/data/range_ops.h"
#include "fs/data/read_op.h"
#include "fs/data/syncer.h"
#include "fs/data/write_op.h"
#include "fs/filesystem.h"
#include "fs/forward/endpoint.h"
#include "fs/forward/inherited_receipts.h"
#include "fs/forward/loan_agent.h"
#include "fs/handoff/family_lock_client.h"
#include "fs/handoff/file_revoker.h"
#include "fs/handoff/lock_revoker.h"
#include "fs/handoff/release_policy.h"
#include "fs/handoff/size_announcer.h"
#include "fs/kernel/forwarding_coherence.h"
#include "fs/kernel/parts.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/lifetime/file_opener.h"
#include "fs/lifetime/inode_allocator.h"
#include "fs/lifetime/inode_deleter.h"
#include "fs/lifetime/orphan_announcer.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/load/cache_evictor.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/load/family_allocator.h"
#include "fs/load/metadata_loader.h"
#include "fs/load/retained_directories.h"
#include "fs/load/walk_requester.h"
#include "fs/mount/control_requests.h"
#include "fs/mount/decision_publisher.h"
#include "fs/mount/mount_status.h"
#include "fs/mount/recovery.h"
#include "fs/namespace/create_ops.h"
#include "fs/namespace/link_ops.h"
#include "fs/namespace/listing_ops.h"
#include "fs/namespace/lookup_ops.h"
#include "fs/open/open_file_table.h"
#include "fs/open/open_references.h"
#include "fs/rejoin/authorship.h"
#include "fs/rejoin/mark_sweeper.h"
#include "fs/rejoin/rejoin.h"
#include "fs/request/attempt.h"
#include "fs/request/inode_writer.h"
#include "fs/request/mount_point.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/routing/router.h"
#include "fs/store/record_reader.h"
#include "fs/store/step_authors.h"
#include "fs/store/store_limits.h"
#include "peer/timing.h"

namespace etcfs::fs {

struct Components : private FileHost {
  Components(Filesystem::Deps deps, FsOptions settings)
      : d(std::move(deps)), options(std::move(settings)) {
    d.locks.set_client(endpoint);
    d.locks.set_loan_client(loans);
  }
  Components(const Components&) = delete;

  const Filesystem::Deps d;
  const FsOptions options;

  // file/ comes first, because it must outlive the cached inodes.
  QuotaLedger quota{d.keys, d.guard, d.observer, FileIo::mapped_blocks};
  block::GuardedDevice device{d.device, d.space};
  UnmapHints unmap_hints;
  std::function<bool(VolumeId)> on_no_space;  // VolumeComponents sets it
  const RecordStore store{d.keys, d.stream, &quota, &unmap_hints};
  FileIo io{{d.kv, store, d.space, device, *this, d.memory, &quota},
            {.overwrite = d.super.overwrite,
             .dirty_bytes = options.dirty_bytes,
             .dirty_age = options.dirty_age,
             .many_pieces = options.mover.many_pieces,
             .clusters = options.clusters,
             .step_changes = options.step_changes}};

  // lifecycle/
  Lifecycle lifecycle;
  LeaseMonitor lease{{d.stream, d.membership, lifecycle, options.soft}};

  // cache/
  RemovedInodes removed{[this](Ino ino) { return coherence.may_use(ino); }};
  cluster::Sharing& sharing = d.locks.sharing();
  MetadataCache cache{{d.stream, d.locks, options.cache}};

  // store/
  RecordReader reader{{d.kv, d.stream, lifecycle}};
  GuardedWriter guarded{{d.kv, d.guard, reader}};
  StoreLimits limits{{d.keys, d.etcd, reader, d.super.incompatible_features}};

  // quota/
  QuotaEscrow escrow{{d.kv, d.keys, d.guard, d.stream, d.space, lifecycle, reader, guarded, limits,
                      quota, d.super.overwrite}};

  // damage/
  Damage damage{{d.keys, lifecycle, reader, removed, cache, options.load_page}};

  // open/
  OpenFileTable opens{{d.memory, d.losses, options.generation, &d.stream, sharing.tuning()}};
  OpenReferences open_refs{{d.keys, d.guard, d.stream, d.membership, reader, cache, damage, opens}};

  // kernel/
  KernelParts kernel_parts{{d.keys, d.stream, d.membership, d.locks, d.kernel, d.memory, d.losses,
                            io, lifecycle, lease, sharing, cache, reader, opens, options},
                           retainer_files()};
  ForwardingCoherence coherence{kernel_parts};

  // load/
  FamilyAllocator family_numbers{{d.keys, reader, guarded, limits, damage}};
  RetainedDirectories retained{{d.grants, options.least_known_names, options.cache}};
  DirectoryPrefetcher prefetcher{{d.stream, d.membership, d.locks, lifecycle, cache}};
  MetadataLoader loader{{coherence, d.keys, d.locks, d.space, reader, removed, sharing, cache,
                         damage, open_refs, retained, prefetcher, options.load_page,
                         options.single_loads}};
  WalkRequester walks{{d.locks, lifecycle, cache, opens}};
  ListingAnchors anchors{{d.keys, d.stream, reader}};
  FamilyTrimmer trimmer{{coherence, d.stream, io, lifecycle, cache, opens, loader}};
  CacheEvictor evictor{
      {coherence, d.locks, lifecycle, cache, retained, loader, trimmer, options.cached_inodes}};

  // request/
  ReplyCache reply_cache{{d.memory, lifecycle}};
  VolumeAccess access;
  const Attempt::Deps attempts{d.stream, d.membership, d.locks, io,    removed,
                               sharing,  cache,        damage,  opens, family_numbers,
                               loader,   prefetcher,   escrow,  access};
  ForcedSync forced_sync{{d.stream, io, cache, opens}};
  OperationRunner runner{
      {d.stream, d.space, lifecycle, lease, attempts, forced_sync, options.sync}};
  MountPoint mount_point{{d.keys, lifecycle, lease, reader, cache, attempts}};
  StepAuthors step_authors{d.stream};
  const RecordStore authored_store{d.keys, d.stream, &quota, &unmap_hints, &step_authors};
  InodeWriter writer{{d.locks, authored_store, io, sharing}};

  // advisory/
  Advisory advisory{{d.kv, d.keys, d.guard, d.stream, d.membership, d.channel, d.memory, lifecycle,
                     lease, cache, damage, open_refs, runner, sharing, options.generation}};
  HostLocks* const host_locks = d.kernel.host_locks();
  UseLists use_lists{{d.kv, d.keys, d.guard, d.stream, d.membership, lifecycle, reader}};
  DirectoryLocks directory_locks{{coherence, host_locks, options.processes, d.channel, lifecycle,
                                  reader, opens, io, use_lists, d.membership, options.generation}};
  DirectoryLockers directory_lockers{{host_locks, directory_locks}};

  // lifetime/
  InodeDeleter deleter{
      {d.stream, d.locks, store, io, removed, cache, opens, prefetcher, advisory, limits}};
  OrphanReaper reaper{{coherence, d.kv, d.keys, d.stream, d.space, store, lifecycle, lease, cache,
                       opens, open_refs, attempts, writer, deleter,
                       [this](Ino ino) { return router.remote(ino).reap(); },
                       [this](const FamilyState& fam, Ino ino) { orphan_poll.add(fam, ino); }}};
  OrphanAnnouncer announcer{{coherence, d.kv, d.keys, lifecycle, runner}};
  FileOpener opener{{coherence, d.membership, cache, opens, open_refs, runner, reaper}};
  InodeAllocator allocator{{d.keys, d.locks, store, limits, cache, damage}};

  // handoff/
  ReleasePolicy policy{{io, sharing, cache, opens, advisory}};
  FileRevoker file_revoker{{d.stream, d.locks, io, lifecycle, lease, opens, policy}};
  LockRevoker revoker{{coherence, d.locks, store, lease, cache, open_refs, loader, advisory,
                       file_revoker, trimmer}};
  QueryResponder queries{{coherence, io, lifecycle, lease, cache, opens, sharing.tuning()}};
  SizeAnnouncer sizes{{coherence, d.channel, lifecycle, lease, cache, opens}};

  // bodies/
  const MountWriteback writeback{{io, lifecycle, lease, options.soft}};
  const NameBarrier::Deps barriers{io, lifecycle, lease, cache, writeback, opens, runner};
  AttributeBody attribute_body{{limits, writer}};
  DataBody data_body{{d.stream, io, lease, cache, opens, forced_sync, runner, writer, sizes}};
  EntryBody entry_body{{limits, opens, walks, writer, allocator, deleter, reaper}};
  RenameBody rename_body{{opens, writer, allocator, deleter, reaper}};
  NameBody name_body{{entry_body, rename_body}};
  LookupBody lookup_body{
      {d.keys, d.membership, reader, removed, sharing, cache, damage, prefetcher}};
  ListingBody listing_body{{cache, damage, prefetcher, walks}};

  // forward/
  forward::Decisions decisions;
  forward::Candidacy candidacy{
      {d.guard, d.stream, d.membership, d.channel, d.locks, lifecycle, cache, opens, options}};
  forward::Routes routes{sharing.tuning().mode == cluster::SharingMode::kForward};
  forward::LeasedAnswers leased;
  forward::Registrations registrations{{coherence, d.keys, d.guard, d.stream, lifecycle, reader,
                                        cache, opens, open_refs, sharing.tuning().memory}};
  forward::Forwarder forwarder{{d.keys, d.guard, d.stream, d.channel, lifecycle, lease, reader,
                                reply_cache, runner, sharing, candidacy, routes, leased,
                                registrations, options.generation,
                                peer::request_lifetime(options.copies_last)}};
  forward::ClosedFiles closed_files{
      {d.stream, io, lifecycle, cache, 2 * sharing.tuning().loan_idle}};
  const forward::ForwardedCall::Deps forwarded_calls{
      coherence, d.locks, io,          lease,  removed, cache,         opens,    reply_cache,
      runner,    opener,  lookup_body, routes, leased,  registrations, forwarder};
  forward::OrphanPoll orphan_poll{{d.stream, d.membership, d.channel, d.space, lifecycle, cache,
                                   open_refs, reaper, registrations}};
  forward::Services services{{coherence, d.guard, d.channel, d.locks, lifecycle, cache, candidacy,
                              decisions, routes, registrations, orphan_poll, options.generation}};
  forward::Negotiator negotiator{{d.guard, d.membership, d.locks, lifecycle, cache, candidacy,
                                  decisions, routes, registrations, services}};
  forward::LeaseGiver lease_giver{
      {d.stream, d.membership, sharing.tuning(), io, cache, opens, services}};
  const forward::Executor::Deps executors{
      coherence,   d.keys,    d.guard,        d.stream,  d.locks,  io,         lifecycle,
      lease,       cache,     opens,          open_refs, runner,   reaper,     barriers,
      lookup_body, data_body, attribute_body, name_body, services, lease_giver};
  forward::LoanAgent loans{
      {d.keys, d.stream, d.channel, d.memory, io, lease, cache, opens, advisory, routes, services}};
  forward::InheritedReceipts inherited_receipts{
      {d.keys, d.guard, d.stream, io, reader, cache, opens}};
  forward::Endpoint endpoint{{d.device, loader, policy, revoker, queries},
                             {d.channel, d.locks, cache, routes, leased, registrations, forwarder,
                              orphan_poll, services, negotiator, executors}};

  // routing/
  Router router{{sharing, d.locks, routes, services, closed_files, forwarded_calls}};

  // attributes/
  AttributeOps attribute_ops{{coherence, attribute_body, data_body, lease, opens, reply_cache,
                              runner, mount_point, opener, router}};
  XattrOps xattr_ops{{coherence, attribute_body, reply_cache, runner, mount_point, router}};
  InodeWriter unauthored_writer{{d.locks, store, io, sharing}};  // no lost lock covers its steps
  AccessTimes access_times{{coherence, d.locks, d.membership, d.space, lifecycle, cache, limits,
                            opens, runner, unauthored_writer, router, options}};

  // data/
  Mover mover{{d.keys, d.guard, d.stream, d.membership, d.space, io, lifecycle, lease, reader,
               cache, runner, options.mover, options.read_only, [this] { return etcd_fill(); }}};
  Syncer syncer{
      {coherence, d.stream, d.losses, io, writeback, lifecycle, lease, cache, opens, advisory}};
  ReadOp read_op{{coherence, data_body, runner, router}};
  WriteOp write_op{{coherence, data_body, lease, reply_cache, runner, router, syncer}};
  SharedMemory shared_memory{
      {coherence, host_locks, lifecycle, lease, cache, opens, advisory, use_lists, syncer}};
  HandleOps handle_ops{{coherence, data_body, lifecycle, lease, opens, reply_cache, runner,
                        advisory, opener, router, shared_memory, options.processes}};
  RangeOps range_ops{{coherence, data_body, lease, opens, reply_cache, runner, syncer,
                      attribute_ops, read_op, write_op}};

  // namespace/
  CreateOps create_ops{
      {coherence, name_body, barriers, reply_cache, runner, opener, handle_ops, router}};
  LinkOps link_ops{{coherence, name_body, reply_cache, runner, barriers, router}};
  LookupOps lookup_ops{{coherence, lookup_body, runner, router}};
  ListingOps listing_ops{
      {coherence, listing_body, cache, runner, mount_point, opener, anchors, router}};

  // rejoin/
  HolderStopper stopper{
      {options.processes, opens, advisory, options.stop_lock_holders, options.refuse_dependents}};
  ForeignChanges foreign_changes{{lifecycle, runner}};
  ExclusiveNames exclusive_names;
  Authorship authorship{
      {options.processes, options.refuse_dependents, advisory, opens, exclusive_names}};
  MarkSweeper mark_sweeper{{d.keys, d.stream, lifecycle, reader, opens, options.processes}};
  const Rejoin::Deps rejoins{{d.kv, d.keys, d.guard, reader, d.super.overwrite},
                             {lifecycle, advisory, opens},
                             directory_locks,
                             {store, cache, opens, runner, writer, deleter, reaper},
                             d.stream,
                             io,
                             opens,
                             reply_cache,
                             stopper,
                             foreign_changes,
                             exclusive_names,
                             options.processes,
                             options.stop_lock_holders,
                             options.refuse_dependents};

  // mount/
  InodeCounter inode_counter{d.kv, d.keys, d.stream};
  ControlRequests control{{d.space, opens, advisory, mover, syncer, options.processes}};
  Recovery recovery{{coherence, d.keys, d.stream, d.locks, io, lifecycle, cache, opens, open_refs,
                     reply_cache, runner, advisory}};
  MountStatus status{
      {coherence, d.space, d.etcd, io, inode_counter, lease, cache, opens.discarded()}};
  DecisionPublisher decision_publisher{
      {d.keys, d.guard, d.membership, lifecycle, reader, guarded, decisions}};

 private:
  Time lease_end() const override { return d.membership.deadline(); }
  bool is_open(Ino ino) const override { return opens.is_open(ino); }
  bool metadata_is_full() const override { return limits.full_of_records(); }
  double etcd_fill() const override { return limits.etcd_fill(); }
  std::uint64_t etcd_writeback_bytes() const override { return limits.writeback_bytes(); }
  Result<void> may_change(VolumeId id) const override { return access.may_change(id); }
  bool try_pin(InodeState& inode) override { return cache.try_pin(inode); }
  void unpin(InodeState& inode) override { cache.unpin(inode); }
  bool release_awaits_pins(Ino ino) const override {
    return cache.file_lock(ino) != LockMode::kExclusive;
  }
  void report_damaged_extents(const std::string& key, Ino ino) override {
    damage.report(key, "missing or invalid extents", ino);
  }
  void report_damaged_data(Ino ino, const std::string& mismatch) override {
    damage.report_data(ino, mismatch);
  }
  Result<void> mark_in_place(std::span<const Ino> files) override {
    return d.locks.mark_in_place(files);
  }
  bool make_room(VolumeId id) override { return on_no_space && on_no_space(id); }
  void learn_overwrite_mode(VolumeId id) override { escrow.learn_overwrite_mode(id, lease_end()); }
  Result<void> obtain_quota(const QuotaScope& scope, Amount more) override {
    return escrow.obtain_all(scope, more);
  }
  bool may_overdraw(const QuotaScope& scope, Amount more) override {
    return escrow.may_overdraw(scope, more, lease_end());
  }

  // The kernel never sends an OPEN with O_PATH, so that flag marks the retainer's handles.
  InodeRetainer::Files retainer_files() {
    return {.open = [this](Ino ino) { return opener.open(ino, O_PATH, false).handle; },
            .close = [this](Handle handle) { (void)opener.close(handle); },
            .at_risk =
                [this](Ino ino) {
                  const InodeRef file = cache.find_file(ino);
                  return !file || file->rec().nlink == 0 || cache.file_lock(ino) == LockMode::kNone;
                },
            .open_by_user = [this](Ino ino) { return opens.open_by_user(ino); },
            .expect_free = [this] { return std::make_shared<block::Space::PendingFree>(d.space); },
            .announce_orphans = [this](const std::vector<Ino>& files) { announcer.start(files); }};
  }
};

}  // namespace etcfs::fs
