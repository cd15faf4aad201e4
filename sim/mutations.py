#!/usr/bin/env python3
"""Shows that the tests can fail: breaks one rule at a time and expects a test to notice.

Each mutation recompiles one object and relinks one program of an existing build (./dev build). It runs
the mutation's directed test if it has one, and otherwise simulator seeds until the first violation.

  sim/mutations.py [--seeds N] [--jobs N] [--build DIR] [NAME ...]    exits 1 if a mutation survives
  sim/mutations.py --check                                            checks that all of them still apply
"""
import argparse
import concurrent.futures
import fnmatch
import functools
import os
import pathlib
import re
import resource
import shlex
import subprocess
import sys
import tempfile
import time

ROOT = pathlib.Path(__file__).resolve().parent.parent

# name, file, what stands there once, what is put in its place
MUTATIONS = [
    ("budget: sent bytes are forgotten", "src/meta/budget/paced_kv.cc",
     "charge(budget_, bytes);", "charge(budget_, 0);"),
    ("budget: free pages always count as room", "src/meta/budget/database_size.cc",
     "  note_stranded(before);\n", ""),
    ("budget: a split adds no extent", "src/fs/file/ops/extent_admission.cc",
     "return added <= 0 ||", "return added <= 2 ||"),
    ("budget: all room is spent before etcd compacts", "src/meta/budget/budget.cc",
     "|| left <= 0s)", "|| left <= kExternalCycle)"),
    ("budget: a full node waits for the first one", "src/cluster/etcd_care.cc",
     " && !size.full()) last_with_room", ") last_with_room"),
    ("health: a slow node keeps sending heartbeats", "src/cluster/health/node_health.cc",
     "silent_until_ || etcd_is_away() ||", "silent_until_ ||"),
    ("health: a new connection resumes heartbeats", "src/cluster/health/node_health.cc",
     "etcd_.untested = etcd_.probe_requested = true;", "etcd_.probe_requested = true;"),
    ("health: a lost probe is not repeated", "src/cluster/health/node_health.cc",
     "repeats ? kMaxEtcdProbes : 1", "repeats ? kMaxEtcdProbes / 4 : 1"),
    ("health: an idle node does not probe", "src/cluster/health/node_health.cc",
     "dependency->probe_requested = true;", "dependency->probe_requested = false;"),
    ("health: the last node to recover is fenced", "src/cluster/health/node_health.cc",
     "std::max(symptom.since, dependency.works_since)", "symptom.since"),
    ("health: a write is repeated without a lease", "src/cluster/health/retrying_device.cc",
     "leased{.not_after = hooks_.lease_deadline()}", "leased{}"),
    ("health: a repeated flush counts as durable", "src/fs/file/device/block_io.cc",
     ": Flush::kWriteAgain;", ": Flush::kDurable;"),
    ("health: a barred node joins at once", "src/cluster/membership_join.cc",
     "(settled && !s.barred)", "settled"),
    ("a stamp in flight is retired", "src/block/stamps/stamper.cc",
     "valid.writer.empty() && valid.stamp.generation <", "valid.stamp.generation <"),
    ("an unlock leaves mapped pages dirty", "src/fs/data/shared_memory.cc", "  d_.kernel.clean_mappings(ino);\n", ""),
    ("an index is stored without its WAL", "src/fs/data/shared_memory.cc",
     "sync_files({neighbours.begin(), neighbours.end()})", "sync_files({})"),
    ("an access time counts as a change", "src/fs/rejoin/inode_versions.cc", "a.atime = b.atime;", ""),
    ("a stamp is not made durable", "src/block/identity.cc", ".durable = true", ".durable = false"),
    ("a joining node stamps first", "src/block/stamps/stamper.cc",
     "if (!proven && wait_for_others)", "if (!proven && wait_for_others && false)"),
    ("no stamp at unmount", "src/block/stamps/stamper.cc",
     "Trigger::kUnmount) return needed_ > record.confirmed;", "Trigger::kUnmount) return false;"),
    ("a map that contradicts its summary is used", "src/block/space/arena_ownership.cc",
     "published_blocks() != summary.used_blocks)", "published_blocks() > summary.used_blocks)"),
    ("names are not invalidated", "src/fs/kernel/cached_replies.cc",
     "  if (marks.names_until_ + kRecentlyResolved <= start) return;\n",
     "  marks.names_until_ = {};\n"
     "  return;\n"),
    ("pages are not invalidated", "src/fs/kernel/release_gate.cc",
     "    if (KernelCopies::has_copies(*file)) out.push_back(file.get());\n"
     "  for (const InodeRef& file : files.downgraded)  // only mappings can have dirty pages\n",
     "    if (file) continue;\n"
     "  for (const InodeRef& file : LeavingFiles().downgraded)\n"),
    ("release before flush", "src/cluster/locks/release.cc",
     "  lock.begin_release(wanted);\n",
     "  lock.begin_release(wanted);\n"
     "  d_.writer.rewrite(lock, wanted);\n"),
    ("a want is ignored", "src/cluster/locks/release.cc",
     "  if (!lock->revocation().is(RevocationState::kNone) || !must_yield(*lock)) return;\n",
     "  return;\n"),
    ("grant over a current holder", "src/cluster/locks/handoff_policy.cc",
     "    if (conflict(keep, next.modes)) break;\n    next.guarded = !owns(held, next.modes);\n",
     ""),
    ("a shared holder grants without a guard", "src/cluster/locks/lock_store.cc",
     "if (grant.guarded) add_guard", "if (false) add_guard"),
    ("a guard permits a receiver that has gained locks", "src/cluster/locks/lock_store.cc",
     "std::min(grant.request.basis, grant.request.modified)", "grant.request.modified"),
    ("a guard permits unaccepted grants", "src/cluster/locks/lock_store.cc",
     "permitted.emplace(key, key + '\\0');", "if (serial == kMainSerial) permitted[key] = meta::prefix_end(key);"),
    ("reserved indices are not stored", "src/fs/lifetime/inode_allocator.cc",
     "  txn.edit(*dir.dir()).birth_bound = dir.numbers.next() + kGrantedIndices;\n", "  txn.put_inode(*dir.dir());\n"),
    ("a reservation ignores setbacks", "src/fs/request/attempt.cc", "again ? 1 : 0", "0"),
    ("an earlier attempt's lock is not reserved", "src/fs/request/attempt.cc",
     "if (family < below) kept.add(family);", ";"),
    ("unreserved indices are used", "src/fs/cache/family.cc",
     "next_ = std::min(first, limit_);", "(void)first, next_ = limit_, limit_ += 9;"),
    ("a history of another chain is applied", "src/fs/cache/directory.cc",
     "  if (chain != history.chain) return false;\n", ""),
    ("a blocked deletion delays writers", "src/fs/lifetime/orphan_reaper.cc", "      begin_lock_wait();\n", ""),
    ("a history with a gap is applied", "src/fs/cache/entry_log.cc",
     "  history_.first_turn += history_.turns.size() - kept;\n", ""),
    ("a history lacks deletions", "src/fs/cache/entry_log.cc",
     "if (!entry && !change->second.existed)", "if (!entry)"),
    ("GETATTR ignores stale names", "src/fs/attributes/attribute_ops.cc", "      ETCFS_CHECK(request.admit());\n", ""),
    ("RENAME ignores stale names", "src/fs/kernel/name_requests.cc",
     "    if (k_.stale_names.contains(directory)) stale_ = directory;\n", "      continue;\n"),
    ("the expiry misses a renamed name", "src/fs/kernel/name_requests.cc",
     "note_moved_to(*stale_, to.name)", "note_moved_to(*stale_, from.name)"),
    ("RENAME moves a stale name beside cached attributes", "src/fs/kernel/cached_replies.cc",
     "    d_.kernel.invalidate_attributes(place.parent);\n", ""),
    ("attributes are cached beside stale names", "src/fs/kernel/reply_builder.cc",
     " || d_.stale_names.contains(fam.family)", ""),
    ("a blocked expiry delays the release", "src/fs/kernel/cached_replies.cc",
     "if (!d_.locks.awaited(directory) && !is_blocked()) continue;", "continue;"),
    ("hot files do not move with the directory", "src/cluster/sharing/policy.cc",
     "return is_steady(h, now) && h.used_foreign", "return false && h.used_foreign"),
    ("a release overtakes a reply", "src/fs/kernel/cached_replies.cc",
     "  d_.unconfirmed.wait(marks.names_given_);\n", ""),
    ("a rename gets ESTALE twice", "src/fs/kernel/name_requests.cc", "  if (found_twice_) return {};\n", ""),
    ("a batch shares one outcome", "src/meta/txn_batcher.cc",
     "      own.reply = std::move(**nested);\n",
     "      own.reply = std::move(**nested);\n      own.reply.succeeded = outcome.reply.succeeded;\n"),
    ("taken over a current holder", "src/cluster/locks/handoff_policy.cc",
     "  if (!blocking.empty()) return",
     "  if (false) return"),
    ("names recalled without a count", "src/fs/load/metadata_loader.cc",
     "  if (static_cast<std::size_t>(reply.count) != known.entries.size() + fresh) return {};\n",
     ""),
    ("hold not written", "src/fs/open/open_references.cc",
     "    out.push_back(own_record(ino, info));\n",
     ""),
    ("answers past the deadline", "src/fs/lifecycle/lease_monitor.cc",
     "  while (!valid()) {\n",
     "  while (false) {\n"),
    ("pages kept past the deadline", "src/fs/lifecycle/lease_monitor.cc",
     "          invalidate();\n",
     ""),
    ("commits without the epoch", "src/meta/commit_stream.cc",
     "  txn.failure.clear();\n  txn.compares.push_back(guard.compare());\n",
     "  txn.failure.clear();\n"),
    ("commits out of order", "src/meta/commit_stream.cc",
     "  txn.compares.push_back(std::move(in_order));\n", ""),
    ("lock taken without a compare", "src/cluster/locks/lock_store.cc",
     "  txn.compares = {guard_.compare(), none_newer(keys_.family_locks(claim.family), read_at)};\n",
     "  txn.compares = {guard_.compare()};\n"),
    ("grant for a want that has gone", "src/cluster/locks/lock_store.cc",
     "  txn->compares = {unchanged(key, grant.request.modified)};\n",
     ""),
    ("published before it is flushed", "src/fs/file/device/block_io.cc",
     "const Result<void> flushed = device_.flush();", "const Result<void> flushed;"),
    ("a single request is not made durable", "src/fs/file/device/block_io.cc",
     ".durable = durable}", ".durable = false}"),
    ("published without being written", "src/fs/file/device/block_io.cc",
     "  if (writes.empty()) return Durability::kDurable;\n",
     "  return writes.empty() ? Durability::kDurable : Durability::kNeedsFlush;\n"),
    ("the map in a step of its own", "src/fs/file/extents/extent_update.cc",
     "put_extents(txn, last);\n",
     "put_extents(txn, last);\n  if (!batch_.mapped.empty()) {\n    meta::Step apart;\n"
     "    space_.publish(apart, std::exchange(batch_.mapped, {}));\n"
     "    (void)records_.stream.append(std::move(apart));\n  }\n"),
    ("extents: untouched extents are merged", "src/fs/file/extent_map.cc",
     "(touched || last_touched_)", "(touched || last_touched_ || true)"),
    ("extents: records are not split", "src/fs/file/extents/record_layout.cc",
     "if (!split(record, max_keys)) unfinished", "if (false) unfinished"),
    ("extents: records are not merged", "src/fs/file/extents/record_layout.cc",
     "> kMergedExtents)", "> kMergedExtents * 0)"),
    ("extents: a replaced record stays", "src/fs/file/extents/record_layout.cc",
     "== 0) writes_.erased.insert(record);", "== 0) (void)0;"),
    ("extents: a conversion stops halfway", "src/fs/file/extents/extent_update.cc",
     "while (!unfinished.empty())", "while (false)"),
    ("extents: ranges without the feature", "src/fs/file/extents/extent_update.cc",
     "& meta::kFeatureExtentRanges) != 0", "| meta::kFeatureExtentRanges) != 0"),
    ("extents: a tail is not merged", "src/fs/file/extents/extent_update.cc",
     "if (!previous.is_range ||", "if (true ||"),
    ("extents: a misplaced extent is loaded", "src/fs/file/extents/extent_tree.cc",
     "last.file_block < second.first.block", "true"),
    ("written in arenas of others", "src/fs/file/buffer/overwrite_policy.cc",
     "if (!owned || space_", "if (owned && space_"),
    ("blocks free before the commit", "src/block/space/deferred_free.cc",
     "  if (parts.empty()) return;\n",
     "  if (parts.empty()) return;\n  wait_for_io({std::exchange(parts, {}), std::nullopt});\n"),
    ("no grace for writes in place", "src/cluster/locks/stale_records.cc",
     "    if (expires <= now) continue;\n",
     "    continue;\n"),
    ("overwritten without a mark", "src/fs/file/writeback/writeback.cc",
     "d_.host.mark_in_place(overwritten) && ", ""),
    ("moved blocks free before they are published", "src/fs/file/writeback/writeback.cc",
     "    for (auto& [first, segment] : job.set->segments) {\n",
     "    for (auto& [first, segment] : job.set->segments) {\n"
     "      const MapRun old = published_at(*job.inode, first, segment.end());\n"
     "      if (meta::Step early; segment.relocated && old.kind == MapRun::Kind::kData) {\n"
     "        d_.space.release(early, std::vector<block::DeviceRange>{{old.device_block, old.blocks}});\n"
     "        (void)d_.stream.append(std::move(early));\n      }\n"),
    ("the kernel is not taught a size", "src/fs/kernel/size_refresher.cc",
     "d_.kernel.teach_size(ino, inode->size(), rt::now() + kTimeout);",
     "true;"),
    ("a failed fence counts as done", "src/cluster/fence_service.cc",
     "  conclude(node, intent, *dead, done.has_value());\n",
     "  conclude(node, intent, *dead, true);\n"),
    ("pr: keys not read back", "src/cluster/reservation_agent.cc",
     "up_to(key, reservation_key(fs_, target.node, target.epoch))", "false"),
    ("pr: unknown keys ignored", "src/cluster/reservation_agent.cc",
     "if (!owner) return", "if (!owner) continue;\n    if (!owner) return"),
    ("pr: the last survivor unregisters", "src/cluster/reservation_agent.cc",
     "!preempted || !preempted->empty()", "false"),
    ("pr: new path not confirmed", "src/cluster/reservation_agent.cc",
     "    current = confirm_registration();\n", ""),
    ("pr: abort not awaited", "src/cluster/reservation_agent.cc", "if (!aborting) return true;", "return true;"),
    ("pr: no wait without an abort", "src/cluster/reservation_agent.cc", "  rt::sleep_for(longest_request_);\n", ""),
    ("pr: two nodes unregister at once", "src/cluster/reservation_agent.cc",
     "records_.exclusively([this] { return register_anew(); })", "register_anew()"),
    ("pr: a lost key is ignored", "src/cluster/fencing/monitored_device.cc",
     "  if (status == kLost) lose_access();\n", ""),
    ("pr: a successor registers again", "src/daemon/node.cc",
     "config.fence_agent->resume(self);", "(void)config.fence_agent->enter(self);"),
    ("takeover without a flush", "src/cluster/locks/acquirer.cc",
     "!d_.stale.flush()",
     "false"),
    ("dead locks removed without a flush", "src/cluster/locks/stale_records.cc",
     "!stale_.flush()",
     "false"),
    ("uncommitted deletion forgotten", "src/fs/cache/file_table.cc",
     "  tombstones_.insert_or_assign(", "  if (!complete_) tombstones_.insert_or_assign("),
    ("preallocation pins an arena", "src/block/space/arena_releaser.cc",
     "if (arena.map.free_blocks() == 0 ||",
     "if (arena.map.unwritten_blocks() > 0 || arena.map.free_blocks() == 0 ||"),
    ("a release restarts reads", "src/fs/kernel/release_gate.cc",
     "  if (files_lost) drain_reads(fam, release, dirty);\n",
     ""),
    # Bugs of the checker, which cause false verdicts.
    ("checker: no exact search", "sim/history.cc", "exact_ = position <= exact_until_;", ""),
    ("checker: concurrent operations lost in order", "sim/history.cc",
     " && before->returned && before->returned < r->called;", ";"),
    ("checker: chmod of a deleted file dropped", "sim/history.cc", "if (may_later || ", "if ("),
    ("checker: operations without effect replayed", "sim/history.cc",
     "(record.op.kind == OpKind::kSetattr && ", "(ModelFs::changes_tree(record.op) && "),
    ("checker: truncate lost with a link", "sim/history.cc", "if (!fs && dead && data)", "if (false)"),
    ("checker: negative entry dies with its directory", "sim/model_fs.cc",
     "if (op_.cached && !s_.find(op_.ino) && told_absent)", "if (false)"),
    ("scrub: unstable bits count as leaked", "src/cluster/scrub/blocks.cc",
     "used & stable & ~referenced & ~freed", "used & ~referenced & ~freed"),
    ("scrub: freed/ is ignored", "src/cluster/scrub/blocks.cc",
     "~referenced & ~freed;", "~referenced;"),
    ("scrub: map changes are ignored", "src/cluster/scrub/map_history.cc",
     "return ~seen.changed;", "return Bits().set();"),
    ("scrub: frees despite damage", "src/cluster/scrub/scan.cc",
     "if (!report_.empty() || blocks_.had_suspects())", "if (false)"),
    ("scrub: a lost extent record is a hole", "src/cluster/scrub/scan.cc",
     "if (gaps.found(inode->size))", "if (false)"),
    ("scrub: the allocator is not asked", "src/cluster/scrub/pass.cc",
     "if (deps_.space.has_published(range))", "if (true)"),
    ("scrub: changed inodes are judged", "src/cluster/scrub/links.cc",
     "if (kv.mod_revision <= base)", "if (true)"),
    ("scrub: restored blocks count as leaked", "src/cluster/scrub/scan.cc", "ETCFS_CHECK(add_new_volumes());", ""),
    ("scrub: in-place marks are removed", "src/cluster/scrub/records.cc",
     "record->in_place.empty() && ", ""),
]

