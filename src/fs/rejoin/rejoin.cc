#include "fs/rejoin/rejoin.h"

#include <algorithm>

#include "base/log.h"
#include "fs/lifecycle/fanout.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::fs {
namespace {

void log_first_conflict(Ino ino, Reason reason) {
  ETCFS_LOG_INFO("a change from before the fence cannot be repeated", log::field("ino", ino.v),
                 log::field("cause", reason == Reason::kExists ? "changed by another node"
                                                               : reason_name(reason)));
}

void log_lost_locks(const EndedEpoch& ended, LockReclaimer::Owners lost) {
  constexpr std::size_t kMaxLines = 1000;
  std::size_t lines = 0;
  for (const LegacyLock& held : ended.legacy.locks)
    if (lost.erase({held.ino, held.lock.owner}) > 0 && ++lines <= kMaxLines)
      ETCFS_LOG_WARN("lost an advisory lock", log::field("pid", held.lock.pid),
                     log::field("ino", held.ino.v), log::field("path", ended.path_of(held.ino)));
}

// Whether programs cannot tell the two records apart.
bool differs_only_in_layout(meta::Inode a, const meta::Inode& b) {
  a.extents = b.extents;
  a.external_extents = b.external_extents;
  return same_version(std::move(a), b);
}

// Removes the steps that only reserve inode numbers or rearrange extents. Those of a forwarded
// change have no receipt, and would conflict with the sender's repetition.
void erase_invisible(std::vector<TreeChange>& changes, const InodeVersions& versions) {
  std::map<Ino, std::optional<meta::Inode>> latest;
  std::vector<TreeChange> visible;
  for (TreeChange& change : changes) {
    bool needed = change.forwarded || !change.repeatable || !change.entries.empty();
    for (const TreeChange::InodeChange& inode : change.inodes) {
      const auto known = latest.try_emplace(inode.ino, versions.stored(inode.ino)).first;
      const std::optional<meta::Inode> before = std::exchange(known->second, inode.record);
      needed =
          needed || !before || !inode.record || !differs_only_in_layout(*before, *inode.record);
    }
    if (needed) visible.push_back(std::move(change));
  }
  changes = std::move(visible);
}

// The name that the change takes from the inode by moving, replacing or removing it. Null if none.
const TreeChange::EntryChange* entry_taken_from(const TreeChange& change,
                                                const TreeChange::InodeChange& inode) {
  const TreeChange::EntryChange *erased = nullptr, *of_another = nullptr;
  bool named = false;
  for (const TreeChange::EntryChange& entry : change.entries) {
    if (!entry.record)
      erased = &entry;
    else if (entry.record->ino != inode.ino)
      of_another = &entry;
    else
      named = true;
  }
  if (named) return erased ? erased : of_another;
  if (inode.ino.is_directory() && inode.record) return nullptr;  // a parent
  return of_another ? of_another : erased;
}

}  // namespace

Rejoin::Rejoin(const Deps& deps, const EndedEpoch& ended)
    : d_(deps),
      ended_(ended),
      versions_(deps.versions, ended.end.value_or(EndedEpoch::End{}).revision),
      locks_(deps.locks, ended, versions_),
      plan_({deps.processes, deps.refuse_dependents, deps.opens, locks_}) {
  const StepNo committed = ended.end.value_or(EndedEpoch::End{}).committed;
  for (const meta::KeptStep& kept : ended.steps) {
    if (kept.number <= committed) continue;
    TreeChange change = TreeChange::of(d_.versions.keys, kept);
    if (const auto author = ended.step_authors.find(kept.number);
        author != ended.step_authors.end())
      change.authors.add(author->second, change.at, change.at);
    else if (!change.entries.empty())
      change.authors.add(nullptr, change.at, change.at);
    for (const TreeChange::InodeChange& inode : change.inodes)
      if (inode.created) created_.insert(inode.ino);
    if (!change.inodes.empty()) changes_.push_back(std::move(change));
  }
  for (const UncommittedWrite& write : ended.writes)
    if (write.step > committed) writes_.push_back(&write);
}

