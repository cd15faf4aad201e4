#include "fs/open/open_file_table.h"

#include <algorithm>
#include <limits>
#include <utility>

#include "base/log.h"
#include "fs/legacy.h"
#include "meta/commit_stream.h"
#include "meta/schema/volumes.h"
#include "rt/cancel.h"

namespace etcfs::fs {
namespace {

Reason report_error(Handle handle) {
  if (auto* request = RequestContext::current()) request->note_reported_error(handle);
  return Reason::kIo;
}

}  // namespace

OpenFileTable::Transfer::Transfer(OpenFileTable& table, Ino ino) : table_(table), ino_(ino) {
  if (OpenInfo* open = find(table_.inodes_, ino_)) open->streak.begin(table.d_.tuning, rt::now());
}

OpenFileTable::Transfer::~Transfer() {
  if (OpenInfo* open = find(table_.inodes_, ino_)) open->streak.end(rt::now());
}

Handle OpenFileTable::open(Ino ino, int flags, bool directory, bool direct) {
  if (!(flags & O_PATH)) accept_abandoned(ino);
  OpenInfo& info = inodes_[ino];
  info.count(flags, 1);
  info.cached_writers += writes(flags) && !direct;
  info.direct_handles += direct;
  const std::uint64_t unreported = unreported_.count(ino);
  info.write_errors = std::max(info.write_errors, unreported);
  const Handle handle = next_handle_++;
  OpenFile& file =
      handles_[handle] = {.ino = ino, .flags = flags, .directory = directory, .direct = direct};
  file.errors_seen = info.write_errors - unreported;
  if (const auto* request = RequestContext::current()) file.opener = request->caller();
  if (may_map_writable(flags)) file.opener_process = RequestContext::current_author();
  file.opened = info.handles == 1 ? info.since : rt::now();
  journal(handle, file);
  if (unreported != 0 && writes(flags) && is_incomplete(ino)) fail(handle, file);
  return handle;
}

void OpenFileTable::adopt(const OpenDescriptor& o) {
  OpenInfo& info = inodes_[o.ino];
  info.count(o.flags, 1);
  info.cached_writers += writes(o.flags) && !o.direct;
  info.direct_handles += o.direct;
  info.write_errors = 1;  // handles without a loss have seen it
  if (!o.directory) info.kernel_size.set_unknown();
  OpenFile& file = handles_[o.handle] = {
      .ino = o.ino, .flags = o.flags, .directory = o.directory, .direct = o.direct};
  file.errors_seen = o.lost ? 0 : 1;
  file.unlocked = o.unlocked;
  file.stops_holders = o.stops_holders;
  file.holders_pending = o.holders_pending;
  file.opener = o.opener;
  file.opened = o.opened;
  file.opener_process = o.opener_process;
  file.outdated = o.outdated;
  file.failed = o.failed;
  file.new_failure = o.new_failure;
  if (o.failed || (o.stops_holders && !o.holders_pending)) refuse_mappings(file);
  journal(o.handle, file);
  next_handle_ = std::max(next_handle_, o.handle + 1);
}

OpenInfo OpenFileTable::close(Handle handle) {
  const auto file = handles_.extract(handle);
  ETCFS_ASSERT(file);
  for (const auto& [owner, record] : file.mapped().lock_owners)
    lock_owners_.erase({file.mapped().ino, owner, handle});
  const auto inode = inodes_.find(file.mapped().ino);
  inode->second.count(file.mapped().flags, -1);
  inode->second.cached_writers -= writes(file.mapped().flags) && !file.mapped().direct;
  inode->second.direct_handles -= file.mapped().direct;
  inode->second.refusing_mappings -= file.mapped().refuses_mappings;
  const OpenInfo rest = inode->second;
  if (rest.handles == 0) inodes_.erase(inode);
  return rest;
}

bool OpenFileTable::open_by_user(Ino ino) const {
  const OpenInfo* open = info(ino);
  return open && open->user_handles > 0;
}

bool OpenFileTable::has_writers(Ino ino) const {
  const OpenInfo* open = info(ino);
  return open && open->writers > 0;
}

bool OpenFileTable::may_be_mapped_writable(Ino ino) const {
  const OpenInfo* open = info(ino);
  return open && open->read_writers > 0;
}

bool OpenFileTable::is_direct(Handle handle) const {
  const OpenFile* open = file(handle);
  return open && open->direct;
}

std::vector<Ino> OpenFileTable::in_family(Family f) const {
  std::vector<Ino> out;
  for (auto it = inodes_.lower_bound(Ino(f, 0)); it != inodes_.end() && it->first.family() == f;
       ++it)
    out.push_back(it->first);
  return out;
}

std::vector<Ino> OpenFileTable::files() const {
  std::vector<Ino> out;
  for (const auto& [ino, info] : inodes_)
    if (!ino.is_directory() && !meta::in_snapshots(ino)) out.push_back(ino);
  return out;
}

void OpenFileTable::note_written(Ino ino) {
  if (OpenInfo* open = find(inodes_, ino)) open->written = rt::now();
}

KernelSize* OpenFileTable::kernel_size(Ino ino) {
  OpenInfo* open = find(inodes_, ino);
  return open ? &open->kernel_size : nullptr;
}

ProcessRef OpenFileTable::mapper_of(Handle handle) {
  OpenFile* open = find(handles_, handle);
  if (open && !open->mapper) open->mapper = stand_in_for(open->opener_process);
  return open ? open->mapper : nullptr;
}

bool OpenFileTable::add_lock_owner(Handle handle, std::uint64_t owner) {
  OpenFile* open = find(handles_, handle);
  if (!open || !lock_owners_.emplace(open->ino, owner, handle).second) return false;
  open->lock_owners[owner].put(d_.memory, MemoryFile::Table::kOwners,
                               record_of(LockOwner{handle, owner}));
  return true;
}

void OpenFileTable::remove_lock_owner(Handle handle, std::uint64_t owner) {
  OpenFile* open = find(handles_, handle);
  if (open && open->lock_owners.erase(owner) > 0) lock_owners_.erase({open->ino, owner, handle});
}

std::vector<Handle> OpenFileTable::other_lock_handles(Ino ino, std::uint64_t owner, Handle handle,
                                                      std::size_t most) const {
  std::vector<Handle> others;
  const auto end = lock_owners_.upper_bound({ino, owner, std::numeric_limits<Handle>::max()});
  for (auto it = lock_owners_.lower_bound({ino, owner, 0}); it != end && others.size() < most; ++it)
    if (std::get<2>(*it) != handle) others.push_back(std::get<2>(*it));
  return others;
}

void OpenFileTable::note_write_error(Ino ino) {
  OpenInfo* open = find(inodes_, ino);
  if (!open) return;
  open->write_errors++;
  for (auto& [handle, file] : handles_)
    if (file.ino == ino) journal(handle, file);
}

void OpenFileTable::note_failed_writeback(Ino ino, Reason cause) {
  if (cause == Reason::kDeviceFull) return;
  if (!d_.stream || !d_.stream->fenced()) note_write_error(ino);
}

void OpenFileTable::note_loss(Ino ino) {
  ETCFS_LOG_WARN("lost changes", log::field("ino", ino.v));
  if (d_.losses) d_.losses->record(1);
  note_write_error(ino);
  note_unreported(ino);
}

void OpenFileTable::note_unreported(Ino ino) {
  unreported_[ino].put(d_.memory, MemoryFile::Table::kLost, {ino.v});
}

Result<void> OpenFileTable::take_write_error(Handle handle) {
  OpenFile* open = find(handles_, handle);
  if (!open || !has_write_error(*open)) return {};
  if (rt::cancelled()) return Reason::kIo;  // nobody receives it, so it stays unreported
  open->errors_seen = inodes_.at(open->ino).write_errors;
  unreported_.erase(open->ino);
  return report_error(handle);
}

Result<void> OpenFileTable::take_lock_loss(Handle handle) {
  OpenFile* open = find(handles_, handle);
  if (!open || !open->unlocked) return {};
  open->unlocked = open->stops_holders;
  return report_error(handle);
}

void OpenFileTable::reply_sent(RequestContext& request) {
  for (const Handle handle : request.take_reported_errors())
    if (OpenFile* open = find(handles_, handle)) journal(handle, *open);
}

void OpenFileTable::note_discarded(Discarded file) {
  discarded_.add(file);
  if (!is_incomplete(file.ino) || !has_writers(file.ino)) return;
  for (auto& [handle, open] : handles_)
    if (open.ino == file.ino && writes(open.flags)) fail(handle, open);
}

void OpenFileTable::accept_loss(Ino ino) {
  if (discarded_.erase(ino)) unreported_.erase(ino);
}

Result<void> OpenFileTable::check_change(Ino ino, Handle handle) {
  ETCFS_CHECK(take_lock_loss(handle));
  const OpenFile* open = file(handle);
  if (open ? !open->failed : !is_incomplete(ino) || !unreported_.contains(ino)) return {};
  if (!rt::cancelled()) unreported_.erase(ino);
  return Reason::kIo;
}

void OpenFileTable::note_outdated(Handle handle, bool outdated) {
  OpenFile& file = handles_.at(handle);
  file.outdated = outdated;
  if (!(file.flags & O_APPEND) && !file.directory) file.new_failure = true;
  journal(handle, file);
}

Result<void> OpenFileTable::check_overwrite(Handle handle) const {
  const OpenFile* open = file(handle);
  return open && open->outdated && !open->failed ? Result<void>(Reason::kIo) : Result<void>();
}

Result<void> OpenFileTable::check_complete(Ino ino) {
  if (!is_incomplete(ino)) return {};
  ETCFS_LOG_WARN(
      "refused to rename or link a file or directory that lost changes: rewrite it on this node, "
      "remove it, or run etcfsctl accept-loss",
      log::field("ino", ino.v), log::field("path", discarded_.path(ino)));
  unreported_.erase(ino);
  accept_abandoned(ino);
  return Reason::kIo;
}

Result<void> OpenFileTable::check_placed(Ino ino) {
  if (!discarded_.has(ino, Discarded::kMisplaced)) return {};
  if (rt::cancelled()) return Reason::kIo;
  ETCFS_LOG_WARN(
      "refused to overwrite or remove a file whose rename or link was lost: repeat that first",
      log::field("ino", ino.v), log::field("path", discarded_.path(ino)));
  discarded_.take(ino, Discarded::kMisplaced);
  unreported_.erase(ino);
  return Reason::kIo;
}

void OpenFileTable::accept_abandoned(Ino ino) {
  if (discarded_.take(ino, Discarded::kAbandoned)) discarded_.take(ino, Discarded::kIncomplete);
}

std::vector<ProcessRef> OpenFileTable::discard_refused_pages() {
  std::vector<ProcessRef> mappers;
  if (!d_.losses) return mappers;
  const std::set<Ino> files = d_.losses->take_files_with_refused_pages();
  for (const Ino ino : files) note_discarded({ino, Ino(ino.family(), 0)});
  for (const auto& [handle, file] : handles_)
    if (may_map_writable(file.flags) && files.contains(file.ino))
      mappers.push_back(mapper_of(handle));
  return mappers;
}

bool OpenFileTable::refuses_mapped_pages(Ino ino) const {
  const OpenInfo* open = info(ino);
  return open && open->refusing_mappings > 0;
}

std::vector<LockedHandle> OpenFileTable::handles_of(const std::vector<LegacyLock>& locks,
                                                    const LockOrigins& origins) const {
  std::map<std::pair<Ino, std::uint64_t>, LockedHandle::Owner> owners;
  for (const auto& [ino, lock] : locks) owners[{ino, lock.owner}] = LockedHandle::Owner::of(lock);
  for (auto& [key, owner] : owners)
    if (origins.contains(key)) owner.taker = origins.at(key).taker;
  std::vector<LockedHandle> out;
  for (const auto& [handle, file] : handles_) {
    LockedHandle locked{.handle = handle, .ino = file.ino};
    for (const auto& [id, kept] : file.lock_owners)
      if (const auto* owner = find(owners, {file.ino, id})) locked.owners.push_back(*owner);
    if (!locked.owners.empty()) out.push_back(std::move(locked));
  }
  std::ranges::sort(out, {}, &LockedHandle::handle);
  return out;
}

// note_stopped() decides whether the handle fails for good.
void OpenFileTable::note_lock_loss(const LockedHandle& lock, bool stop_holders) {
  OpenFile& file = handles_.at(lock.handle);
  file.lost_owners = lock.owners;
  // An earlier loss concerns all its processes.
  if (file.unlocked && file.stops_holders) file.lost_owners.clear();
  file.unlocked = true;
  file.stops_holders = file.holders_pending = stop_holders;
  journal(lock.handle, file);
}

std::vector<LockedHandle> OpenFileTable::lost_locks() const {
  std::vector<LockedHandle> out;
  for (const auto& [handle, file] : handles_)
    if (file.stops_holders)
      out.push_back({handle, file.ino, file.holders_pending, file.lost_owners, !file.unlocked});
  return out;
}

void OpenFileTable::note_stopped(const StoppedHolders& holders) {
  for (const Ino ino : holders.abandoned) {
    if (is_incomplete(ino)) unreported_.erase(ino);
    discarded_.abandon(ino);
  }
  for (auto& [handle, file] : handles_) {
    const bool spared = holders.spared.contains(handle);
    if (std::exchange(file.holders_pending, false)) {
      if (spared) file.unlocked = false;
      if (spared && holders.barred.empty()) file.stops_holders = false;
      if (!spared) fail(handle, file);
      if (file.stops_holders) refuse_mappings(file);  // a barred process may map it later
      file.lost_owners.clear();
      journal(handle, file);
    }
    const bool barred = !spared && std::ranges::count(holders.handles, handle) > 0;
    const bool mapped =
        may_map_writable(file.flags) && std::ranges::count(holders.mapped, file.ino) > 0;
    if (writes(file.flags) && (holders.unidentified || mapped || barred)) fail(handle, file);
  }
}

Result<void> OpenFileTable::admit_waiter(const ProcessRef& process) {
  const auto failed = failed_handles_.extract(id_of(process));
  const auto exists = [this](Handle handle) { return file(handle) != nullptr; };
  if (!failed || std::ranges::none_of(failed.mapped(), exists)) return {};
  ETCFS_LOG_WARN("refused an advisory lock to a process that must reopen its files after the fence",
                 log::field("pid", failed.key().pid));
  return Reason::kIo;
}

void OpenFileTable::fail(Handle handle, OpenFile& file) {
  if (std::exchange(file.failed, true)) return;
  file.new_failure = true;
  refuse_mappings(file);
  journal(handle, file);
}

void OpenFileTable::refuse_mappings(OpenFile& file) {
  if (may_map_writable(file.flags) && !std::exchange(file.refuses_mappings, true))
    inodes_.at(file.ino).refusing_mappings++;
}

void OpenFileTable::set_lock_unchecked(Handle handle, bool unchecked) {
  OpenFile& file = handles_.at(handle);
  if (std::exchange(file.unchecked_lock, unchecked) != unchecked) journal(handle, file);
}

void OpenFileTable::note_failure_handled(Handle handle) {
  OpenFile& file = handles_.at(handle);
  file.new_failure = false;
  journal(handle, file);
}

OpenDescriptor OpenFileTable::describe(Handle handle) const {
  return descriptor_of(handle, handles_.at(handle));
}

OpenDescriptor OpenFileTable::descriptor_of(Handle handle, const OpenFile& file) const {
  return {.handle = handle,
          .ino = file.ino,
          .flags = file.flags,
          .directory = file.directory,
          .direct = file.direct,
          .lost = has_write_error(file),
          .unlocked = file.unlocked,
          .failed = file.failed,
          .stops_holders = file.stops_holders,
          .holders_pending = file.holders_pending,
          .new_failure = file.new_failure,
          .outdated = file.outdated,
          .opener = file.opener,
          .opened = file.opened,
          .opener_process = file.opener_process};
}

void OpenFileTable::journal(Handle handle, OpenFile& file) {
  OpenDescriptor open = descriptor_of(handle, file);
  if (file.unchecked_lock) open.unlocked = open.stops_holders = open.holders_pending = true;
  file.kept.put(d_.memory, MemoryFile::Table::kOpens, record_of(open));
}

void OpenInfo::count(int open_flags, int change) {
  handles += change;
  if (!(open_flags & O_PATH)) user_handles += change;
  if (writes(open_flags)) writers += change;
  if (may_map_writable(open_flags)) read_writers += change;
  if (open_flags & kOpenForExec) executors += change;
  if (change > 0 && (open_flags & O_TMPFILE) == O_TMPFILE) linkable = true;
}

}  // namespace etcfs::fs