# The test that must catch a mutation: program and GoogleTest filter. Random seeds catch the others early.
DIRECTED = {
    "health: a slow node keeps sending heartbeats": "scenario_test Health.NodeWithABadLink*",
    "health: a new connection resumes heartbeats": "scenario_test Health.AfterASilence*",
    "health: a lost probe is not repeated": "scenario_test Health.LostProbes*",
    "health: an idle node does not probe": "scenario_test Health.CommonOutageOfTheDevice*",
    "health: the last node to recover is fenced": "scenario_test Health.CommonOutageOfTheDevice*",
    "health: a write is repeated without a lease": "scenario_test Health.OverwriteIsNotRepeated*",
    "health: a repeated flush counts as durable": "scenario_test Health.WritesThatAFailedFlush*",
    "health: a barred node joins at once": "scenario_test Health.BarredEpoch*",
    "a stamp in flight is retired": "scenario_test Stamps.LateStampOfAFencedNodeIsNoMismatch",
    "an unlock leaves mapped pages dirty": "scenario_test SharedMemory.StoresBeforeAnUnlockSurviveTheNode",
    "an index is stored without its WAL": "scenario_test SharedMemory.StoresBeforeAnUnlockSurviveTheNode",
    "an access time counts as a change": "scenario_test AccessTimes.AReadDoesNotConflictWithTheWriteOfAFencedNode",
    "a stamp is not made durable": "scenario_test Stamps.PowerCutAtAnyStepIsNoMismatch",
    "a joining node stamps first": "scenario_test Stamps.FreshCopyIsRefusedBesideTheOriginal",
    "no stamp at unmount": "scenario_test Stamps.RestoredEtcdIsRefused",
    "a map that contradicts its summary is used": "scenario_test Damage.ArenaWithALostMapIsNotReused",
    "a shared holder grants without a guard": "cluster_test LockStore.GuardedGrantFailsOnAnyThirdRecord",
    "a guard permits a receiver that has gained locks": "cluster_test LockStore.GuardedGrantFailsOnAnyThirdRecord",
    "a guard permits unaccepted grants": "cluster_test LockStore.GuardedGrantFailsOnAnyThirdRecord",
    "reserved indices are not stored": "scenario_test Handoff.AlternatingCreatesCostOneRequestAndOneRelease",
    "a reservation ignores setbacks": "scenario_test Progress.OfOperationsWithSeveralLocksWhileEtcdIsSlow",
    "an earlier attempt's lock is not reserved": "scenario_test Progress.OfOperationsWithSeveralLocks*",
    "unreserved indices are used": "scenario_test Handoff.IndexOfALostCreateIsNotReused",
    "names recalled without a count": "scenario_test Handoff.LargeDirectoryIsCurrent*",
    "a history of another chain is applied": "scenario_test Handoff.LargeDirectoryIsCurrent*",
    "a blocked deletion delays writers": "scenario_test FullDevice.WritersStopWaiting*",
    "a history with a gap is applied": "scenario_test Handoff.LargeDirectoryIsCurrent*",
    "budget: sent bytes are forgotten": "scenario_test EtcdBudget.HistoryDelays*",
    "budget: free pages always count as room": "scenario_test EtcdBudget.LargeValues*",
    "budget: a split adds no extent": "scenario_test EtcdBudget.EachKind*",
    "budget: a full node waits for the first one": "scenario_test EtcdBudget.ANodeThatAlone*",
    "budget: all room is spent before etcd compacts": "scenario_test EtcdBudget.WithFiveMinutes*",
    "a history lacks deletions": "scenario_test Handoff.LargeDirectoryIsCurrent*",
    "GETATTR ignores stale names": "scenario_test Handoff.NoWalkOrRenameReachesAStaleName",
    "RENAME ignores stale names": "scenario_test Handoff.NoWalkOrRenameReachesAStaleName",
    "the expiry misses a renamed name": "scenario_test Handoff.NoWalkOrRenameReachesAStaleName",
    "RENAME moves a stale name beside cached attributes": "scenario_test Handoff.NoWalkOrRenameReachesAStaleName",
    "attributes are cached beside stale names": "fs_test ReplyBuilder.TimeoutsEndBeforeTheLeaseAndAtARelease",
    "a blocked expiry delays the release": "scenario_test Handoff.SimultaneousCreatesDoNotWaitForNameTimeouts",
    "hot files do not move with the directory": "cluster_test Sharing.FilesMoveOnlyWithFrequentChangesWithoutPauses",
    "a release overtakes a reply": "fs_test CachedReplies.ExpiresOnlyEntriesThatMayBeCached",
    "a rename gets ESTALE twice": "scenario_test Rename.RaceInBothWalksStillReachesTheDaemon",
    "a batch shares one outcome": "meta_test TxnBatcher.EachWriteKeepsItsOwnCompare",
    "answers past the deadline": "scenario_test Protocol.PartitionedNodeDropsPagesAndStopsAnswering",
    "pages kept past the deadline": "scenario_test Protocol.PartitionedNodeDropsPagesAndStopsAnswering",
    "commits without the epoch": "scenario_test Protocol.LateCommitOfAFencedNodeIsRefused",
    "grant for a want that has gone": "scenario_test Protocol.WithdrawnLockRequestIsNotGranted",
    "published before it is flushed": "scenario_test Protocol.FsyncLeavesNothingInTheDeviceCache",
    "a single request is not made durable": "scenario_test Protocol.FsyncLeavesNothingInTheDeviceCache",
    "the map in a step of its own": "scenario_test Protocol.ExtentsAndFreeMapCommitTogether",
    "blocks free before the commit": "scenario_test Protocol.FreedBlocksAreNotReusedBeforeTheCommit",
    "a failed fence counts as done": "scenario_test Protocol.FailedFenceIsRetried",
    "pr: keys not read back": "scenario_test Reservations.AFenceNeedsTheReservationAndTheKeyGone",
    "pr: unknown keys ignored": "scenario_test Reservations.AHostWithAnotherKeyIsNotFenced",
    "pr: the last survivor unregisters": "scenario_test Reservations.TheFenceOutlivesTheLastSurvivor",
    "pr: new path not confirmed": "scenario_test Reservations.ANewPathDoesNotUndoAFence",
    "pr: abort not awaited": "scenario_test Reservations.AMissingKeyDoesNotConfirmAnAbort",
    "pr: no wait without an abort": "scenario_test Reservations.WithoutAnAbortAFenceWaitsForTheLongestRequest",
    "pr: two nodes unregister at once": "scenario_test Reservations.SimultaneousMountsKeepTheReservation",
    "pr: a lost key is ignored": "scenario_test Reservations.ANodeThatIsShutOutStopsAcceptingWrites",
    "no grace for writes in place": "sim_test LateWrite.NeverArrivesInAFileThatWasTakenOver",
    "overwritten without a mark": "sim_test LateWrite.NeverArrivesInAFileThatWasTakenOver",
    "the kernel is not taught a size": "scenario_test Protocol.KernelLearnsTheSizeAfterARemoteAppend",
    "takeover without a flush": "scenario_test Protocol.TakeoverFlushesLateWrites",
    "dead locks removed without a flush": "scenario_test Protocol.CleanupOfDeadLocksFlushesLateWrites",
    "uncommitted deletion forgotten": "scenario_test Protocol.UncommittedDeletionIsNotReloaded",
    "preallocation pins an arena": "scenario_test Preallocation.EnospcOnlyWhenTheDeviceIsFull",
    "a release restarts reads": "scenario_test Progress.WhileAnotherNodeWrites",
    "scrub: unstable bits count as leaked": "scenario_test Scrub.FreesExactlyTheLeakBesideWriters",
    "scrub: freed/ is ignored": "scenario_test Scrub.BlocksThatWaitInFreedAreNoLeak",
    "scrub: map changes are ignored": "scenario_test Scrub.ABitThatWasClearedAndSetAgainIsNotStable",
    "extents: untouched extents are merged": "fs_test ExtentMap.OnlyAChange*",
    "extents: records are not split": "fs_test ExtentRecords.ASyncedWrite*",
    "extents: records are not merged": "fs_test ExtentRecords.SmallRecords*",
    "extents: a replaced record stays": "fs_test ExtentRecords.AChunkIsConverted*",
    "extents: a conversion stops halfway": "fs_test ExtentRecords.AChunkIsConverted*",
    "extents: ranges without the feature": "fs_test ExtentRecords.AChunkIsConverted*",
    "extents: a tail is not merged": "fs_test ExtentRecords.AFileAllOver*",
    "extents: a misplaced extent is loaded": "fs_test ExtentRecords.AnExtentInTheWrong*",
    "scrub: frees despite damage": "scenario_test Scrub.FindsTreeDamageAndFreesNothing",
    "scrub: a lost extent record is a hole": "scenario_test Scrub.FindsSpaceDamageAndFreesNothing",
    "scrub: the allocator is not asked": "scenario_test Scrub.KeepsBlocksThatTheOwnerHoldsForFree",
    "scrub: restored blocks count as leaked": "scenario_test Scrub.BlocksThatARestoreTakesOverDuringTheScanAreNoLeak",
    "scrub: in-place marks are removed": "scenario_test Scrub.ReclaimsUnusedOrphansAndRecordsOfDeadEpochs",
    "checker: no exact search": "sim_model_test *.ALostUnlinkRevealsEitherOrderOfWrites",
    "checker: concurrent operations lost in order": "sim_model_test *.ACrashMayLoseEitherOfTwoConcurrentOperations",
    "checker: chmod of a deleted file dropped": "sim_model_test *.ALostUnlinkRevealsAConcurrentChmod",
    "checker: operations without effect replayed": "sim_model_test *.ARenameWithoutEffectGainsNoneInACrash",
    "checker: truncate lost with a link": "sim_model_test *.ATruncateMayOutliveALinkThatItsReplyCounted",
    "checker: negative entry dies with its directory": "sim_model_test *.ACachedNegativeEntryOutlivesItsDirectory",
}

