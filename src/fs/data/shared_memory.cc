#include "fs/data/shared_memory.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "base/log.h"
#include "fs/lifecycle/task_set.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kMappingProbePause = 1s, kStopUsersPause = 1s, kSuspensionPoll = 10ms;
constexpr std::size_t kMaxNeighbours = 64;  // further ones are synced only while they are open

}  // namespace

void SharedMemory::start() {
  if (!d_.host) return;
  d_.lists.listen([this](Ino ino) { on_list_changed(ino); });
  adopt_holders();
  for (const auto& [ino, stored] : d_.lists.all()) {
    if (ino.is_directory()) continue;
    on_list_changed(ino);
    if (!holds(stored.list, d_.lists.own_entry(false))) continue;
    attached_[ino] = {.changed = true, .marked = true};
    if (!is_attached(ino)) d_.lifecycle.spawn([this, file = ino] { after_release(file); });
  }
}

void SharedMemory::adopt_holders() {
  for (const LegacyLock& held : d_.advisory.local().held()) track(held.ino);
}

bool SharedMemory::is_attached(Ino ino) const {
  return d_.opens.may_be_mapped_writable(ino) &&
         std::ranges::any_of(d_.advisory.local().held(ino), [](const AdvisoryLock& lock) {
           return !lock.flock && !lock.exclusive;
         });
}

bool SharedMemory::has_write_lock(Ino ino) const {
  return std::ranges::any_of(d_.advisory.local().held(ino), [](const AdvisoryLock& lock) {
    return !lock.flock && lock.exclusive;
  });
}

void SharedMemory::track(Ino ino) {
  if (!d_.host) return;
  const bool attached = is_attached(ino);
  if (attached && (!attached_[ino].unlocks || has_write_lock(ino)))
    in_transaction_.insert(ino);
  else
    in_transaction_.erase(ino);
  if (const auto found = attached_.find(ino);
      !attached && found != attached_.end() && !found->second.marked)
    attached_.erase(found);
}

// --- Damage

bool SharedMemory::is_damaged(Ino ino) const {
  return std::ranges::any_of(d_.lists.find(ino).held,
                             [this](const AdvisoryLock& mark) { return d_.lists.has_ended(mark); });
}

bool SharedMemory::forbids(Ino ino, const LockRequest& request) const {
  return request.kind == LockRequest::Kind::kPosix && request.type != LockRequest::Type::kUnlock &&
         is_damaged(ino);
}

void SharedMemory::on_list_changed(Ino ino) {
  if (ino.is_directory()) return;
  if (!is_damaged(ino)) {
    damaged_.erase(ino);
    return;
  }
  if (!damaged_.insert(ino).second || !is_attached(ino)) return;
  ETCFS_LOG_WARN(
      "a node has died while it may have been changing a database that uses shared memory; its "
      "programs fail until all of them have closed it",
      log::field("ino", ino.v));
  if (!d_.lifecycle.closed()) d_.lifecycle.spawn([this, ino] { stop_users(ino); });
}

// A thread that sleeps on the dead node's mutex would never touch the memory again.
void SharedMemory::stop_users(Ino ino) {
  while (!check_read(ino)) {
    d_.kernel.changed_despite_error(ino);
    for (const AdvisoryLock& lock : d_.advisory.local().held(ino))
      if (!lock.exclusive) d_.host->end_futex_waits(lock.pid, ino);
    if (!d_.lifecycle.sleep_for(kStopUsersPause)) return;
  }
}

Result<void> SharedMemory::check_read(Ino ino) const {
  const auto found = attached_.find(ino);
  if (found != attached_.end() && !found->second.unlocks && is_damaged(ino)) return Reason::kIo;
  return {};
}

Result<void> SharedMemory::refuse_holder(Ino ino, std::int32_t thread) const {
  const std::int32_t process = d_.host->process_of(thread);
  const auto is_its_lock = [&](const AdvisoryLock& lock) { return lock.pid == process; };
  if (process != 0 && std::ranges::any_of(d_.advisory.local().held(ino), is_its_lock))
    return Reason::kIo;
  return {};
}