// The job that deletes a removed or replaced volume repeats its own steps, and nothing builds on
// them. Other changes there count as lost, because a program may have moved data with them.
Result<void> Rejoin::erase_reclaiming() {
  std::map<VolumeId, bool> reclaimed;
  const meta::VolumeKeys keys(d_.versions.keys);
  for (const TreeChange& change : changes_) {
    const VolumeId id = change.volume;
    if (id == VolumeId{} || !change.only_deletes() || reclaimed.contains(id)) continue;
    ETCFS_TRY(const auto job,
              d_.versions.reader.range({.key = keys.job(meta::JobKind::kReclaim, id)}));
    ETCFS_TRY(const auto record, d_.versions.reader.range({.key = keys.volume(id)}));
    reclaimed[id] = !job.kvs.empty() || record.kvs.empty();
  }
  std::erase_if(changes_, [&reclaimed](const TreeChange& change) {
    return change.repeatable && change.only_deletes() && reclaimed[change.volume];
  });
  return {};
}

Result<RejoinLosses> Rejoin::run() {
  ETCFS_CHECK(erase_reclaiming());
  std::set<Ino> changed;
  for (const TreeChange& change : changes_)
    for (const TreeChange::InodeChange& inode : change.inodes) changed.insert(inode.ino);
  for (const UncommittedWrite* write : writes_) changed.insert(write->file.ino);
  std::vector<Ino> existing;
  std::ranges::set_difference(changed, created_, std::back_inserter(existing));
  if (ended_.released)
    ETCFS_CHECK(for_each_inode(d_.locks.lifecycle, existing,
                               [this](Ino ino) { return versions_.load(ino); }));

  erase_invisible(changes_, versions_);
  ETCFS_CHECK(locks_.reclaim_existing(created_));
  ETCFS_TRY(const std::vector<LockOrigin> on_directories, d_.directory_locks.lost_locks());
  plan_.add_lost_locks(on_directories);
  d_.foreign.begin(versions_);
  for (const Ino ino : created_) d_.foreign.note_created_here(ino);
  ETCFS_TRY(const std::set<Ino> outdated, find_outdated_files());
  ETCFS_CHECK(find_taken_names());
  if (ended_.released && ended_.locks_known) {
    ETCFS_CHECK(find_conflicts(existing));
    ETCFS_CHECK(replay());
  } else {
    discard_all();
  }
  // A file whose writeback fails stays dirty, and its descriptors report that.
  if (const auto written = d_.io.sync_all(); !written && ends_rejoin(written.error()))
    return written.error();
  ETCFS_CHECK(d_.stream.sync());
  const LockReclaimer::Owners unlocked = locks_.finish();
  if (d_.stream.fenced()) return Reason::kFenced;
  d_.directory_locks.end_rejoin();

  // A later write must not leave a gap where one that another node was executing is missing.
  for (const Effect& effect : ended_.legacy.effects)
    if (const Ino file = effect.written_elsewhere(); file != Ino{}) omitted_.lose(file, true);
  mark_lost_files();
  mark_outdated_handles(outdated);
  const std::set<Ino>& lost = omitted_.lost;
  if (!lost.empty()) d_.stopper.mark_locks_unchecked();
  d_.stopper.bar_all_dependents();
  // A request that was executed but not answered gets its result only if that still stands.
  for (const Effect& effect : ended_.legacy.effects) {
    if (lost.contains(effect.ino) || effect.is_forwarded())
      d_.reply_cache.disown({effect});
    else
      d_.reply_cache.inherit({effect});
  }
  std::erase_if(changed,
                [&](Ino ino) { return lost.contains(ino) || omitted_.skipped.contains(ino); });
  return RejoinLosses{.files = {lost.begin(), lost.end()},
                      .locks = report_lost_locks(unlocked),
                      .repeated_files = changed.size(),
                      .kept_names = kept_names_};
}

Result<void> Rejoin::find_conflicts(const std::vector<Ino>& existing) {
  ETCFS_TRY(const std::set<Ino> changed, d_.foreign.select_changed(existing));
  for (const Ino ino : changed) plan_.add_conflict(ino);
  if (!changed.empty()) log_first_conflict(*changed.begin(), Reason::kExists);
  return {};
}