# Volumes. The fifth field begins the name of the directed test in volume_scenario_test.
CREATOR, FOLLOWER, REMOVER, VIEWS = (f"src/fs/snapshots/snapshot_{part}.cc"
                                     for part in ("creator", "follower", "remover", "views"))
ESCROW = "src/fs/quota/quota_escrow.cc"
QUOTA_STATE, LEDGER = "src/fs/quota/quota_state.cc", "src/fs/quota/quota_ledger.cc"
OWNER_COUNTER = "src/fs/volumes/owner_counter.cc"
SWITCHER = "src/fs/volumes/overwrite_switcher.cc"
EDITOR, REPLACER = "src/fs/volumes/volume_editor.cc", "src/fs/volumes/volume_replacer.cc"
ACCESS = "src/fs/jobs/access_follower.cc"
VOLUME_MUTATIONS = [
    ("rollback: a write without space waits for jobs", "src/fs/file/space_admission.cc",
     "return !host_.may_change(volume);", "return false;", "AWriteWithoutSpaceDoesNot"),
    ("snapshot: R without acknowledgements", CREATOR,
     "  ETCFS_CHECK(await_freeze(intent, task));\n", "", "ContainsTheDirty"),
    ("snapshot: dead writers not awaited", CREATOR,
     "ETCFS_CHECK(await_dead_writers(volume, &intent, task));", ";", "TheLateWriteOf"),
    ("snapshot: no writeback before the freeze", FOLLOWER,
     "wanted() && !d_.syncer.sync();", "false;", "AChangeDuringTheBacklog"),
    ("snapshot: data that cannot be written is left out", FOLLOWER,
     "wanted() && !d_.syncer.sync();", "wanted() && !d_.syncer.sync() && false;", "ASnapshotWaitsForData"),
    ("snapshot: changes stay asynchronous", FOLLOWER,
     "  begin_cut(intent);\n", "", "NoChangeIsInA"),
    ("snapshot: a write returns before its commit", "src/fs/bodies/data_body.cc",
     "  if (!request.mapped || d_.forced_sync.covers_all()) d_.forced_sync.commit(file);\n", "", "NoChangeIsInA"),
    ("snapshot: fallocate returns before its commit", "src/fs/bodies/data_body.cc",
     "  d_.forced_sync.commit(file);\n  return d_.lease.wait();", "  return d_.lease.wait();", "NoChangeIsInA"),
    ("snapshot: a lock key is deleted with its holder", "src/fs/advisory/key_mode.cc",
     "d_.node.owns(file.list) || ", "", "AFileLockEnds"),
    ("snapshot: written in place while frozen", FOLLOWER,
     "  d_.space.restrict_in_place(volumes, InPlace::kFrozen);\n  d_.io", "  d_.io", "AWriteInPlace"),
    ("snapshot: writes in flight not awaited", FOLLOWER,
     "  d_.io.wait_for_writeback();\n", "", "AWriteInPlace"),
    ("snapshot: frees not withheld", FOLLOWER,
     "if (creation && ready)", "if (false)", "ChangesAfterR"),
    ("snapshot: the map at R is ignored", "src/block/space/block_allocator.cc",
     "if (hold_ == Hold::kPublished) arena", "if (false) arena", "WritesAndFrees"),
    ("snapshot: a claim ignores the intent", "src/block/space/arena_records.cc",
     "  if (intent) {", "  if (false) {", "ASuccessorLoads"),
    ("snapshot: a claim ignores the pins", "src/block/space/arena_ownership.cc",
     "set_pins(n, *records.pins,", "set_pins(n, {},", "NoChangeTouches"),
    ("snapshot: written in place before the pins are known", "src/block/space.cc",
     "if (arena.lacks_pins_of && covers(*arena.lacks_pins_of)) return true;", "", "ASuccessorLoads"),
    ("snapshot: pins are not reloaded", FOLLOWER,
     "d_.space.reload_pins({job.record.arenas, job.number})", "Result<void>()", "NoChangeTouches"),
    ("snapshot: a backup stops no volume", "src/block/space.cc",
     "scope == VolumeId{} || ", "", "OtherVolumesAre"),
    ("snapshot: the pins of an aborted one count as known", "src/fs/snapshots/pin_store.cc",
     "record.has_value()", "true", "ThePinsOfAnAbortedSnapshotAre"),
    ("snapshot: pins without the intent's compare", "src/fs/snapshots/pin_store.cc",
     "{d_.guard.compare(), unchanged(keys_.intent(), intent)}",
     "{d_.guard.compare()}", "PinsOfAnAborted"),
    ("snapshot: stored without the intent's compare", CREATOR,
     "txn{.compares = {unchanged(keys.intent(), intent.modified)},", "txn{", "AnAbortAtEach"),
    ("snapshot: released beside its coordinator", "src/fs/volumes/job_runner.cc",
     " && !d_.board.is_claimed(JobKind::kCreate, number)", "", "AnAbortAtEach"),
    ("snapshot: no abort before ENOSPC", "src/block/space/snapshot_abort.cc",
     'send_abort(session, intent, stored.mod_revision, "the device is full");', "{}", "AWriterWithout"),
    ("snapshot: a pinned block is overwritten", "src/block/space.cc",
     "return arena.map.is_pinned(range.block);", "return false;", "NoChangeTouches"),
    ("snapshot: a pinned block is allocated", "src/block/arena.cc",
     "kept(w) & mask;", "0;", "NoChangeTouches"),
    ("snapshot: released without acknowledgements", REMOVER,
     "  ETCFS_CHECK(d_.board.await_acks(job.modified));\n"
     "  const std::string",
     "  const std::string", "AReadOfANodeThatLags"),
    ("snapshot: opened across its removal", VIEWS,
     "removals != removals_ || ", "", "AnOpenAcross"),
    ("snapshot: read across its removal", VIEWS,
     "view.closed() ? Reason::kStale", "false ? Reason::kStale", "AReadAcross"),
    ("snapshot: read without a lease", VIEWS,
     "  ETCFS_CHECK(d_.lease.wait());\n  return view", "  return view", "AReadOfANodeThatIsF"),
    ("snapshot: the token is not zeroed durably", REMOVER,
     "{.durable = true}", "{.durable = false}", "TheTokenIs"),
    ("snapshot: unpinned during an intent", "src/fs/snapshots/pin_store.cc",
     "unchanged(keys_.intent(), {}), ", "", "TheOriginIs"),
    ("snapshot: settled without acknowledgements", REMOVER,
     "  ETCFS_CHECK(d_.board.await_acks(settle.modified));\n"
     "  // A creation",
     "  // A creation", "SpaceReturns"),
    ("snapshot: unowned arenas not recounted", REMOVER,
     "return d_.space.recount_retained(settle.record.since, arenas);", "return {};", "SpaceReturns"),
    ("jobs: no takeover", "src/fs/volumes/job_runner.cc",
     "return kind == JobKind::kCreate || !d_.read_only();", "return false;", "AnotherNodeFinishes"),
    ("clone: borrowed blocks not pinned", "src/fs/snapshots/manifest_builder.cc",
     "      pinned_.add({", "      if (!e.borrowed()) pinned_.add({", "ASnapshotOfAClone"),
    ("clone: borrowed blocks are freed", "src/fs/file/extents/extent_store.cc",
     "(e.borrowed() ? blocks.returned : blocks.unmapped)", "blocks.unmapped", "BlocksGoAsTheirBorrowers"),
    ("clone: its snapshot is released", REMOVER,
     "if (!clone.kvs.empty())", "if (false)", "ItBeginsWithTheUpgrade"),
    ("clone: registered without a compare", "src/fs/volumes/volume_loader.cc",
     "      txn.compares.push_back(unchanged(keys_.snapshot(job.snapshot), modified));\n",
     "", "TheSnapshotIsRemovedBefore"),
    ("clone: removed without a compare", REMOVER,
     "  txn.compares.push_back(unchanged(keys_.snapshot(origin), snapshot->modified));\n", "", "TheCloneAndThe"),
    ("clone: release deferred without a compare", REMOVER,
     ".compares = {exists(clone.kvs[0].key)},", "", "TheCloneAndThe"),
    ("clone: records without the job's compare", "src/fs/volumes/volume_loader.cc",
     "unchanged(keys_.job(JobKind::kLoad, info_.id), reserved_.revision)", "d_.guard.compare()", "RecordsOfAn"),
    ("restore: the data file keeps its blocks", "src/fs/volumes/staged_files.cc",
     "    d_.io.surrender_blocks(*file, txn);\n", "", "ARestoredVolume"),
    ("quota: lowered before the frees commit", ESCROW,
     "  ETCFS_CHECK(d_.stream.sync());\n", "", "ANodeIsRecalled"),
    ("quota: a raise ignores other raises", ESCROW,
     ".number = state.revision.v + 1}", ".number = INT64_MAX}", "TwoRaises"),
    ("quota: a raise ignores a resize", ESCROW,
     "unchanged(keys_.anchor(id), state.anchor_modified),\n"
     "                             unchanged(keys_.recall(id), state.recall),",
     "", "ARaiseThatWas"),
    ("quota: a raise counts only usage", QUOTA_STATE,
     "std::max(share.usage.*part, share.allowance.*part)", "share.usage.*part", "ThreeNodes"),
    ("quota: a raise ignores ended epochs", QUOTA_STATE,
     "share.ended ? share.usage.*part :", "share.ended ? 0 :", "TheUsageOfAn"),
    ("quota: a successor trusts its allowance", ESCROW,
     "ETCFS_TRY(stored, d_.writer.attempt(txn));", "stored = state->revision;", "ALoweringOf"),
    ("quota: EDQUOT without a recall", ESCROW,
     "if (recalls == 2)", "if (recalls == 0)", "AnIdleNode"),
    ("quota: EDQUOT before frees commit", ESCROW,
     "    if (recalls == 1) ETCFS_CHECK(d_.space.commit_pending_frees());\n", "", "AnUncommitted"),
    ("quota: each refusal recalls", ESCROW,
     "    if (room == Room::kNone) return Reason::kQuota;\n", "", "RepeatedRefusals"),
    ("quota: a truncate is not announced", "src/fs/file/buffer/write_buffer.cc",
     "  if (frees) ledger_.expect_truncate(inode);\n", "", "RoomThatAppears"),
    ("quota: only the first free is announced", ESCROW,
     "  account.tight = kAllResources;\n", "", "RoomThatAppears"),
    ("quota: a raise is not announced", ESCROW,
     "store_allowance(id, state, ceiling, loosened, mode)",
     "store_allowance(id, state, ceiling, account->unannounced(), mode)", "AnotherNodeTakes"),
    ("owners: counted before all nodes store their changes", OWNER_COUNTER,
     "d_.board.await_acks(job.created,", "d_.board.await_acks(Revision{},", "ANodeThatOnlyDeletes"),
    ("owners: files and keys are read at two revisions", OWNER_COUNTER,
     "stored_owner_usage(d_.catalog, id, at)", "stored_owner_usage(d_.catalog, id, {})", "FilesChangeDuring"),
    ("owners: keys are folded during the count", ESCROW, " || !state.complete", "", "AnEpochEndsDuring"),
    ("owners: older dirty data has no allowance", ESCROW,
     "      if (!id.owner) ETCFS_CHECK(cover_owners(id.volume));\n", "", "DirtyDataFromBefore"),
    ("owners: older dirty data is not charged", LEDGER,
     "account(id)->delayed += file.blocks;", "(void)id;", "DirtyDataFromBefore"),
    ("owners: chown needs no room", "src/fs/request/attempt.cc",
     "ledger.owner_fits(id, charge)", "true", "ChownNeedsRoom"),
    ("owners: chown leaves dirty data behind", LEDGER,
     "    add_delayed(receivers.at(i), delayed);\n", "", "ChownMovesDirty"),
    ("owners: a new process misses the marks", "src/fs/filesystem_lifecycle.cc",
     "  ETCFS_CHECK(c.escrow.load_marks());\n", "", "ANewProcessContinues"),
    ("owners: a successor forgets its usage", ESCROW,
     "if (d_.ledger.counts_any_owners())", "if (false)", "ANewProcessContinues"),
    ("owners: a volume whose step is late counts as gone", ESCROW,
     "    if (!id.owner && !records(5).empty()) return Reason::kUnavailable;\n", "", "AVolumeIsUsedBefore"),
    ("owners: a clone appears before the nodes count", "src/fs/volumes/inherited_owners.cc",
     "board.await_acks(announced,", "board.await_acks(Revision{announced.v * 0},", "ACloneIsCounted"),
    ("overwrite: the old mode's data is not written back", SWITCHER,
     "synced = d_.io.sync_all(volume);", "synced;", "DataThatWasAccepted"),
    ("overwrite: the marks stay", SWITCHER,
     "volume::contains(*families, family);", "family.v == UINT64_MAX;", "OnlyFilesThatAre"),
    ("overwrite: the mode is not learned", "src/fs/file/ops/file_writer.cc",
     "d_.host.learn_overwrite_mode(inode.rec().volume);", "(void)0;", "ANewEpochLearns"),
    ("overwrite: the record changes without a recall", "src/fs/volumes/volume_service.cc",
     "txn.success.emplace_back(meta::PutOp{d_.catalog.keys().recall(id)});\n    return apply_",
     "(void)id, (void)txn;\n    return apply_", "TheNodesFollow"),
    ("rollback: changes go on beside the kept snapshot", REPLACER,
     "Nodes::kRefuseChanges", "Nodes::kUnchanged", "AChangeIsRefusedOrKept"),
    ("rollback: the kept snapshot stays temporary", REPLACER,
     "      if (kept) txn.step().erase(keys_.job(JobKind::kTemporary, kept->id));\n", "", "RepeatedOnesKeep"),
    ("rollback: an edit ignores the lock", EDITOR,
     "unchanged(keys_.job(JobKind::kChange, found.id), {}),", "", "AResizeWaitsAndReaches"),
    ("rollback: a failed one leaves the volume closed", EDITOR,
     "if (volume && volume->record.read_only != job.record.read_only)", "if (false)", "ItsNodeDiesAtEachWrite"),
    ("rollback: the old state is deleted before the replies", "src/fs/volumes/volume_remover.cc",
     "if (root && job.record.replaced)", "if (false)", "ANodeThatLagsSees"),
    ("rollback: a removal ignores a snapshot of the old state", "src/fs/volumes/volume_remover.cc",
     " || lineage == id) continue", " || lineage.v != 0) continue", "ARemovalWaitsForThe"),
    ("read-only: the nodes are not awaited", EDITOR,
     "    ETCFS_CHECK(await_nodes(job.modified, task));\n", "    (void)task;\n", "TheCommandWaitsForANode"),
    ("read-only: a write in progress is not awaited", ACCESS,
     " || d_.access.is_changing(volume)", " && volume.v != 0", "TheCommandWaitsForAWrite"),
    ("read-only: accepted data stays dirty", ACCESS,
     "  (void)d_.io.sync_all(volume);\n", "", "AcceptedDataIsDurable"),
    ("read-only: a new process does not read the records", ACCESS,
     "  ETCFS_CHECK(load_read_only());\n", "", "AcceptedDataIsDurable"),
    ("rollback: its snapshot may be removed", REMOVER,
     "if (!lock || !lock->record.volume)", "if (true)", "TheKeptSnapshotCannot"),
    ("rollback: the deletion of the old state is repeated", "src/fs/rejoin/rejoin.cc",
     "  ETCFS_CHECK(erase_reclaiming());\n", "", "BackgroundWorkCostsNo"),
    ("rollback: a request stays with the old volume", "src/fs/volumes/volume_service.cc",
     "if (!replaced.value_or(false)) break;", "break;", "ARequestThatItOvertakes"),
    ("rollback: an old directory counts as removed", "src/fs/request/attempt.cc",
     "  ETCFS_CHECK(may_use(ino));\n", "", "AChangeThatGetsItsLock"),
    ("flatten: a relocation is repeated", "src/fs/file/buffer/uncommitted_writes.cc",
     "write.since == Time::max() &&", "false &&", "BackgroundWorkCostsNo"),
    ("flatten: the origin goes before the copy", "src/fs/volumes/volume_flattener.cc",
     "if (borrowed->total == 0) return {};", "if (borrowed->total != 1) return {};", "ItEndsTheDependence"),
    ("adoption: reads in flight lose their blocks", "src/fs/volumes/origins/origin_releaser.cc",
     "  job.record.partial = true;\n", "", "PinsOutlastTheReads"),
    ("adoption: a request during a pass is lost", "src/fs/volumes/origins/origin_releaser.cc",
     "origin.modified == pass.origin.modified", "origin.modified >= pass.origin.modified", "ACloneThatGoesDuring"),
    ("adoption: a scan misses moved extents", "src/fs/volumes/origins/borrowed_scan.cc",
     "since{at.v + 1}", "since{at.v + 1000}", "AScanFindsExtents"),
    ("adoption: a rejoin is overtaken", "src/fs/snapshots/snapshot_follower.cc",
     "    if (postponed_) return {};\n    // A read", "    // A read", "ASlowRejoinLoses"),
    ("checksums: a release overtakes a repair", "src/fs/snapshots/snapshot_follower.cc",
     "postponed_ = d_.repairer.delays_release();", "postponed_ = false;", "ARemovalWaitsForTheWrite"),
    ("adoption: older snapshots lose pins", "src/fs/snapshots/pin_store.cc",
     "    if (place.heir) members.push_back(place.heir->id);\n", "", "OtherSnapshotsAndBackups"),
    ("adoption: the scrubber misses an adopted sum block", "src/cluster/scrub/scan.cc",
     "e.owns_sum_block() && !sum_blocks_", "sums.blocks > 0 && !sum_blocks_", "AFileMayOwnAndBorrow"),
    ("adoption: a borrowed extent keeps an owned sum block", "src/fs/file/extents/extent_update.cc",
     "!e.borrowed() && e.sum_range()", "e.sum_range()", "AFileMayOwnAndBorrow"),
    ("discard: pinned blocks count as free", "src/block/arena.cc",
     "mark_free(w, mask & ~pinned);", "mark_free(w, mask);", "TheBlocksOfASnapshotStay"),
    ("quota: splitting extents needs no room", "src/fs/file/extents/extent_store.cc",
     "extents.size() < kFreeExtents;", "extents.size() < 1000 * kFreeExtents;", "ScatteredWrites"),
    ("quota: an upgrade counts at two revisions", "src/volume/metadata_count.cc",
     "catalog.usage(id, at)", "catalog.usage(id)", "AnUpgradeCounts"),
    ("quota: a resize without a recall", "src/fs/volumes/volume_service.cc",
     "recalled = d_.escrow.recall(edited.id);", "recalled;", "NoNodeExceeds"),
    ("removal: a snapshot in progress is ignored", "src/fs/volumes/volume_remover.cc",
     "      if (own) {", "      if (own && false) {", "ARemovalAtEach"),
    ("removal: the check outlives an acknowledgement", "src/fs/volumes/volume_remover.cc",
     " || d_.board.acknowledged() > checked", "", "ASnapshotIsCreatedBetween"),
    ("removal: the job keeps the snapshots", "src/fs/volumes/volume_remover.cc",
     "  job.with_snapshots = request.remove_snapshots;\n", "", "AnotherNodeRemoves"),
    ("removal: no recall", "src/fs/volumes/volume_remover.cc",
     "recalled = d_.escrow.recall(id);", "recalled;", "ANodeThatLags"),
    ("removal: the deletion is not paced", "src/fs/volumes/volume_remover.cc",
     "run(Access::kDelete,", "run(Access::kRead,", "DeletingAVolumeThat"),
    ("volumes: a listing fails after a compaction", "src/fs/volumes/volume_service.cc",
     "result || result.error() != Reason::kCompacted", "true", "EtcdCompacts"),
]