// The first user rebuilds the memory under a write lock. A program that asks for a read lock has
// seen an earlier user, and would trust the contents.
Result<void> SharedMemory::admit_first_user(Ino ino, const LockRequest& request) {
  // The owner is no program's. kReleasedOwner would overlook this node's locks.
  const LockRequest everything{.type = LockRequest::Type::kWrite, .owner = kReleasedOwner + 1};
  ETCFS_TRY(const LockRequest user, d_.advisory.find(ino, everything));
  if (user.type != LockRequest::Type::kUnlock) return Reason::kIo;
  if (request.type != LockRequest::Type::kWrite) return Reason::kIo;
  return d_.lists.change(ino, [this](AdvisoryLocks& list) {
    std::erase_if(list.held, [this](const AdvisoryLock& mark) { return d_.lists.has_ended(mark); });
  });
}

// --- Marks

// Visits those of `files` that were created in the target's directory.
template <class Visit>
Result<void> SharedMemory::for_neighbours(const std::set<Ino>& files, Ino target, Visit visit) {
  if (files.empty()) return {};
  std::set<Family> families{target.family()};
  if (const std::optional<Ino> parent = d_.kernel.known_parent(target);
      parent && !target.is_directory())
    families.insert(parent->family());
  std::vector<Ino> neighbours;
  for (const Family family : families)
    for (auto file = files.lower_bound(Ino(family, 0));
         file != files.end() && file->family() == family; ++file)
      neighbours.push_back(*file);
  for (const Ino file : neighbours) ETCFS_CHECK(visit(file));
  return {};
}

Result<void> SharedMemory::admit(const ProgramAccess& access) {
  if (!access.changes) return {};
  ETCFS_CHECK(for_neighbours(damaged_, access.target,
                             [&](Ino file) { return refuse_holder(file, access.thread); }));
  if (access.target.is_directory()) return {};
  if (access.mapped && attached_.contains(access.target)) {
    note_mapped_write(access.target);
    return {};
  }
  return for_neighbours(in_transaction_, access.target, [&](Ino file) {
    return file == access.target ? Result<void>{} : note_neighbour_change(file, access);
  });
}

// A program without lock calls could complete a transaction before any of its stores arrives here.
Result<void> SharedMemory::note_neighbour_change(Ino ino, const ProgramAccess& access) {
  if (!attached_.contains(ino)) return {};
  Attachment& file = attached_.at(ino);
  file.changed = true;
  if (file.neighbours.size() < kMaxNeighbours) file.neighbours.insert(access.target);
  if (!d_.advisory.may_have_key(ino)) return {};
  if (file.mapped || d_.opens.has_mapped_writes(ino)) return mark(ino);
  if (file.unlocks || rt::now() < file.next_probe) return {};
  const std::span<const AdvisoryLock> held = d_.advisory.local().held(ino);
  std::int32_t process = d_.host->process_of(access.thread);
  if (process == 0 && !held.empty()) process = held.front().pid;
  if (std::ranges::count(held, process, &AdvisoryLock::pid) == 0) return {};
  file.next_probe = rt::now() + kMappingProbePause;
  if (!d_.host->maps_writable(process, ino) || !attached_.contains(ino)) return {};
  attached_.at(ino).mapped = true;
  return mark(ino);
}

// A lock list leaves this node's memory only with the file's lock, whose release stores the pages.
// A suspension must get the pages out of the kernel without etcd. The node stores nothing then, and
// the mark precedes the pages in the commit stream.
void SharedMemory::note_mapped_write(Ino ino) {
  const bool shared =
      d_.advisory.may_have_key(ino) || d_.cache.file_lock(ino) != LockMode::kExclusive;
  if (!shared || !attached_.at(ino).changed || d_.lifecycle.stopping()) return;
  const bool was_marked = std::exchange(attached_.at(ino).marked, true);
  const auto store = [this, ino] {
    if (store_mark(ino) && !in_transaction_.contains(ino) && !d_.lifecycle.closed())
      d_.lifecycle.spawn([this, ino] { after_release(ino); });
  };
  if (d_.lease.serving())
    await_task(d_.lifecycle, store, kSuspensionPoll, [this] { return !d_.lease.serving(); });
  else if (!was_marked)
    d_.lifecycle.spawn(store);
}