// Such a creation is as good as discarded.
Result<void> Rejoin::find_taken_names() {
  constexpr std::size_t kNamesAtOnce = 64;
  const std::vector<ExclusiveName>& names = ended_.exclusive_names;
  std::vector<bool> taken(names.size());
  const auto check = [&](std::size_t i) -> Result<void> {
    ETCFS_TRY(taken[i], versions_.name_taken(names[i].directory, names[i].name, names[i].ino));
    return {};
  };
  ETCFS_CHECK(try_fan_out(d_.locks.lifecycle.fibers(), names.size(), kNamesAtOnce, check));
  for (std::size_t i = 0; i < names.size(); ++i) {
    const ExclusiveName& name = names[i];
    if (!taken[i]) {
      d_.exclusive_names.add(name);
      continue;
    }
    ETCFS_LOG_WARN("another node has replaced a name that may be a lock of this node",
                   log::field("directory", name.directory.v), log::field("name", name.name));
    Authors creator;
    creator.add(name.creator, name.created, name.created);
    plan_.add_loss(creator, name.created);
    d_.stopper.note_discarded(creator);
  }
  return {};
}

Result<std::set<Ino>> Rejoin::find_outdated_files() {
  std::set<Ino> files;
  for (const auto& [handle, file] : d_.opens.handles())
    if (d_.refuse_dependents && writes(file.flags) && !file.failed && !file.outdated)
      files.insert(file.ino);
  return d_.foreign.select_changed({files.begin(), files.end()});
}

Result<void> Rejoin::replay() {
  for (; next_change_ < changes_.size(); ++next_change_) {
    const TreeChange& change = changes_[next_change_];
    ETCFS_CHECK(replay_writes(change.step));
    if (change.forwarded) {
      skip(change);
      continue;
    }
    update_plan();
    if (plan_.is_writeback_of_lost_data(change)) continue;
    if (plan_.discards(change, omitted_)) {
      discard(change);
      continue;
    }
    const Result<void> done = replay_change(change);
    if (!done && ends_rejoin(done.error())) return done;
    if (!done && omitted_.lost.empty()) log_first_conflict(change.inodes.front().ino, done.error());
    if (!done) discard(change);
  }
  ETCFS_CHECK(replay_writes(StepNo{}));
  // Not earlier, because a later step may link such a file.
  for (const Ino ino : unnamed_) d_.steps.reaper.enqueue(ino);
  return {};
}

void Rejoin::update_plan() {
  plan_.update(std::span(changes_).subspan(next_change_), std::span(writes_).subspan(next_write_),
               omitted_);
}

Result<void> Rejoin::replay_change(const TreeChange& change) {
  if (change.publishes()) ETCFS_CHECK(d_.io.sync_all());
  ETCFS_CHECK(StepReplayer(d_.steps, versions_).replay(change));
  for (const TreeChange::InodeChange& inode : change.inodes) {
    if (!inode.created) continue;
    ETCFS_CHECK(locks_.reclaim_created(inode.ino));
    if (inode.record && inode.record->nlink == 0) unnamed_.push_back(inode.ino);
  }
  return {};
}

Result<void> Rejoin::replay_writes(StepNo before) {
  const auto due = [&] { return before == StepNo{} || writes_[next_write_]->step < before; };
  for (; next_write_ < writes_.size() && due(); ++next_write_) {
    const UncommittedWrite& write = *writes_[next_write_];
    if (is_forwarded(write)) {
      omitted_.skipped.insert(write.file.ino);
      continue;
    }
    update_plan();
    if (plan_.discards(write, omitted_)) {
      discard(write);
      continue;
    }
    const Result<void> done = replay_write(write);
    if (!done && ends_rejoin(done.error())) return done.error();
    if (done || plan_.is_unused(write, omitted_)) continue;
    if (omitted_.lost.empty()) log_first_conflict(write.file.ino, done.error());
    discard(write);
  }
  return {};
}