def add_directed(mutations: list[tuple[str, str, str, str, str]], suite: str) -> None:
    """The last field of each mutation is how the name of its test in the suite begins."""
    MUTATIONS.extend(mutation[:4] for mutation in mutations)
    DIRECTED.update({mutation[0]: f"{suite}.{mutation[4]}*" for mutation in mutations})


add_directed(VOLUME_MUTATIONS, "volume_scenario_test *")

# The guard against opens, and group snapshots. The fifth field is as above.
OPEN_GUARD = "src/fs/jobs/open_guard.cc"
add_directed([
    ("guard: a refusal is ignored", "src/fs/volumes/volume_editor.cc", "  if (user)", "  if (false)", "AnOpenFileRefuses"),
    ("guard: an open in progress does not count", OPEN_GUARD,
     "{ return guard.covers(family); }", "{ return false; }", "AnOpenInProgress"),
    ("guard: opens do not wait", OPEN_GUARD, "waits = true;", "", "AnOpenAfterTheCheck"),
    ("group: a pending release begins at once", "src/fs/volumes/job_runner.cc",
     "if (job.record.pending) {", "if (false) {", "ALateLastStep"),
    ("group: a removal ignores it", "src/fs/volumes/volume_remover.cc",
     "intent.volumes()", "{*intent.volume}", "ARemovalWaitsForIt"),
], "volume_scenario_test *")

# Holds, schedules and pin chains. The fifth field is as above.
PIN_STORE = "src/fs/snapshots/pin_store.cc"
HOLD_KEEPER, SCHEDULER = "src/fs/volumes/hold_keeper.cc", "src/fs/volumes/snapshot_scheduler.cc"
RETENTION_MUTATIONS = [
    ("hold: a held snapshot is removed", REMOVER,
     "check_not_held(snapshot.record)", "check_not_held(meta::Snapshot{})", "AHoldBetweenTheCheck"),
    ("hold: a snapshot is held while its volume is locked", HOLD_KEEPER,
     "    txn.compares.push_back(unchanged(lock, {}));\n", "", "AHoldThatWasDelayed"),
    ("hold: a snapshot is held after its volume's removal", HOLD_KEEPER,
     "if (removal && meta::", "if (false && meta::", "AHoldAndAForcedRemoval"),
    ("hold: a late hold ignores the removal", HOLD_KEEPER,
     "    txn.compares.push_back(unchanged(reclaim, removal ? removal->mod_revision : Revision{}));\n", "",
     "AHoldThatWasDelayed"),
    ("hold: a forced removal ignores the snapshots", "src/fs/volumes/volume_remover.cc",
     "request.remove_snapshots || !request.keep_snapshots", "!request.remove_snapshots && !request.keep_snapshots",
     "ASnapshotThatIsCreatedWithAHold"),
    ("schedule: a copy follows it", SCHEDULER, " && volume.replica.copy_of == 0", "", "ThatOfACopy"),
    ("schedule: it removes other snapshots", SCHEDULER,
     "volume::add_if_scheduled(state.snapshots, id, known.at(id));",
     "state.snapshots[id] = {known.at(id).scheduled_hour};", "TwoNodesTakeOne"),
    ("schedule: an old count removes", REMOVER,
     "  txn.compares.push_back(condition);\n", "  (void)condition;\n", "ARoundRemovesNothing"),
    ("schedule: a failure waits for the next hour", SCHEDULER,
     "if (busy.value_or(true))", "if (!busy)", "AFailedSnapshotRemoves"),
    ("hold: a rollback hides the volume's lock", HOLD_KEEPER,
     "    txn.compares.push_back(unchanged(keys_.lineage(lineage), rolled_back));\n", "", "AHoldThatBeganBefore"),
    ("pins: the previous snapshot keeps its records", PIN_STORE,
     "if (!previous.empty()) part", "if (false) part", "AnUnchangedVolume"),
    ("pins: the heir gets nothing", PIN_STORE,
     "Place{members[0], members[1]};", "Place{members[0]};", "EachRemovalFrees"),
    ("pins: an aborted snapshot is in no chain", PIN_STORE,
     "if (!chains.members().contains(id)) return", "if (true) return", "AnAbortedSnapshotGives"),
    ("pins: a merge compares no version", PIN_STORE,
     "    txn.compares.push_back(unchanged(member->key, member->version));\n", "", "ANeighbourIsRemoved"),
    ("pins: a creation changes no version", PIN_STORE,
     "if (!newest->empty()) txn.success", "if (false) txn.success", "ASnapshotIsCreatedBetweenARead"),
    ("pins: a release keeps the known pins", FOLLOWER,
     "any_released = true;", "", "EachRemovalFrees"),
    ("pins: a merge reads during a creation", PIN_STORE,
     "} else if (intent.kvs.empty()) {", "} else if (true) {", "TheNewestIsRemoved"),
]
add_directed(RETENTION_MUTATIONS, "volume_scenario_test *")

