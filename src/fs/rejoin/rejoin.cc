#include "fs/rejoin/rejoin.h"

#include <algorithm>

#include "base/log.h"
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

bool is_forwarded(const UncommittedWrite& write) {
  return write.kind == UncommittedWrite::Kind::kForwarded;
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

bool destroys_data(const UncommittedWrite& write) {
  if (write.allocation) return write.allocation->what != Allocation::What::kReserve;
  return write.clears || (write.file.cut != UINT64_MAX && write.file.segments.empty());
}

Time first_change(const UncommittedWrite& write) {
  Time first = write.since;
  for (const Authors::Author& author : write.authors.all()) first = std::min(first, author.first);
  return first;
}

Time last_change(const UncommittedWrite& write) {
  Time last{};
  for (const Authors::Author& author : write.authors.all()) last = std::max(last, author.last);
  return last;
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
      coverage_(deps.processes, deps.opens) {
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
  if (ended_.released && ended_.locks_known)
    ETCFS_CHECK(replay());
  else
    discard_all();
  // A file whose writeback fails stays dirty, and its descriptors report that.
  if (const auto written = d_.io.sync_all(); !written && ends_rejoin(written.error()))
    return written.error();
  ETCFS_CHECK(d_.stream.sync());
  const LockReclaimer::Owners unlocked = locks_.finish();
  if (d_.stream.fenced()) return Reason::kFenced;

  // A later write must not leave a gap where one that another node was executing is missing.
  for (const Effect& effect : ended_.legacy.effects)
    if (const Ino file = effect.written_elsewhere(); file != Ino{}) note_lost(file, true);
  mark_lost_files();
  if (!lost_.empty()) d_.stopper.mark_locks_unchecked();
  // A request that was executed but not answered gets its result only if that still stands.
  for (const Effect& effect : ended_.legacy.effects) {
    if (lost_.contains(effect.ino) || effect.is_forwarded())
      d_.reply_cache.disown({effect});
    else
      d_.reply_cache.inherit({effect});
  }
  std::erase_if(changed, [this](Ino ino) { return lost_.contains(ino) || skipped_.contains(ino); });
  return RejoinLosses{.files = {lost_.begin(), lost_.end()},
                      .locks = report_lost_locks(unlocked),
                      .repeated_files = changed.size(),
                      .kept_names = kept_names_};
}

// Changes of names stop at the first loss, as they would at a crash. Changes of one file have no
// order across files, and go on unless they may have been made under a lock that is lost.
Result<void> Rejoin::replay() {
  for (const TreeChange& change : changes_) {
    ETCFS_CHECK(replay_writes(change.step));
    if (change.forwarded) {
      skip(change);
      continue;
    }
    update_coverage();
    // A writeback's step has the times of its data, which bring their own if they are repeated.
    const TreeChange::InodeChange& first = change.inodes.front();
    if (change.authors.all().empty() && change.concerns_one_file() && first.record &&
        covered_data_.contains(first.ino))
      continue;
    if (is_covered(change) || (follows_loss(change.at) && !change.concerns_one_file())) {
      discard(change);
      continue;
    }
    const Result<void> done = replay_change(change);
    if (!done && ends_rejoin(done.error())) return done;
    if (!done && lost_.empty()) log_first_conflict(first.ino, done.error());
    if (!done) discard(change);
  }
  ETCFS_CHECK(replay_writes(StepNo{}));
  // Not earlier, because a later step may link such a file.
  for (const Ino ino : unnamed_) d_.steps.reaper.enqueue(ino);
  return {};
}

// Data waits in the buffer, so a covered write can be older than the steps that precede it here.
void Rejoin::update_coverage() {
  if (!lost_.empty()) locks_.give_up_created();
  const std::vector<UnprovenLock> unproven = locks_.take_unproven();
  if (unproven.empty()) return;
  coverage_.add(unproven);
  for (const UncommittedWrite* write : std::span(writes_).subspan(next_write_)) {
    if (!coverage_.first_covered(write->authors) || is_forwarded(*write)) continue;
    covered_data_.insert(write->file.ino);
    first_lost_write_ = std::min(first_lost_write_, first_change(*write));
  }
  find_writes_lost_with_steps();
}

// A discarded step also costs the data that its files had in the buffer. That data is older, so
// earlier changes of names are discarded in turn.
void Rejoin::find_writes_lost_with_steps() {
  const auto covered = [this](const TreeChange& change) {
    return !change.forwarded && coverage_.first_covered(change.authors);
  };
  const auto first_covered = std::ranges::find_if(changes_, covered);
  std::map<Ino, Time> buffered_since;
  std::size_t end = writes_.size();
  for (auto it = changes_.end(); it != changes_.begin();) {
    const TreeChange& change = *--it;
    for (; end > next_write_ && writes_[end - 1]->step >= change.step; --end)
      if (const UncommittedWrite& write = *writes_[end - 1]; !is_forwarded(write)) {
        Time& since = buffered_since.try_emplace(write.file.ino, Time::max()).first->second;
        since = std::min(since, first_change(write));
      }
    const bool late = it >= first_covered || change.at >= first_lost_write_;
    if (change.forwarded || !(change.concerns_one_file() ? covered(change) : late)) continue;
    for (const TreeChange::InodeChange& inode : change.inodes)
      if (buffered_since.contains(inode.ino) && !only_renames(change, inode.ino))
        first_lost_write_ = std::min(first_lost_write_, buffered_since.at(inode.ino));
  }
}

bool Rejoin::is_covered(const TreeChange& change) {
  if (change.concerns_one_file() && covered_records_.contains(change.inodes[0].ino)) return true;
  if (!coverage_.first_covered(change.authors)) return false;
  if (change.concerns_one_file()) covered_records_.insert(change.inodes[0].ino);
  return true;
}

Result<void> Rejoin::replay_change(const TreeChange& change) {
  for (const TreeChange::InodeChange& inode : change.inodes)
    if (skipped_.contains(inode.ino)) return Reason::kExists;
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
      skipped_.insert(write.file.ino);
      continue;
    }
    update_coverage();
    if (incomplete_.contains(write.file.ino) || coverage_.first_covered(write.authors)) {
      discard(write);
      continue;
    }
    const Result<void> done = replay_write(write);
    if (!done && ends_rejoin(done.error())) return done.error();
    const bool unused =
        write.unnamed && !d_.opens.is_open(write.file.ino) && !skipped_.contains(write.file.ino);
    if (done || unused) continue;
    if (lost_.empty()) log_first_conflict(write.file.ino, done.error());
    discard(write);
  }
  return {};
}