Result<void> SharedMemory::mark(Ino ino) {
  attached_.at(ino).marked = true;
  return store_mark(ino);
}

Result<void> SharedMemory::store_mark(Ino ino) {
  return d_.lists.change(ino, [this, ino](AdvisoryLocks& list) {
    const auto found = attached_.find(ino);
    if (found != attached_.end() && found->second.marked)
      take(list, d_.lists.own_entry(false));
    else
      drop(list, d_.lists.own_entry(false));
  });
}

// --- Lock calls

Result<void> SharedMemory::before_lock_change(Ino ino, const LockRequest& request) {
  if (request.kind != LockRequest::Kind::kPosix) return {};
  if (forbids(ino, request)) ETCFS_CHECK(admit_first_user(ino, request));
  if (request.type == LockRequest::Type::kUnlock && attached_.contains(ino))
    attached_.at(ino).unlocks = true;
  const auto ends = [&](const AdvisoryLock& lock) {
    return lock.exclusive && lock.owner == request.owner && lock.start <= request.end &&
           request.start <= lock.end;
  };
  if (request.type == LockRequest::Type::kWrite || !d_.advisory.may_have_key(ino) ||
      !is_attached(ino) || std::ranges::none_of(d_.advisory.local().held(ino), ends))
    return {};
  const Result<void> synced = sync(ino);
  // Programs ignore the result of an unlock, so a refusal would leave the lock held for good.
  return synced || synced.error() == Reason::kFenced ? synced : Result<void>{};
}

void SharedMemory::after_release(Ino ino) {
  track(ino);
  const auto may_unmark = [&] {
    return attached_.contains(ino) && attached_.at(ino).marked && !in_transaction_.contains(ino);
  };
  // The sync opens and closes the file itself, and the mark must outlast it.
  if (!may_unmark() || attached_.at(ino).syncing) return;
  while (attached_.at(ino).changed) {
    attached_.at(ino).syncing = true;
    const Result<void> synced = sync(ino);
    if (attached_.contains(ino)) attached_.at(ino).syncing = false;
    if (!synced || !may_unmark()) return;
  }
  attached_.at(ino).marked = false;
  track(ino);
  (void)store_mark(ino);  // a mark that stays only makes the survivors fail
}

// The mapping may refer to unsynced data beside it, as a WAL index does to the WAL.
Result<void> SharedMemory::sync(Ino ino) {
  d_.kernel.clean_mappings(ino);
  const auto found = attached_.find(ino);
  const bool marked = found != attached_.end() && found->second.marked;
  if (!marked && !d_.opens.has_mapped_writes(ino)) return {};
  std::set<Ino> neighbours;
  if (found != attached_.end()) {
    found->second.changed = false;
    neighbours.swap(found->second.neighbours);
  }
  for (const Ino other : d_.opens.in_family(ino.family()))
    if (other != ino && d_.opens.has_writers(other)) neighbours.insert(other);
  Result<void> synced = d_.syncer.sync_files({neighbours.begin(), neighbours.end()});
  if (synced) synced = d_.syncer.sync_files({ino});
  if (synced) return synced;
  if (attached_.contains(ino)) attached_.at(ino).changed = true;
  if (synced.error() != Reason::kFenced)
    ETCFS_LOG_WARN("cannot sync a mapped file before its lock is released",
                   log::field("ino", ino.v), log::field("reason", reason_name(synced.error())));
  return synced;
}

}  // namespace etcfs::fs