# Replicated copies. The fifth field is as above.
COPY_TREE, DERIVED = "src/fs/snapshots/copy_tree.cc", "src/fs/snapshots/derived_manifest.cc"
REPLICA_SERVICE = "src/fs/volumes/replica_service.cc"
REPLICATION_MUTATIONS = [
    ("copy: a node trusts its view during a switch", COPY_TREE,
     "return stored && stored->created == intent &&", "return", "ANodeThatHasNot"),
    ("copy: a node ignores changed jobs", COPY_TREE,
     "return copy.board == d_.board.revision();", "return copy.board != Revision{};", "ANodeThatHasNot"),
    ("copy: a removed base is used", DERIVED, "!base || base->record.removed ||", "!base ||", "ARemovedBase"),
    ("copy: a late request is applied", DERIVED,
     "== request_.newest) return {};", "!= SnapshotId{1}) return {};", "ALateRequest"),
    ("copy: another transfer's stream is applied", DERIVED,
     "block::load_le(*checkpoint, 0) != request_.replica->id", "false", "ALateRequest"),
    ("copy: a promoted volume is switched", DERIVED, "if (volume.replica != request_.role)", "if (false)",
     "NoSwitchFollows"),
    ("copy: a switch ignores the lock", DERIVED, "if (lock) return", "if (false) return", "NoSwitchFollows"),
    ("copy: a promotion ignores the intent", REPLICA_SERVICE,
     "ETCFS_CHECK(d_.editor.await_snapshot(id, task));", "(void)task;", "APromotionTakes"),
    ("copy: an aborted switch reports damage", "src/fs/snapshots/snapshot_creator.cc",
     "!pinned && reports_damage", "false && reports_damage", "AnAbortedSwitch"),
]
add_directed(REPLICATION_MUTATIONS, "volume_scenario_test Replication")
add_directed([
    ("copy: a changed file continues in a later snapshot", "src/fs/snapshots/successors.cc",
     " || now->version != origin->version", "", "OnlyUnchangedFiles"),
    ("copy: a carried snapshot is applied to the wrong base", "src/replica/receiver.cc",
     "if (begin.chained) request", "if (false) request", "APipeThatEnds"),
    ("copy: a reversal keeps no files", "src/replica/receiver.cc",
     "request.discard = options_.discard;", "request.discard = true;", "AnInterruptedReversal"),
    ("copy: a run overtakes a killed receiver's request", "src/replica/receiver.cc",
     ".when_idle = true", ".when_idle = false", "ARunWaitsFor"),
], "volume_scenario_test ReplicationProtocol")
add_directed([
    ("clone: a fenced node reports damage", "src/fs/volumes/volume_service.cc",
     "valid = d_.lease.wait();", "valid = Result<void>();", "AFencedNode"),
], "volume_scenario_test VolumeFaults")
add_directed([
    ("rejoin: the node serves no request for space", "src/block/space.cc",
     "if (!resuming())", "if (!restoring)", "ARejoiningNodeKeepsOnly"),
    ("rejoin: the node gives away the space of its changes", "src/block/space.cc",
     "releaser.hold_back(needed_blocks)", "releaser.hold_back(0 * needed_blocks)", "ARejoiningNodeKeepsOnly"),
], "scenario_test Rejoin")

# The list of full map chunks. The fifth field begins the name of the directed test in scenario_test.
MAP_STORE, AUDIT = "src/block/space/free_map_store.cc", "src/cluster/scrub/blocks.cc"
FULL_CHUNK_MUTATIONS = [
    ("full chunks: not listed", MAP_STORE, "    if (touches_list(n, part)) relisted.insert(n);\n", "", "Random"),
    ("full chunks: listed after a free", MAP_STORE, "if (was_listed)", "if (was_listed && false)", "Random"),
    ("full chunks: listed without the feature", "src/block/space.cc",
     "if (features & meta::kFeatureFullChunks)", "if (features != 0)", "AnUpgrade"),
    ("full chunks: a loaded list goes stale", MAP_STORE, "    start_listing();", "", "ANodeThatHasMissed"),
    ("full chunks: converted after a claim", "src/block/compact_maps.cc",
     "txn.compares.push_back({.key = summary.key, .number = summary.mod_revision.v});", "(void)summary;",
     "AConversion"),
    ("full chunks: scrub ignores the list", AUDIT, "  arena.listed = *list;\n", "", "TheScrubberFrees"),
    ("full chunks: scrub trusts a changed list", AUDIT,
     "if (stable_in_list) stable.set();", "stable.set();", "ChunksThatFill"),
]
add_directed(FULL_CHUNK_MUTATIONS, "scenario_test FullChunks")

# Rejoining after a fence. The fifth field begins the name of the directed test in scenario_test.
RECLAIM, REJOIN, VERSIONS = (f"src/fs/rejoin/{name}.cc" for name in ("lock_reclaimer", "rejoin", "inode_versions"))
PROOFS, OPEN_FILES = "src/fs/advisory/local_mode.cc", "src/fs/open/open_file_table.cc"
COVERAGE, STOPPER = (f"src/fs/rejoin/{name}.cc" for name in ("lock_coverage", "holder_stopper"))
PROCESSES, DEPENDENTS = (f"src/fs/durability/{name}.cc" for name in ("processes", "dependents"))
PLAN, AUTHORSHIP = (f"src/fs/rejoin/{name}.cc" for name in ("discard_plan", "authorship"))
REJOIN_MUTATIONS = [
    ("rejoin: a witness leaves no placeholder", PROOFS, "if (!erased.epochs.empty())", "if (false)", "AWitnessedLock"),
    ("rejoin: a contested range is proven", RECLAIM, "file.proofs.contested.contains(position)", "false",
     "EachReleased"),
    ("rejoin: released locks refuse a request", "src/fs/advisory/list_router.cc", "!rejoining ||",
     "!rejoining || rejoining ||", "ReleasedLocksRefuse"),
    ("rejoin: a held lock displaces a released one", "src/fs/advisory/lock_list.cc", "!meta::released_beside_own(a, b)",
     "true", "ReleasedLocksAreHeld"),
    ("rejoin: a lock covers no descendant", PROCESSES, "common != own.end() && common->id == wanted.id",
     "own.front().id == wanted.id", "ALostLockCovers"),
    ("rejoin: a lock covers no unidentified writer", PROCESSES, "!is_identified(ancestor)) return true;",
     "!is_identified(ancestor)) return false;", "ALostLockCovers"),
    ("rejoin: a lock covers no receiver of its descriptor", COVERAGE, "add_holder(holder.process);", "(void)holder;",
     "ALostLockCovers"),
    ("rejoin: a lock does not cover its opener", COVERAGE, "add_holder(origin.opener);", "{}", "AReleasedLockCovers"),
    ("rejoin: names overtake a covered write", PLAN, "add_loss(write.authors, first_change(write));", "(void)write;",
     "NamesEnd"),
    ("rejoin: names overtake the data of a covered step", PLAN, "    look_ahead(changes, writes, so_far);\n", "",
     "NamesEnd"),
    ("rejoin: an unknown opener covers nobody", COVERAGE, "!owner_found", "(!owner_found && sharers.empty())",
     "AnUnknownOpener"),
    ("rejoin: a script outlives its command's changes", STOPPER, "losers.insert(member.id);",
     "losers.insert(id_of(author));", "AScriptGivesUp"),
    ("rejoin: a standby gets a lock that it cannot use", STOPPER, "!d_.processes || failed.empty()", "true",
     "AStandbyThat"),
    ("rejoin: a later record has a covered change", PLAN, "records.insert(change.inodes.front().ino);", "{}",
     "ACoveredAttribute"),
    ("rejoin: a holder keeps failing descriptors", STOPPER, "failing.contains(holder.pid)", "false", "AHolderThat"),
    ("rejoin: a holder outlives its changes", REJOIN, "d_.stopper.note_discarded(write.authors);", "", "AHolderThat"),
    ("rejoin: an OFD lock counts as a POSIX lock", PROCESSES, "*sharer.ofd_owner != owner.id", "true", "APosixLock"),
    ("rejoin: the mark of an existing file ends", "src/fs/rejoin/mark_sweeper.cc", "record->nlink == 0", "true",
     "AMarkEnds"),
    ("rejoin: an interrupted fsync leaves an error", "src/fs/data/syncer.cc",
     "      d_.opens.note_failed_writeback(ino, r.error());", "d_.opens.note_write_error(ino);", "AnFsyncThatTheFence"),
    ("rejoin: no witness is stored", PROOFS, "d_.open_refs.store_witness(ino);", ";", "AWitness"),
    ("rejoin: a lock leaves the witness", "src/fs/open/open_references.cc",
     ".success = {meta::DeleteOp{key, {}}}", ".success = {}", "ALockThatAnother"),
    ("rejoin: the history is ignored", RECLAIM, "others ? Proof::kNone : Proof::kProven", "Proof::kProven",
     "ALockThatAnother"),
    ("rejoin: a compacted history is clean", VERSIONS, "return !others || others->at", "return others && others->at",
     "AYoungLock"),
    ("rejoin: a conflicting entry stays", "src/fs/advisory/lock_list.cc",
     "ended(lock) && !find_conflict(list, lock)", "ended(lock)", "ALockInTheKey"),
    ("rejoin: a compatible entry goes", "src/fs/advisory/lock_list.cc",
     "ended(lock) && !find_conflict(list, lock)", "false", "ALockInTheKey"),
    ("rejoin: released locks are ignored", RECLAIM, "file.proofs.released != Proof::kProven", "false", "AChangeUnder"),
    ("rejoin: changes are repeated without their lock", RECLAIM,
     "lock.owner).second)", "lock.owner).second && false)", "ALockThatAnother"),
    ("rejoin: a removed lock file is proof", RECLAIM, "if (unchanged) file", "if (unchanged || true) file",
     "ARemovedLock"),
    ("rejoin: a truncate follows a lost copy", PLAN, "(destroys_data(write) &&", "(false &&",
     "ATruncateAfter"),
    ("rejoin: a lost rename protects nothing", PLAN, "if (moved) misplaced.insert(inode.ino);", "", "AFileThatLost"),
    ("rejoin: changes are repeated without their lock file", PLAN,
     "inode.created && d_.locks.give_up_created(inode.ino)", "false", "ALockFile"),
    ("rejoin: a changed inode is overwritten", VERSIONS, "return meta::encode(a) == meta::encode(b);", "return true;",
     "OnlyTheChanged"),
    ("rejoin: names go on after a conflict", PLAN, "follows_loss(change.authors, moment)", "false",
     "NamesStop"),
    ("rejoin: a dead writer in place is ignored", VERSIONS, "ended ? others_may_have_locked(ino) : false", "false",
     "AnOverwrite"),
    ("rejoin: a quota refuses repeated data", "src/block/space.cc", "impl_->restoring = true;", "",
     "ALoweredQuota"),
    ("rejoin: repeated data has no allowance", "src/fs/quota/quota_escrow.cc", "needed && rejoining()", "false",
     "NamesAreRepeated"),
    ("rejoin: a chown is repeated without its extents", "src/fs/rejoin/step_replayer.cc",
     "    if (inode) ETCFS_CHECK(a.require_transfer(inode, record->uid, record->gid));\n", "", "AChownIsRepeated"),
    ("rejoin: a snapshot's flush reports a loss", OPEN_FILES, "!d_.stream->fenced()", "true", "AWriteThatWaits"),
    ("rejoin: a handoff's flush reports a loss", "src/fs/handoff/file_revoker.cc",
     "note_failed_writeback(inode->ino, flushed.error())", "note_write_error(inode->ino)", "AHandoffThat"),
    ("rejoin: a killed holder's file is accepted", OPEN_FILES, "discarded_.abandon(ino);", "accept_loss(ino);",
     "TheFileOfAKilled"),
    ("rejoin: a lock that was found free is kept", "src/fs/advisory/lock_list.cc",
     "std::optional<AdvisoryLock>& found_free) {\n",
     "std::optional<AdvisoryLock>&) {\n  const std::optional<AdvisoryLock> found_free;\n",
     "ALockThatAnotherNodeHasFound"),
    ("rejoin: a test trusts the cached list", "src/fs/advisory/key_mode.cc",
     "!(refused || outcome.found_free)", "!refused", "ATestSeesALock"),
    ("rejoin: refused pages leave no mark", OPEN_FILES, "note_discarded({ino, Ino(ino.family(), 0)});", "(void)ino;",
     "AFileWhoseMapped"),
    ("rejoin: an old descriptor writes on", OPEN_FILES,
     "if (open.ino == file.ino && writes(open.flags)) fail(handle, open);", ";", "OnlyTheChanged"),
    ("rejoin: a discarded file is renamed", "src/fs/bodies/name_barrier.cc",
     "  ETCFS_CHECK(d_.opens.check_complete(inode->ino));\n", "", "OnlyTheChanged"),
    ("rejoin: its directory is renamed", "src/fs/bodies/name_barrier.cc",
     "  ETCFS_CHECK(check_tree_complete());\n", "", "OnlyTheChanged"),
]
add_directed(REJOIN_MUTATIONS, "scenario_test Rejoin")
add_directed([
    ("dependents: a barred service goes on", AUTHORSHIP, "dependents.refuses(process)", "false", "AScriptKeeps"),
    ("dependents: their uncommitted changes are repeated", PLAN, "author.last >= known->second", "false",
     "AScriptKeeps"),
    ("dependents: every service loses its names", PLAN, "if (!has_services(authors)) lower", "lower", "AScriptKeeps"),
    ("dependents: a broken lock goes unnoticed", REJOIN, "if (!taken[i])", "if (true)", "NothingIsStored"),
    ("dependents: a unit is only a session", DEPENDENTS, "known.has_own_cgroup", "false", "AUnitIsBarred"),
    ("dependents: a killed holder bars its supervisor", STOPPER, "counts_as_crashed(*on_behalf_of(author))", "false",
     "TheSupervisor"),
    ("dependents: an outdated descriptor overwrites", OPEN_FILES, "file.outdated = outdated;", "", "AnOldDescriptor"),
], "scenario_test Dependents")

