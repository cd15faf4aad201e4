// Core: the state behind Filesystem and what its operations are made of. Private to fs.
//
// How an operation runs. Its body is a function that looks only at memory and never blocks. It
// either does all of its work (checks, changes memory, appends one step) and answers, or finds
// something missing (a lock, an entry, an inode), notes it in its Attempt and returns kRetry. Then
// the operation waits for what was noted, holding nothing, and the body starts again from the
// beginning. So there are no locks between operations of a node, nothing is held while waiting, and
// "check and change" cannot be interleaved. Only operations on file data block in the middle; they
// pin the family for that time.
#pragma once

#include <functional>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <unordered_map>
#include <vector>

#include "fs/advisory/advisory.h"
#include "fs/attributes/attribute_ops.h"
#include "fs/attributes/xattr_ops.h"
#include "fs/cache/contention_hints.h"
#include "fs/cache/family.h"
#include "fs/cache/metadata_cache.h"
#include "fs/cache/removed_inodes.h"
#include "fs/damage/damage.h"
#include "fs/data/handle_ops.h"
#include "fs/data/mover.h"
#include "fs/data/name_barrier.h"
#include "fs/data/range_ops.h"
#include "fs/data/read_op.h"
#include "fs/data/refused_pages.h"
#include "fs/data/split_appends.h"
#include "fs/data/syncer.h"
#include "fs/data/write_op.h"
#include "fs/file/file_io.h"
#include "fs/filesystem.h"
#include "fs/handoff/family_lock_client.h"
#include "fs/handoff/file_revoker.h"
#include "fs/handoff/inherited_copies.h"
#include "fs/handoff/lock_revoker.h"
#include "fs/handoff/release_gate.h"
#include "fs/handoff/release_policy.h"
#include "fs/kernel/found_names.h"
#include "fs/kernel/inode_retainer.h"
#include "fs/kernel/kernel_copies.h"
#include "fs/kernel/page_invalidator.h"
#include "fs/kernel/pending_io.h"
#include "fs/kernel/reply_builder.h"
#include "fs/kernel/reply_invalidator.h"
#include "fs/kernel/size_refresher.h"
#include "fs/lifecycle/lease_monitor.h"
#include "fs/lifecycle/lifecycle.h"
#include "fs/lifecycle/request_context.h"
#include "fs/lifetime/file_opener.h"
#include "fs/lifetime/inode_allocator.h"
#include "fs/lifetime/inode_deleter.h"
#include "fs/lifetime/orphan_announcer.h"
#include "fs/lifetime/orphan_reaper.h"
#include "fs/load/cache_evictor.h"
#include "fs/load/directory_prefetcher.h"
#include "fs/load/family_allocator.h"
#include "fs/load/metadata_loader.h"
#include "fs/mount/control_requests.h"
#include "fs/mount/mount_status.h"
#include "fs/mount/recovery.h"
#include "fs/namespace/create_ops.h"
#include "fs/namespace/link_ops.h"
#include "fs/namespace/listing_ops.h"
#include "fs/namespace/lookup_ops.h"
#include "fs/namespace/rename_op.h"
#include "fs/open/open_file_table.h"
#include "fs/open/open_references.h"
#include "fs/request/attempt.h"
#include "fs/request/inode_writer.h"
#include "fs/request/mount_point.h"
#include "fs/request/operation_runner.h"
#include "fs/request/reply_cache.h"
#include "fs/store/family_contents.h"
#include "fs/store/record_reader.h"
#include "fs/store/store_limits.h"
#include "rt/cancel.h"

namespace etcfs::fs {

struct Core;

struct Core {
  Core(Filesystem::Deps deps, FsOptions options);
  ~Core();

  Filesystem::Deps d;
  FsOptions options;
  const RecordStore store{d.keys, d.stream};
  block::GuardedDevice device;
  FileIo io;
  FoundNames found_names;
  KernelReferences references;
  InodeRetainer retainer{d.kernel, references, retainer_files()};