Result<void> Rejoin::replay_write(const UncommittedWrite& write) {
  if (write.kind != UncommittedWrite::Kind::kRepeatable) return Reason::kIo;
  ETCFS_TRY(const InodeRef file, d_.steps.runner.regular_for_change(write.file.ino));
  ETCFS_CHECK(d_.steps.runner.access().may_change(file->rec().volume));
  const VolumeAccess::Change change(d_.steps.runner.access(), file->rec().volume);
  const Pin pin(d_.steps.cache, file);
  if (!versions_.unchanged(file)) return Reason::kExists;
  ETCFS_TRY(const bool unchanged, versions_.data_unchanged(*file));
  if (!unchanged) return Reason::kExists;
  if (!write.allocation) return d_.io.restore(file, write.file);
  return d_.io.allocate(file, *write.allocation);  // the file's next write has the size
}

void Rejoin::discard(const UncommittedWrite& write) {
  omitted_.discard(write);
  plan_.add_loss(write);
  d_.stopper.note_discarded(write.authors);
  if (write.authors.all().empty()) d_.stopper.note_unknown_author();
}

void Rejoin::discard_all() {
  for (const UncommittedWrite* write : writes_)
    if (!is_forwarded(*write)) discard(*write);
  for (const TreeChange& change : changes_) {
    if (change.forwarded)
      skip(change);
    else
      discard(change);
  }
}

// No program of this node has made the change, but one may have opened the file that it created.
void Rejoin::skip(const TreeChange& change) {
  omitted_.skip(change);
  for (const TreeChange::InodeChange& inode : change.inodes)
    if (inode.created && d_.opens.is_open(inode.ino)) omitted_.lose(inode.ino, true);
}

void Rejoin::discard(const TreeChange& change) {
  omitted_.discard(change);
  plan_.add_loss(change);
  d_.stopper.note_discarded(change.authors);
  for (const TreeChange::InodeChange& inode : change.inodes)
    if (const TreeChange::EntryChange* entry = entry_taken_from(change, inode))
      kept_names_.try_emplace(inode.ino, entry->directory, entry->name);
}

void Rejoin::mark_lost_files() {
  for (const Ino ino : omitted_.lost) {
    const auto place = ended_.places.find(ino);
    const bool placed = place != ended_.places.end() && !ino.is_directory();
    d_.opens.note_write_error(ino);
    d_.opens.note_unreported(ino);
    d_.opens.note_discarded({ino, placed ? place->second.directory : Ino(ino.family(), 0),
                             (omitted_.incomplete.contains(ino) ? Discarded::kIncomplete : 0) |
                                 (omitted_.misplaced.contains(ino) ? Discarded::kMisplaced : 0)});
    d_.opens.discarded().set_path(ino, ended_.path_of(ino));
  }
  Authors mappers;
  for (const ProcessRef& mapper : d_.opens.discard_refused_pages())
    mappers.add(mapper, rt::now(), rt::now());
  d_.stopper.note_discarded(mappers);
}

void Rejoin::mark_outdated_handles(const std::set<Ino>& files) {
  for (const auto& [handle, file] : d_.opens.handles())
    if (writes(file.flags) && !file.failed && !file.outdated && files.contains(file.ino))
      d_.opens.note_outdated(handle);
  if (!files.empty())
    ETCFS_LOG_WARN(
        "another node has changed open files: their descriptors can only read and append until "
        "they are opened again",
        log::field("files", files.size()), log::field("first_ino", files.begin()->v));
}

std::size_t Rejoin::report_lost_locks(const LockReclaimer::Owners& lost) {
  std::vector<LegacyLock> locks = ended_.legacy.locks;
  std::erase_if(locks, [&](const LegacyLock& l) { return !lost.contains({l.ino, l.lock.owner}); });
  if (!ended_.locks_known)
    for (const LockOwner& owner : ended_.legacy.lock_owners)
      if (const OpenFile* file = d_.opens.file(owner.handle))
        locks.push_back({file->ino, {.owner = owner.owner}});
  const std::vector<LockedHandle> handles = d_.opens.handles_of(locks, ended_.lock_origins);
  for (const LockedHandle& handle : handles) d_.opens.note_lock_loss(handle, d_.stop_lock_holders);
  log_lost_locks(ended_, lost);
  return handles.size();
}

}  // namespace etcfs::fs