# Lock masters. The fifth field is as above.
MASTER, CLIENT, TENURES, LOCK_OP = (f"src/fs/advisory/{name}.cc"
                                    for name in ("master_mode", "client_mode", "tenures", "lock_op"))
LOCK_MASTER_MUTATIONS = [
    ("master: a client has no record", TENURES, "d_.stream.wait_committed(put_if_open(id, self(), {})) && ", "",
     "AFencedMemberLosesNothing"),
    ("master: a client stores nothing", CLIENT, "if (next == *file.key.delegated()) break;", "break;", "ClientsKeep"),
    ("master: a list is completed too soon", TENURES, "return alive(member); }))", "return false; }))", "ClientsKeep"),
    ("master: old entries stay in the key", CLIENT, "!d_.node.owns(*file.key.delegated())", "true", "AnEntryFrom"),
    ("master: a release in doubt is stored", CLIENT, "if (file.custody.release()) {", "if (false) {", "AReleaseInDoubt"),
    ("master: a release is not journaled", CLIENT, "*release, d_.memory)", "*release, nullptr)", "AReleaseInDoubt"),
    ("master: waits lose their order", LOCK_OP, "&AdvisoryLock::ticket", "&AdvisoryLock::node", "ClientsKeep"),
    ("master: a lost grant is ignored", MASTER, "d_.tenures.end(tenure);", "{}", "AGrantThat"),
    ("master: a successor keeps the tenure", TENURES, "member == self() && first", "false && first", "RestartedProc"),
    ("master: a client's lease is ignored", TENURES, "until = std::min(until, lease);", ";", "TheMasterStops"),
    ("master: no placeholders", LOCK_OP, "add_placeholders(list, member.node, member.epoch, kind);", "{}",
     "AFencedMemberLosesNothing"),
    ("master: a placeholder never shrinks", "src/fs/advisory/lock_list.cc", "own || is_placeholder(held)", "true",
     "AFencedMemberLosesOnly"),
    ("master: a release in doubt proves nothing", CLIENT, "next.released_in_doubt = true;", "", "ALockThatWas"),
    ("master: a stored list counts as changed", MASTER,
     "value.unchanged_since = served_.at(file.ino).unchanged_since;", "", "ANodeThatNever"),
]
add_directed(LOCK_MASTER_MUTATIONS, "scenario_test LockMaster")

# What a volume's users store in etcd. The fifth field is as above.
TENANT_MUTATIONS = [
    ("tenant: a mapped store needs metadata", "src/fs/file/ops/file_writer.cc",
     "plan.mapped && demand.growth == 0", "false && demand.growth == 0", "OnlyWrites"),
    ("tenant: mapped stores have no bound", "src/fs/file/ops/file_writer.cc",
     "d_.ledger.admits_mapped_overwrite(inode)", "true", "MappedOverwrites"),
    ("tenant: snapshots have no lock budget", "src/fs/volumes/lock_budget.cc", "(*view)->record().volume", "VolumeId{}",
     "LocksInAVolume"),
    ("tenant: each process adds a range of families", "src/fs/load/family_allocator.cc",
     "families->spare >= meta::kFamilyBlock", "false", "RestartsLeave"),
]
add_directed(TENANT_MUTATIONS, "scenario_test Tenant")

JOIN = "src/cluster/membership_join.cc"
LATE_HOST_MUTATIONS = [
    ("reboot: a new boot id is proof", JOIN, "if (beat.ended) return", "if (beat.ended || has_rebooted(beat)) return",
     "ACloneWatches"),
    ("reboot: no grace period", "src/cluster/fencing/earlier_epochs.cc", "reboot.last, grace_)", "reboot.last, {})",
     "ARebootIsProof"),
    ("reboot: proves all earlier epochs", JOIN, "{node, beat.proven_from,", "{node, Epoch{1},", "ARebootProvesNothing"),
    ("reboot: a discard needs no lease", "src/cluster/health/retrying_device.cc",
     "if (hooks_.ended) ETCFS_CHECK", "if (false) ETCFS_CHECK", "AWriteOrDiscardWaits"),
    ("reboot: a writer keeps its pin", "src/fs/file/space_admission.cc", "host_.release_awaits_pins(file)",
     "file == Ino{}", "AWriteThatWaitsForThatSpace"),
    ("bound: a join forgets it", JOIN, "txn.success.emplace_back(put_unproven(keys, node, beat));", "",
     "SurvivorsWaitForTheBound"),
    ("bound: time replaces a proof", "src/cluster/membership_ended.cc", "m.awaits_proof(found->second)", "false",
     "WithoutABoundOnlyAProof"),
    ("pr: the grace period replaces the fence", "src/cluster/membership_ended.cc", "may_queue ?",
     "may_queue && false ?", "AQueuedWrite"),
    ("pr: earlier epochs are not verified", "src/cluster/reservation_agent.cc",
     "if (doubt({node, epoch}, *state, *nodes).empty())", "", "AnUnknownKey"),
    ("pr: a name's former host is forgotten", JOIN, "(options.fence_agent == kReservationAgent)", "(false)",
     "TheFormerHost"),
]
add_directed(LATE_HOST_MUTATIONS, "scenario_test LateHost")
add_directed([
    ("health: an error without a lease", "src/cluster/health/retrying_device.cc",
     " || rt::now() >= hooks_.lease_deadline()) return false", ") return false", "LossOfBoth"),
    ("health: a failed flush cannot be repeated", "src/fs/file/writeback/write_set_committer.cc",
     "if (!bounds.failed || !set.write_again)", "if (true)", "LossOfBoth"),
], "scenario_test Health")
add_directed([
    ("stall: a mapped page keeps the family", "src/fs/kernel/release_gate.cc", "rt::now() >= stalled_at",
     "rt::now() >= stalled_at + 3600s", "AMappedPage"),
], "scenario_test SickPeer")
add_directed([
    ("rename: the kernel has moved the same directory", "src/fs/kernel/name_requests.cc",
     "k_.references.note_misplaced(ino);", "(void)ino;", "ADirectoryThatWasReplaced"),
], "scenario_test Rename")
add_directed([
    ("families: two processes take one spare block", "src/fs/load/family_allocator.cc",
     "{unchanged(stored.key, stored.mod_revision)}", "{}", "ConcurrentProcesses"),
    ("families: a damaged record is trusted", "src/fs/load/family_allocator.cc",
     "usable = found.kvs.empty();", "(void)found;", "ADamagedRange"),
], "fs_test FamilyAllocator")

# The channel between nodes. The fifth field is as above.
CHANNEL_MUTATIONS = [
    ("channel: a request outlives the lease", "src/peer/connection.cc",
     "std::min(lease_deadline(), now + lifetime_)", "lease_deadline() > now ? now + lifetime_ : now", "ARequestEnds"),
    ("channel: a lease counts from the arrival", "src/peer/node_channel.cc", "valid_until(frame.echo,",
     "valid_until(rt::now(),", "ALateRequest"),
    ("channel: a remount does not wait for requests", "src/cluster/membership_join.cc",
     "return !options.peer_channel ||", "return true ||", "AnEpochOutlasts"),
    ("channel: an unmount does not wait for requests", "src/peer/node_channel.cc",
     "if (!resolved_) channel_", "if (false) channel_", "AnEpochOutlasts"),
    ("channel: a repeated frame runs twice", "src/peer/connection.cc", " || frame.id <= last_received_id_", "",
     "OutcomesAreTrue"),
    ("channel: calls wait for a blocked peer", "src/peer/connection_pool.cc", "peer->failures > 0 || ", "",
     "ABlockedLink"),
    ("channel: a lost record stays lost", "src/peer/node_channel.cc", "d_.publish(*contact_);", "continue;",
     "ALostOrOverwritten"),
]
add_directed(CHANNEL_MUTATIONS, "scenario_test Channel")

# Sharing a file without handoffs. The fifth field is as above.
SHARING_MUTATIONS = [
    ("sharing: a mappable page is cached under the shared lock", "src/fs/kernel/data_requests.cc",
     "!direct_ && k_.d.opens.may_be_mapped_writable(ino_)", "false", "EveryAccess"),
    ("sharing: a READ misses a new descriptor", "src/fs/kernel/data_requests.cc",
     "read_.needed_lock());", "read_.mode_);", "ReadThatAWritableOpen"),
    ("sharing: a shared open leaves pages", "src/fs/kernel/kernel_copies.cc",
     "!(file && has_pages(*file)) && ", "", "WritableOpenOverCachedPages"),
    ("sharing: a downgrade keeps mappable pages", "src/fs/kernel/release_gate.cc",
     "d_.opens.may_be_mapped_writable(file->ino)", "false", "EveryAccess"),
    ("sharing: an answer precedes its writeback", "src/fs/handoff/query_responder.cc",
     "if (!store(file))", "if (false)", "StatKeeps"),
    ("sharing: an open gets no lock", "src/fs/namespace/lookup_ops.cc",
     "!request.only_inspects()", "false", "AnswerToAQuery"),
    ("sharing: a change leaves cached blocks", "src/fs/file/device/cached_blocks.cc",
     "it != blocks_.end() && it->first < end;) {", "it != blocks_.end() && it->first < end && end == UINT64_MAX;) {",
     "DaemonCaches"),
]
add_directed(SHARING_MUTATIONS, "scenario_test SharedFile")
add_directed([("sharing: an older query is answered", "src/cluster/locks/lock_table.cc",
               " || *waiter->first_query_ > serial", "", "AnAnswerServes")], "cluster_test LockTableTest")
add_directed([("extents: a deleted record is kept", "src/fs/file/extents/extent_loader.cc",
               "tree.erase(start);", "(void)start;", "ReadsOnly")], "fs_test ExtentLoader")