Result<void> Rejoin::replay_write(const UncommittedWrite& write) {
  if (write.kind != UncommittedWrite::Kind::kRepeatable) return Reason::kIo;
  if (skipped_.contains(write.file.ino)) return Reason::kExists;
  // The program may have copied or moved that data with the change that is lost.
  if (follows_loss(last_change(write)) && destroys_data(write)) return Reason::kIo;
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
  note_lost(write.file.ino, true);
  d_.stopper.note_discarded(write.authors);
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
  for (const TreeChange::InodeChange& inode : change.inodes) {
    skipped_.insert(inode.ino);
    if (inode.created && d_.opens.is_open(inode.ino)) note_lost(inode.ino, true);
  }
}

bool Rejoin::only_renames(const TreeChange& change, Ino ino) const {
  const auto names_it = [ino](const TreeChange::EntryChange& entry) {
    return entry.record && entry.record->ino == ino;
  };
  return !ino.is_directory() && !created_.contains(ino) &&
         std::ranges::any_of(change.entries, names_it);
}

// A file that has only lost a new name is still complete under its old one. One that should have
// been removed or replaced is not what a program expects under its name.
void Rejoin::discard(const TreeChange& change) {
  d_.stopper.note_discarded(change.authors);
  for (const TreeChange::InodeChange& inode : change.inodes) {
    const bool moved = only_renames(change, inode.ino);
    if (moved) misplaced_.insert(inode.ino);
    if (const TreeChange::EntryChange* entry = entry_taken_from(change, inode))
      kept_names_.try_emplace(inode.ino, entry->directory, entry->name);
    note_lost(inode.ino, !moved);
  }
}

void Rejoin::mark_lost_files() {
  for (const Ino ino : lost_) {
    const auto place = ended_.places.find(ino);
    const bool placed = place != ended_.places.end() && !ino.is_directory();
    d_.opens.note_write_error(ino);
    d_.opens.note_unreported(ino);
    d_.opens.note_discarded({ino, placed ? place->second.directory : Ino(ino.family(), 0),
                             (incomplete_.contains(ino) ? Discarded::kIncomplete : 0) |
                                 (misplaced_.contains(ino) ? Discarded::kMisplaced : 0)});
    d_.opens.discarded().set_path(ino, ended_.path_of(ino));
  }
  d_.opens.discard_refused_pages();
}

void Rejoin::note_lost(Ino ino, bool incomplete) {
  lost_.insert(ino);
  if (incomplete) incomplete_.insert(ino);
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