  // lifetime.cc
  InodeRetainer::Files retainer_files();
  Lifecycle lifecycle;
  LeaseMonitor lease{{d.stream, d.membership, lifecycle, options.soft}};
  RecordReader reader{{d.kv, d.stream, lifecycle}};
  StoreLimits limits{{d.keys, d.etcd, reader, d.super.incompatible_features}};
  RemovedInodes removed{{d.kernel, references}};
  ContentionHints hints;
  MetadataCache cache{{d.stream, d.locks}};
  Damage damage{{d.keys, lifecycle, reader, removed, cache, options.load_page}};
  OpenFileTable opens{{d.memory, d.losses, options.generation}};
  OpenReferences open_refs{{d.keys, d.guard, d.stream, d.membership, reader, cache, damage, opens}};
  PendingIo pending;
  PageInvalidator pages{{d.kernel, lifecycle, lease, cache, pending}};
  SizeRefresher sizes{{d.kernel, cache, opens}};
  KernelCopies copies{{d.kernel, d.memory, lifecycle, lease, cache, pending, pages, sizes}};
  ReplyBuilder replies{{d.membership, d.locks, io, cache, opens, options.name_timeout}};
  ReplyInvalidator invalidator{{d.kernel, found_names, lifecycle, cache}};
  ReplyCache reply_cache{{d.memory, lifecycle}};
  FamilyAllocator family_numbers{{d.kv, d.keys, d.guard, d.stream, reader, damage}};
  MetadataLoader loader{{d.keys, d.locks, d.space, reader, removed, hints, cache, damage, open_refs,
                         copies, options.load_page, options.single_loads,
                         options.least_known_names}};
  DirectoryPrefetcher prefetcher{{d.stream, d.membership, d.locks, lifecycle, cache}};
  CacheEvictor evictor{{d.locks, d.kernel, lifecycle, hints, cache, loader, options.cached_inodes}};
  const Attempt::Deps attempts{d.stream, d.membership,   d.locks, io,
                               removed,  hints,          cache,   damage,
                               opens,    family_numbers, loader,  prefetcher};
  OperationRunner runner{{d.stream, lifecycle, lease, attempts, options.sync}};
  MountPoint mount_point{{d.keys, lifecycle, lease, reader, cache, pending, attempts}};
  Advisory advisory{{d.kv, d.keys, d.guard, d.stream, d.membership, d.memory, lifecycle, lease,
                     cache, damage, runner, options.generation}};
  InodeWriter writer{{d.locks, d.kernel, store, io, hints, reply_cache}};
  InodeDeleter deleter{
      {d.keys, d.stream, d.locks, store, io, removed, cache, opens, prefetcher, advisory}};
  OrphanReaper reaper{{d.kv, d.keys, d.stream, d.space, store, retainer, lifecycle, lease, cache,
                       opens, open_refs, attempts, writer, deleter}};
  OrphanAnnouncer announcer{{d.kv, d.keys, d.kernel, lifecycle, pending, runner}};
  FileOpener opener{
      {d.membership, d.kernel, retainer, lifecycle, cache, opens, open_refs, runner, reaper}};
  ReleasePolicy policy{{io, cache, opens, advisory}};
  ReleaseGate release_gate{{d.stream, d.locks, cache, pending}};
  FileRevoker file_revoker{
      {d.stream, d.locks, d.losses, io, retainer, cache, opens, pages, sizes, copies}};
  InheritedCopies inherited{{d.keys, d.kernel, retainer, lifecycle, reader, cache, opens, pages,
                             copies, options.name_timeout, options.generation,
                             options.copies_last}};
  InodeAllocator allocator{{d.keys, d.locks, store, limits, cache, damage}};
  LockRevoker revoker{{d.locks, d.kernel, store, lease, removed, hints, cache, open_refs, copies,
                       invalidator, loader, prefetcher, advisory, release_gate, file_revoker,
                       inherited, allocator}};
  FamilyLockClient lock_client{{d.device, loader, policy, revoker}};
  RefusedPages refused{{d.stream, d.losses, io, lifecycle, opens, pages}};
  SplitAppends split_appends{{lifecycle, cache}};
  Mover mover{{d.keys, d.guard, d.stream, d.membership, d.space, io, lifecycle, lease, reader,
               cache, runner, options.mover}};
  Syncer syncer{{d.stream, d.kernel, d.losses, io, retainer, lifecycle, lease, cache, opens, pages,
                 copies, release_gate, refused, split_appends, options.soft}};
  const NameBarrier::Deps barriers{io, lifecycle, lease, cache, syncer};
  AttributeOps attribute_ops{{d.stream, d.locks, d.kernel, io, lease, limits, cache, opens, pages,
                              sizes, replies, runner, mount_point, writer, opener, options.sync}};
  XattrOps xattr_ops{{d.kernel, limits, cache, copies, runner, mount_point, writer}};
  ControlRequests control{{d.space, advisory, mover, syncer}};
  ReadOp read_op{{d.stream, d.locks, io, lease, cache, opens, pending, sizes, copies, replies,
                  runner, release_gate}};
  WriteOp write_op{{d.stream, d.kernel, d.losses, io, lease, cache, opens, pending, pages, sizes,
                    copies, replies, reply_cache, runner, writer, release_gate, refused,
                    split_appends}};
  HandleOps handle_ops{{io, lease, cache, opens, replies, reply_cache, runner, advisory, writer,
                        opener, refused, split_appends}};
  RangeOps range_ops{{io, lease, cache, opens, pages, replies, reply_cache, runner, writer, syncer,
                      attribute_ops, read_op, write_op, options.sync}};
  CreateOps create_ops{{store, limits, removed, replies, reply_cache, runner, writer, opener,
                        allocator, handle_ops}};
  LinkOps link_ops{{store, limits, removed, opens, replies, reply_cache, runner, writer, deleter,
                    reaper, barriers}};
  RenameOp rename_op{{store, references, found_names, removed, cache, reply_cache, runner, writer,
                      deleter, reaper, allocator, barriers}};
  LookupOps lookup_ops{{d.keys, d.membership, d.locks, d.kernel, references, found_names, reader,
                        removed, hints, cache, damage, replies, prefetcher, runner}};
  ListingOps listing_ops{
      {d.locks, removed, cache, damage, opens, replies, prefetcher, runner, mount_point, opener}};
  InodeCounter inode_counter{d.kv, d.keys, d.stream};
  Recovery recovery{{d.keys, d.stream, d.locks, io, retainer, lifecycle, cache, opens, open_refs,
                     copies, reply_cache, runner, advisory, refused}};
  MountStatus status{
      {d.space, d.etcd, io, references, retainer, inode_counter, lease, cache, replies}};
};

}  // namespace etcfs::fs