add_directed([
    ("extents: the record before a range is not read", "src/fs/file/extents/extent_tree.cc",
     "keys.block > 0 &&", "false &&", "AWriteFarIntoAHole"),
    ("extents: a truncate always uses device order", "src/fs/file/extents/extent_update.cc",
     "< in_file_order;", "< 1000 * in_file_order;", "DeletingAFile"),
], "fs_test ExtentTree")
add_directed([
    ("clusters: overlapping rounds do not wait", "src/fs/file/writeback/writeback.cc",
     "job.turn.exclude_commits().unlock();", "(void)0;", "OverlappingWritebacks"),
    ("clusters: written blocks count as padding", "src/fs/file/buffer/buffered_data.cc",
     "if (segment->padding.any())", "if (false)", "ARejoinRepeats"),
    ("clusters: a punch frees the data beside it", "src/fs/file/ops/cluster_fallocator.cc",
     " || has_data(cluster.from, part.from)", "", "APunchFrees"),
], "fs_test Clusters")

# Forwarded operations. The fifth field is as above.
CHANGES, ENDPOINT = "src/fs/forward/executor_changes.cc", "src/fs/forward/endpoint.cc"
FORWARD_MUTATIONS = [
    ("forwarding: ENOSPC ignores a deletion that is passed on", "src/block/space/space_requester.cc",
     "!others.empty() && rt::now() < overdue", "rt::now() < Time{} && rt::now() < overdue", "ARequestForSpaceWaits"),
    ("forwarding: the receipt is ignored", "src/fs/forward/forwarder.cc",
     "if (stored.kvs.empty()) return Outcome();", "if (true) return Outcome();", "AChangeTakesEffectOnceIfTheConn"),
    ("forwarding: a successor forgets what was sent", "src/fs/forward/forwarder.cc",
     "inherited_.emplace(effect.request, effect.value);", "", "AChangeTakesEffectOnceIfEither"),
    ("forwarding: a read misses an invalidation in progress", "src/fs/kernel/kernel_copies.cc",
     " || d_.pages.is_invalidating(ino)", "", "AReadSeesAStoreWhile"),
    ("forwarding: a truncate waits for the invalidation that it blocks", "src/fs/forward/executor.cc",
     "uncommitted_.front().admit_truncate();", "", "ATruncatePasses"),
    ("forwarding: an append moves onto a dirty page", "src/fs/forward/executor.cc",
     "offset != expected &&", "false &&", "AnAppendThatATruncate"),
    ("forwarding: a request fits any tenure", "src/fs/forward/executor.cc",
     "if (change && request.tenure != tenure)", "if (false)", "ALateRequest"),
    ("forwarding: the reply precedes the commit", CHANGES,
     "if (!d_.stream.wait_committed(step)) return {.verdict = Verdict::kUnknown};", "", "WhatASenderHasSeen"),
    ("forwarding: a reply shows uncommitted state", "src/fs/forward/executor.cc",
     "ETCFS_CHECK(d_.stream.wait_committed(std::max(step, inode->stored_by())));", "", "WhatASenderHasSeen"),
    ("forwarding: a change overtakes the sender's steps", "src/fs/forward/forwarder.cc",
     "!route || !commit_own_steps() ||", "!route ||", "ASendersEarlier"),
    ("forwarding: a change waits for the sender's merges", "src/fs/forward/forwarder.cc",
     "d_.stream.last_of_operations();", "d_.stream.last_appended();", "OverwritesDoNotWait"),
    ("forwarding: an fsync waits for the sender's merges", "src/fs/data/syncer.cc",
     "d_.stream.last_of_operations()", "d_.stream.last_appended()", "OverwritesDoNotWait"),
    ("forwarding: a synced write takes turns with forwarded ones", "src/fs/data/write_op.cc",
     "d_.syncer.join_forwarded_commit(ino);", "{}", "SyncedWritersOnBoth"),
    ("forwarding: a synced write waits for etcd without a limit", "src/fs/data/syncer.cc",
     "commit.wait_for(50ms);", "commit.wait_for(3600s);", "ASyncedWriteBehind"),
    ("forwarding: a link fails after it has taken effect", "src/fs/forward/forwarded_call_changes.cc",
     "|| d_.opens.is_open(ino)))", "|| change.what == What::kLink))", "ALinkSucceeds"),
    ("forwarding: the server's kernel caches names", "src/fs/cache/metadata_cache.cc",
     "forwarding_.is_served(f) || ", "", "NeitherKernel"),
    ("forwarding: a write of unknown outcome leaves no mark", "src/fs/rejoin/rejoin.cc",
     "file != Ino{}) omitted_.lose(file, true);", "file != Ino{}) continue;", "NothingBuildsOn"),
    ("forwarding: a file is deleted without asking the senders", "src/fs/lifetime/inode_deleter.cc",
     "if (d_.cache.has_unknown_users(fam)) return false;", "", "AnOpenFileOutlives"),
    ("forwarding: a close overtakes an abandoned write", "src/fs/forward/forwarder.cc",
     "if (settled()) return {};", "if (true) return {};", "ACloseWaitsForThe"),
    ("forwarding: a close overtakes an inherited write", "src/fs/forward/forwarder.cc",
     "rt::now() < inherited_valid_until_", "false", "ACloseWaitsForAWrite"),
    ("forwarding: a moved name stays in the server's kernel", CHANGES,
     " || ForwardingCoherence::may_cache_names(*dir)", "", "RemovingAName"),
    ("forwarding: a receipt is read beyond the lease", "src/fs/forward/forwarder.cc",
     "ETCFS_CHECK(d_.lease.wait());", "", "AScrubbedReceipt"),
    ("forwarding: a skipped change counts as a conflict", "src/fs/rejoin/step_replayer.cc",
     "change.forwarded = true;", "change.repeatable = false;", "AFencedServerKeeps"),
    ("forwarding: a local program sees an uncommitted file", "src/fs/request/attempt.cc",
     "awaits_forwarded(ino.family(), ino, truncates_) ||", "", "ALocalProgramSeesAnAppend"),
    ("forwarding: a local program sees an uncommitted name", "src/fs/request/attempt.cc",
     "if (sees_forwarded_ || !changes.affect(what...))", "if (true)", "ALocalProgramSeesAName"),
    ("forwarding: rmdir sees an uncommitted name", "src/fs/request/attempt.cc",
     "return !awaits_forwarded(family.family, family.family);", "return true;", "ADirectoryIsNotEmptyOnly"),
    ("forwarding: a directory shows uncommitted times", "src/fs/kernel/reply_builder.cc",
     "if (inode.is_dir()) d_.cache.hide_uncommitted(inode, reply.attr);", "", "TheDirectorysTimes"),
    ("forwarding: a listing shows uncommitted names", "src/fs/forward/executor.cc",
     "ETCFS_CHECK(d_.stream.wait_committed(shown));", "(void)shown;", "AListingShows"),
    ("forwarding: a lookup shows an uncommitted entry", "src/fs/store/transaction.cc",
     "*entry_step = step;", "(void)entry_step;", "OnlyWhatAnUncommitted"),
    ("forwarding: a stat gets old times", "src/fs/forward/forwarded_call.cc",
     "d_.kernel.only_checks_permissions()", "true", "OnlyWhatAnUncommitted"),
    ("forwarding: a change of names has no receipt", CHANGES,
     "step.put(receipt_key(),", "if (false) step.put(receipt_key(),", "EveryChangeOfNamesTakes"),
    ("forwarding: a release waits for a name that its request blocks", "src/fs/kernel/cached_replies.cc",
     "return d_.cache.is_blocked_by_peer(directory);", "return false;", "AnRmdirDoesNotWait"),
]
add_directed(FORWARD_MUTATIONS, "scenario_test Forwarding")
add_directed([
    ("lease: a local change does not wait", "src/fs/request/attempt.cc",
     "if (mode != LockMode::kExclusive || sees_forwarded_)", "if (true)", "AChangeOnTheServing"),
    ("lease: a commit is not postponed", "src/meta/commit_stream.cc",
     "  speed.await_postponement();\n  in_flight = false;", "  in_flight = false;", "AForwardedChange"),
    ("lease: a loan does not wait", ENDPOINT, "loan.mode == LockMode::kExclusive && rt::now() < leased", "false",
     "ALoanWaits"),
    ("lease: a grant keeps the leases", ENDPOINT, "d_.leased.note_grant();", "", "ALoanEnds"),
    ("lease: a release does not wait", ENDPOINT, "leases().end_in(f); rt::now() < leased", "leases().end_in(f); false",
     "AReleaseWaits"),
    ("lease: it shows an uncommitted change", "src/fs/forward/lease_giver.cc",
     "if (step > d_.stream.last_committed()) return std::nullopt;", "(void)step;", "NoneShows"),
], "scenario_test AttributeLeases")

SICK_PEER_MUTATIONS = [
    ("sick peer: a local write is withdrawn", "src/fs/file/buffer/write_buffer.cc",
     "data.receipts.may_withdraw()", "data.receipts.count() > 0", "TheServersOwnWrite"),
    ("sick peer: a write in place is withdrawn", "src/fs/file/buffer/write_buffer.cc",
     " && std::ranges::all_of(item.second.pieces, &Piece::is_new)", "", "AWriteToPreallocated"),
    ("sick peer: a withdrawn write keeps its receipt", "src/fs/file/buffer/write_buffer.cc",
     "receipts.withdraw(step);", "receipts.withdraw(step); step = {};", "AWithdrawnWriteTakes"),
    ("sick peer: a failed write counts as partial", "src/fs/file/writeback/write_set_committer.cc",
     "data.receipts.postpone(data.truncate.next_round());", "", "AWriteThatTheServerCannot"),
    ("sick peer: a stalled borrower deletes its record", "src/cluster/locks/record_writer.cc",
     "(step, lock.family(), kept);", "(step, lock.family(), {});", "AStalledBorrower"),
    ("sick peer: a withheld file is lent", "src/cluster/locks/release.cc",
     "if (stalled) return std::nullopt;", "", "AStalledLender"),
]
add_directed(SICK_PEER_MUTATIONS, "scenario_test SickPeer")

# The rules of docs/architecture/loans.md. The fifth field is as above.
LENDER, BORROWER = "src/cluster/locks/lender.cc", "src/cluster/locks/borrower.cc"
LOAN_MUTATIONS = [
    ("loans: L1, a borrower's record covers nothing", "src/cluster/locks/lock_store.cc",
     "record = record_of(claimed);", "record = record_of(LockModes{});", "AfterAFailedRecall"),
    ("loans: L1, a loan outlives the record", BORROWER,
     "||\n      !is_borrowing(lock, id))", "|| id == 0)", "AReplyThatOutlives"),
    ("loans: L3, a loan precedes the commit", LENDER,
     "if (!step || !d_.steps.commit(*step))", "if (!step)", "TheNextHolder"),
    ("loans: L3, a return precedes the commit", BORROWER,
     "return d_.steps.commit(*step);", "return true;", "TheNextHolder"),
    ("loans: L4, a return fits any loan", LENDER, "loan->second.serial != kept.serial ||", "", "ALateReturn"),
    ("loans: L4, a recall overtakes its loan", BORROWER,
     "loan.serial > lock->borrowing()->received;", "false;", "ARecallWaits"),
    ("loans: L5, a release keeps the lent files", LENDER,
     "release(lock, intersect(keep, held))", "release(lock, merge(keep, whole_family()))", "AfterAFailedRecall"),
    ("loans: L6, a borrower ignores requests", "src/cluster/locks/release.cc",
     "|| !must_yield(*lock)) return;", "|| lock->borrowing() || !must_yield(*lock)) return;", "AnInterruption"),
    ("loans: L7, a restarted lender forgets its loans", "src/cluster/locks/acquirer.cc",
     "yield_to(inherited.files, lent)", "inherited.files", "ARestart"),
    ("loans: L7, a restarted borrower forgets its loans", "src/cluster/locks/acquirer.cc",
     "d_.inherited_loans.files(family, /*borrowed=*/true)", "FileModes{}", "ARestart"),
]
add_directed(LOAN_MUTATIONS, "scenario_test Loans")
add_directed([
    ("loans: L2, a node lends without its lease", LENDER, "rt::now() < d_.membership.deadline();", "true;",
     "LendsNothing"),
], "cluster_test Lender")

add_directed([
    ("manifest: an extent ends with its record's range", "src/volume/extent_cursor.cc",
     "} while (lowest_ > block);", "} while (false);", "FindsWhat"),
    ("manifest: overlapping records are read", "src/volume/extent_cursor.cc",
     "if (next->extents.front().file_block < record_->end())", "if (false)", "Overlapping"),
], "volume_test ExtentCursor")

CHECKSUMMER = "src/fs/file/writeback/checksummer.cc"
add_directed([
    ("checksums: data is not verified", "src/block/extent_reader.cc",
     "if (good == extent.blocks)", "if (true)", "NoUpdateOrMove"),
    ("checksums: no second read", "src/block/extent_reader.cc",
     "ETCFS_CHECK(read_raw({extent.device_block, extent.blocks}, data));", "", "AMismatchIsReported"),
    ("checksums: a report without a lease", "src/fs/file/device/block_io.cc",
     "&& !host_.lease_expired() ", "", "AMismatchIsReported"),
    ("checksums: a write in place before their removal", "src/fs/file/writeback/writeback.cc",
     "sums_removed_by_ = d_.stream.last_appended();", "", "SumsLeaveEtcd"),
    ("checksums: a shared sum block is freed", "src/fs/file/extents/extent_update.cc",
     "e.sum_range() == range;", "e.sum_range() == range && false;", "ASumBlockIsFreed"),
    ("checksums: an extent takes unknown sums", CHECKSUMMER,
     "!run.borrowed &&", "!run.borrowed) if (true ||", "NoUpdateOrMove"),
    ("checksums: sum blocks use the reserve", "src/block/space.cc",
     "unreserved_blocks() <= overwrite_reserve()", "false", "AFullDevice"),
], "fs_test Checksums")
add_directed([
    ("checksums: the scrubber trusts an old record", "src/cluster/scrub/media.cc",
     "if (!confirmed) continue;", "(void)confirmed;", "BlocksThatChangeOwner"),
], "scenario_test Scrub")
add_directed([
    ("last close: an old retention stays old", "src/fs/kernel/inode_retainer.cc",
     "if (files_.open_by_user(ino)) retain", "if (false) retain", "MakesRoomAfter"),
    ("last close: fallocate keeps its pin", "src/fs/data/range_ops.cc", "d_.runner.may_find_space(",
     "false && d_.runner.may_find_space(", "MakesRoomFor"),
    ("last close: a write keeps its pin", "src/fs/data/write_op.cc", "d_.runner.may_find_space(",
     "false && d_.runner.may_find_space(", "MakesRoomFor"),
], "scenario_test LastClose")
add_directed([
    ("deletion: it keeps the lock", "src/fs/file/file_io.cc", "!gives_way || !gives_way()", "true", "ItGivesWay"),
    ("deletion: the rest can be opened", "src/fs/request/attempt.cc", "(*found)->rec().deleting", "false",
     "ItGivesWay"),
    ("deletion: flatten does not wait", "src/fs/volumes/volume_flattener.cc",
     "if (record.nlink != 0) return {};", "return {};", "FlattenWaits"),
    ("deletion: an fsync waits for its steps", "src/fs/file/extents/extent_update.cc",
     "housekeeping = deleting_;", "housekeeping = false;", "OtherFilesDoNotWait"),
    ("deletion: it fills the queue", "src/fs/file/extents/extent_update.cc",
     "  if (deleting_) {", "  if (false) {", "OtherFilesDoNotWait"),
], "scenario_test LongDeletions")
add_directed([
    ("compaction: a full etcd ignores a snapshot", "src/cluster/etcd_care.cc",
     "(!pressed || used < size.part(meta::kFullFill))", "!pressed", "TheRevisionOfASnapshotStaysBelow"),
], "cluster_test EtcdCare")
add_directed([
    ("writeback: only the lowest segments", "src/fs/file/writeback/writeback.cc",
     "if (!job.cut_short) continue;", "continue;", "AWriterOfLowBlocks"),
], "fs_test WritebackRounds")
add_directed([
    ("trim: an uncommitted file goes", "src/fs/load/family_trimmer.cc",
     "file.stored_by() <= d_.stream.last_committed()", "true", "TrimmingKeeps"),
    ("trim: an uncommitted removal goes", "src/fs/cache/directory.cc", "if (!committed(it->second)) continue;", "",
     "TrimmingKeeps"),
    ("trim: a file that the kernel uses goes", "src/fs/kernel/inode_retainer.cc", "return !may_use(ino);",
     "return true;", "ABusyOne"),
    ("listing: new names are shown", "src/fs/namespace/paged_listing.cc", "if (cookie >= from_.end) continue;", "",
     "AListingShows"),
], "scenario_test LargeDirectory")
add_directed([
    ("cache: a slow release is not pruned", "src/fs/load/cache_evictor.cc",
     "return now >= leaving.until;", "return true;", "TheKernelForgets"),
    ("cache: a removed directory keeps its lock", "src/fs/load/cache_evictor.cc",
     "d_.locks.release_idle(unused);", "", "NoLockOfARemoved"),
], "scenario_test CacheBudget")
add_directed([
    ("space: a recount defeats a claim", "src/block/space/arena_ownership.cc",
     "any_changed = any_changed || changed;", "", "ARecountDoesNot"),
    ("space: a claim merges nothing", "src/block/space/arena_ownership.cc",
     "claimed && inbox_.has_keys(n)", "false", "ClaimsOnlyAsMany"),
    ("space: no search for unmerged arenas", "src/block/space.cc",
     "(void)ownership.find_unmerged();", "{}", "FindsUnmerged"),
], "block_test Space")
add_directed([
    ("space: an unmount keeps inherited arenas", "src/block/space/arena_releaser.cc",
     "  release_all_inherited();\n  for", "  for", "AMountAfterACrash"),
    ("space: restored data waits for its own arenas", "src/block/space/arena_ownership.cc",
     "!any && inherited_.empty()", "!any", "RestoredDataGets"),
    ("space: no claim for long runs", "src/block/space.cc", "    runs.supply();\n", "", "GetOneAlignedRun"),
    ("snapshot: an earlier hold suffices", "src/block/space/block_allocator.cc",
     "if (hold == Hold::kFreed)", "if (false)", "AnArenaLoadedForAnAborted"),
], "block_test *")
add_directed([
    ("close: a lock overtakes a RELEASE", "src/fs/data/descriptor_locks.cc",
     "    await_release(owner);\n    if", "    if", "ALockDoesNotOvertake"),
    ("close: a late RELEASE drops all locks", "src/fs/data/descriptor_locks.cc",
     "if (opens_.other_lock_handles(owner.ino, owner.id, handle, 1).empty())", "if (true)", "ALateReleaseKeeps"),
    ("close: a waiter keeps the old ranges", "src/fs/data/descriptor_locks.cc", "return gave_way;", "return false;",
     "ALateReleaseDropsARange"),
], "scenario_test ReusedOwner")
add_directed([
    ("close: a reused owner keeps its origin", "src/fs/advisory/local_locks.cc", "origin.handle != 0 &&", "false &&",
     "AReleasedLockCoversAProcess"),
    ("close: a reused owner keeps its handle", "src/fs/advisory/local_locks.cc", "if (other_handle) known",
     "if (false) known", "AReleasedLockCoversTheReceiver"),
    ("close: a rejoin hides a reused owner", RECLAIM, "if (!own || !own->lock_owners.contains(owner.id))", "",
     "AReusedOwnerIdIsStill"),
], "scenario_test Rejoin")
add_directed([
    ("sharing: a link pairs no families", "src/fs/routing/router.cc", "operation.linked != Ino{} ?", "false ?",
     "AMaildirMovesOnce"),
    ("sharing: a sync is a pause of the partner", "src/cluster/sharing/sharing.cc",
     "if (h) h->note_interlude(", "if (h && h == find(family)) h->note_interlude(", "AMaildirMovesOnce"),
], "scenario_test Handoff")
add_directed([
    ("soft: a timeout unlocks a held range", "src/fs/data/handle_ops.cc",
     "if (d_.advisory.overlaps_own_lock(ino, request)) continue;", "", "ALockRequestThatChanges"),
], "scenario_test SoftMount")

TIMEOUT_S = 600
INCONCLUSIVE = 3  # exit status of etcfs_sim


class NotCaught(Exception):
    """The mutation survived, or could not be tested."""


def mutated(file: str, old: str, new: str) -> str:
    if file.endswith(".h"):
        raise NotCaught(f"{file} is a header, and only a source can be mutated")
    text = (ROOT / file).read_text()
    if text.count(old) != 1:
        raise NotCaught(f"{file} contains this {text.count(old)} times, not once:\n{old}")
    return text.replace(old, new)


def run(command: list[str], directory: pathlib.Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(command, cwd=directory, text=True, errors="replace", timeout=TIMEOUT_S,
                          stdout=subprocess.PIPE, stderr=subprocess.STDOUT)


def must_run(command: list[str], directory: pathlib.Path) -> str:
    done = run(command, directory)
    if done.returncode != 0:
        raise NotCaught(f"{shlex.join(command)} failed:\n{done.stdout[-3000:]}")
    return done.stdout


@functools.cache
def build_commands(build_dir: pathlib.Path, program: str) -> list[str]:
    return must_run(["ninja", "-t", "commands", program], build_dir).splitlines()


def build(build_dir: pathlib.Path, file: str, text: str, out: pathlib.Path) -> None:
    """Compiles the translation unit of `file` with `text` in its place, and links the program `out`. The linker
    prefers the new object to the archive member that defines the same symbols."""
    commands = build_commands(build_dir, out.name)
    include = f'#include "{ROOT / file}"'
    for compiler in (shlex.split(c) for c in commands if " -c " in c):
        unit = pathlib.Path(compiler[compiler.index("-c") + 1])
        members = include if unit == ROOT / file else unit.read_text()
        if include in members:
            break
    else:
        raise NotCaught(f"{out.name} does not contain {file}")
    source, made = out.with_suffix(".cc"), out.with_suffix(".o")
    source.write_text(members.replace(include, f'#line 1 "{file}"\n{text}'))
    for option, path in {"-c": source, "-o": made, "-MT": made, "-MF": out.with_suffix(".d")}.items():
        compiler[compiler.index(option) + 1] = str(path)
    compiler = [word for word in compiler if not word.endswith("/ccache")]
    must_run([str(ROOT / ".ci/with-pch"), *compiler, "-w", "-O0", "-g0"], build_dir)
    linker = shlex.split(next(c for c in commands[-1].split(" && ") if " -o " in c))
    linker[linker.index("-o") + 1] = str(out)
    linker.insert(linker.index("-o"), str(made))
    must_run([*linker, "-s", "-fuse-ld=gold"], build_dir)


def catch(build_dir: pathlib.Path, name: str, file: str, text: str, seeds: int) -> str:
    """Returns the command that fails with the mutation and passes without it."""
    program, _, test = DIRECTED.get(name, "etcfs_sim").partition(" ")
    arguments = [f"--gtest_filter={test}"] if test else ["--runs", str(seeds), "--nodes", "3", "--max-states", "2000"]
    with tempfile.TemporaryDirectory() as directory:
        mutant = pathlib.Path(directory) / program
        build(build_dir, file, text, mutant)
        done = run([str(mutant), *arguments], build_dir)
    if done.returncode in (0, INCONCLUSIVE):
        raise NotCaught(f"survived {shlex.join([program, *arguments])}")
    if not test:
        arguments = ["--seed", re.findall(r"--seed (\d+)", done.stdout)[-1], "--nodes", "3"]
    must_run([f"bin/{program}", *arguments], build_dir)
    return shlex.join([program, *arguments])


@functools.cache
def test_names() -> list[str]:
    sources = [*ROOT.glob("src/**/*_test.cc"), *ROOT.glob("sim/**/*_test.cc")]
    return [f"{suite}.{name}" for source in sources
            for suite, name in re.findall(r"^TEST(?:_[FP])?\(\s*(\w+),\s*(\w+)", source.read_text(), re.MULTILINE)]


def require_directed_test(name: str) -> None:
    test = DIRECTED.get(name, "").partition(" ")[2]
    if test and not fnmatch.filter(test_names(), test):
        raise NotCaught(f"no test is named {test}")


def try_mutation(args: argparse.Namespace, mutation: tuple[str, str, str, str]) -> bool:
    name, file, old, new = mutation
    begin = time.monotonic()
    try:
        text = mutated(file, old, new)
        require_directed_test(name)
        if not args.check:
            command = catch(args.build, name, file, text, args.seeds)
            print(f"caught  {name}: {command} ({time.monotonic() - begin:.0f} s)", flush=True)
    except (NotCaught, OSError, subprocess.TimeoutExpired) as error:
        print(f"FAILED  {name}: {error}", flush=True)
        return False
    return True


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("--seeds", type=int, default=500)
    parser.add_argument("--jobs", type=int, default=len(os.sched_getaffinity(0)))
    parser.add_argument("--build", type=pathlib.Path, default=ROOT / "build")
    parser.add_argument("--check", action="store_true")
    parser.add_argument("names", nargs="*")
    args = parser.parse_args()
    unknown = {*args.names, *DIRECTED} - {m[0] for m in MUTATIONS}
    if unknown:
        parser.error(f"no such mutation: {', '.join(sorted(unknown))}")
    resource.setrlimit(resource.RLIMIT_CORE, (0, 0))  # many mutants end in an assertion
    chosen = [m for m in MUTATIONS if not args.names or m[0] in args.names]
    with concurrent.futures.ThreadPoolExecutor(args.jobs) as pool:
        passed = sum(pool.map(functools.partial(try_mutation, args), chosen))
    print(f"{passed} of {len(chosen)} mutations {'apply' if args.check else 'were caught'}")
    return 0 if passed == len(chosen) else 1


if __name__ == "__main__":
    sys.exit(main())
