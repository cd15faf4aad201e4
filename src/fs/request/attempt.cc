#include "fs/request/attempt.h"

#include <algorithm>
#include <memory>

#include "meta/schema/query_answer.h"
#include "rt/wait_account.h"

namespace etcfs::fs {

cluster::LockNeed& Attempt::needed(Family family) {
  for (auto& n : needs_)
    if (n.family == family) return n;
  needs_.push_back({family, {}, {}});
  return needs_.back();
}

void Attempt::need(Family family, const LockModes& modes) {
  LockModes& sum = needed(family).modes;
  sum = merge(sum, modes);
}

void Attempt::hint(Family family, const LockModes& modes) {
  LockModes& sum = needed(family).hint;
  sum = merge(sum, modes);
}

FamilyState* Attempt::names(Family family, LockMode mode) {
  const Ino directory(family, 0);
  if (awaits_forwarded(family, directory, /*truncates=*/false)) return nullptr;
  FamilyState* state = d_.cache.find_family(family);
  if (state && state->names.loaded() && meta::covers(d_.locks.usable(family).names, mode)) {
    use(family, state);
    return awaits_lease(directory, mode) ? nullptr : state;
  }
  need(family, d_.sharing.widen(family, mode));
  return nullptr;
}

Result<FamilyState*> Attempt::directory(Ino ino, LockMode mode) {
  ETCFS_CHECK(may_use(ino));
  if (is_removed(ino)) return Reason::kNotFound;
  FamilyState* dir = names(ino.family(), mode);
  if (!dir) return Reason::kRetry;
  if (!dir->dir()) return Reason::kNotFound;
  return dir;
}

void Attempt::foresee_change(Family directory, std::string_view name) {
  FamilyState* state = d_.cache.find_family(directory);
  if (!state || d_.locks.usable(directory).names == LockMode::kNone) return;
  const DirEntry* there = state->names.find(name);
  if (there && !there->ino.is_directory() && !Damage::is_placeholder(there->ino))
    (void)file(there->ino.family(), there->ino.index(), LockMode::kExclusive);
}

FamilyState* Attempt::file(Family family, std::uint32_t index, LockMode mode) {
  FamilyState* state = d_.cache.find_family(family);
  if (state && meta::covers(d_.locks.usable(family).files.at(index), mode)) {
    used_files_.emplace_back(Ino(family, index), mode);
    return use(family, state);
  }
  need(family, {LockMode::kNone, FileModes::one(index, mode)});
  return nullptr;
}

FamilyState* Attempt::use(Family family, FamilyState* state) {
  if (std::find(used_.begin(), used_.end(), family) == used_.end()) used_.push_back(family);
  return state;
}

template <class... What>
bool Attempt::awaits_forwarded(Family family, const What&... what) {
  ForwardedChanges& changes = d_.cache.uncommitted();
  if (sees_forwarded_ || !changes.affect(what...)) return false;
  need_task([&changes, family, what...]() -> Result<void> {
    const rt::WaitScope wait_scope(rt::WaitCause::kCommit);
    changes.await(family, [&] { return !changes.affect(what...); });
    return {};
  });
  return waits_for_peers_ = true;
}

// A forwarded change stays hidden until its commit, which the leases postpone.
bool Attempt::awaits_lease(Ino ino, LockMode mode) {
  if (mode != LockMode::kExclusive || sees_forwarded_) return false;
  const Time until = d_.cache.leases().close(ino);
  if (until == Time{} || rt::now() >= until) return false;
  need_task([until]() -> Result<void> {
    const rt::WaitScope wait_scope(rt::WaitCause::kLock);
    rt::sleep_until(until);
    return {};
  });
  return waits_for_peers_ = true;
}

Result<const DirEntry*> Attempt::existing(const FamilyState& family, std::string_view name) {
  if (d_.cache.uncommitted().affect(family.family) &&
      awaits_forwarded(family.family, family.family, std::string(name)))
    return Reason::kRetry;
  if (const DirEntry* found = family.names.find(name)) return found;
  if (family.names.knows(name)) return Reason::kNotFound;
  entry_ = {Ino(family.family, 0), std::string(name)};
  return Reason::kRetry;
}

Result<void> Attempt::require_absent(const FamilyState& family, std::string_view name) {
  const auto found = existing(family, name);
  if (found) return Reason::kExists;
  return found.error() == Reason::kNotFound ? Result<void>{} : found.error();
}

Result<InodeRef> Attempt::named_inode(const DirEntry& entry, LockMode mode) {
  auto found = inode(entry.ino, mode);
  const bool usable = found && ((*found)->rec().nlink > 0 || (*found)->is_dir());
  if (usable || (!found && found.error() == Reason::kRetry)) return found;
  d_.damage.note_unusable(entry.ino);
  return Reason::kCorrupt;
}

Result<InodeRef> Attempt::named_or_substitute(const DirEntry& entry, Ino parent, LockMode mode) {
  auto found = named_inode(entry, mode);
  if (!found && found.error() == Reason::kCorrupt) return Damage::substitute(entry, parent);
  return found;
}

Result<InodeRef> Attempt::inode(Ino ino, LockMode mode) {
  Result<InodeRef> found = stored_inode(ino, mode);
  if (found && (*found)->rec().deleting) return Reason::kStale;
  return found;
}

Result<InodeRef> Attempt::stored_inode(Ino ino, LockMode mode) {
  if (Damage::is_placeholder(ino)) return Reason::kCorrupt;
  const auto absent = [&] { return d_.damage.affects(ino) ? Reason::kCorrupt : Reason::kStale; };
  if (ino.is_directory()) {
    FamilyState* fam = names(ino.family(), mode);
    if (!fam) return Reason::kRetry;
    if (!fam->dir()) return absent();
    return fam->dir();
  }
  FamilyState* fam = file(ino.family(), ino.index(), mode);
  if (!fam) {
    // A recent writer will write again, so it avoids an upgrade.
    const OpenInfo* open = d_.opens.info(ino);
    if (open && open->writers > 0 && open->written + d_.sharing.tuning().memory > rt::now())
      need(ino.family(), {LockMode::kNone, FileModes::one(ino.index(), LockMode::kExclusive)});
    return Reason::kRetry;
  }
  if (awaits_forwarded(ino.family(), ino, truncates_) || awaits_lease(ino, mode))
    return Reason::kRetry;
  if (InodeRef found = fam->files.find(ino.index())) {
    // Its last close would delete a file that still has a name.
    if (found->rec().nlink == 0 && d_.damage.affects(ino)) return Reason::kCorrupt;
    found->note_used();
    if (found->loaded()) d_.sharing.note_foreign_file(ino.family());
    return found;
  }
  if (fam->files.knows(ino.index())) return absent();
  inode_ = ino;
  return Reason::kRetry;
}

// A node that has the directory borrows nothing of its family.
Result<InodeRef> Attempt::owned_inode(Ino ino) {
  if (!d_.locks.borrows(ino.family())) return stored_inode(ino, LockMode::kExclusive);
  need(ino.family(), {LockMode::kShared, FileModes::one(ino.index(), LockMode::kExclusive)});
  return Reason::kRetry;
}

// The kernel may have pages of an open file, which a reply with an outdated size would truncate.
InodeRef Attempt::reported(Ino ino) {
  if (!progress_ || progress_->query_failed || ino.is_directory() || Damage::is_placeholder(ino) ||
      d_.cache.file_lock(ino) != LockMode::kNone || d_.opens.is_open(ino) ||
      !d_.sharing.may_query())
    return nullptr;
  queries_ = progress_->answer.empty();
  if (queries_) return nullptr;
  if (auto answer = meta::decode_query_answer(progress_->answer);
      answer && answer->files.contains(ino))
    return std::make_shared<InodeState>(ino, std::move(answer->files.at(ino)),
                                        InodeState::Origin::kDetached);
  discard_answer();
  return nullptr;
}

Result<InodeRef> Attempt::inode_to_inspect(Ino ino) {
  if (InodeRef answer = reported(ino)) return answer;
  Result<InodeRef> inode = inode_or_removed(ino, LockMode::kShared);
  if (!inode && inode.error() == Reason::kStale) d_.sharing.note_stale();
  return inode;
}

bool Attempt::discard_answer() {
  if (!progress_ || progress_->answer.empty()) return false;
  progress_->answer.clear();
  progress_->query_failed = true;
  return true;
}

Result<InodeRef> Attempt::inode_or_removed(Ino ino, LockMode mode) {
  if (is_removed(ino)) return d_.removed.find(ino);
  return inode(ino, mode);
}

bool Attempt::complete(FamilyState& family, bool small_only) {
  if (awaits_forwarded(family.family, family.family)) return false;
  if (family.names.complete() || (small_only && d_.cache.is_paged(family))) return true;
  complete_ = family.family;
  small_only_ = small_only;
  return false;
}

bool Attempt::entries_from(FamilyState& family, std::string_view name) {
  if (awaits_forwarded(family.family, family.family)) return false;
  if (family.names.known().contains(name)) return true;
  complete_ = family.family;
  page_ = name;
  return false;
}

bool Attempt::any_entry(FamilyState& family) {
  if (family.names.entries().empty())
    return entries_from(family, family.names.known().gap_from(""));
  return !awaits_forwarded(family.family, family.family);
}

std::optional<Family> Attempt::new_family(VolumeId volume) {
  if (const auto family = d_.family_numbers.take(volume)) return family;
  families_ = volume;
  return std::nullopt;
}

Result<void> Attempt::require_transfer(const InodeRef& inode, std::uint32_t uid,
                                       std::uint32_t gid) {
  const QuotaLedger& ledger = d_.escrow.ledger();
  const QuotaScope from = QuotaScope::of(*inode), to{from.volume, uid, gid};
  if (inode->gone() || !ledger.counts_owners(from.volume)) return {};
  const auto givers = from.owners(), receivers = to.owners();
  if (givers == receivers) return {};
  if (!FileIo::has_block_count(*inode)) {
    extents_ = inode;
    return Reason::kRetry;
  }
  const Amount charge = ledger.charge_of(*inode);
  for (std::size_t i = 0; i < receivers.size(); ++i) {
    const QuotaId id = receivers.at(i);
    if (id == givers.at(i) || ledger.owner_fits(id, charge)) continue;
    // Until the writeback, the charge includes the blocks that a truncate has dropped.
    if (progress_ && inode->is_regular() && d_.io.is_dirty(*inode) &&
        !std::exchange(progress_->flushed_for_transfer, true))
      need_flush(inode);
    else
      need_task([this, id, charge] { return d_.escrow.obtain(id, charge); });
    return Reason::kRetry;
  }
  return {};
}

// The files that the operation has are part of the need, in case they are released while it waits.
void Attempt::complete_need(cluster::LockNeed& need) {
  for (const auto& [ino, mode] : used_files_)
    if (ino.family() == need.family)
      need.modes.files = merge(need.modes.files, FileModes::one(ino.index(), mode));
  d_.sharing.complete(need, d_.locks.usable(need.family));
  if (is_alone(d_.membership)) need.hint = {LockMode::kExclusive, LockMode::kExclusive};
}

unsigned Attempt::count_setbacks() {
  if (!progress_) return 0;
  bool again = false;
  for (const cluster::LockNeed& need : needs_) {
    LockModes& requested = progress_->requested[need.family];
    again = again || requested.covers(need.modes);
    requested = merge(requested, need.modes);
  }
  return progress_->setbacks += again ? 1 : 0;
}

// A body that lacks a directory does not get as far as the file that it had asked for before.
void Attempt::reserve_earlier(cluster::LockService::Reservation& kept, Family below) const {
  if (!progress_) return;
  for (const auto& [family, modes] : progress_->requested)
    if (family < below) kept.add(family);
}

void Attempt::need_yield() {
  need_task([]() -> Result<void> {
    rt::yield_to_all();
    return {};
  });
}

// The history gets the waits that the sharing of a family causes.
Result<void> Attempt::satisfy() {
  const Time begin = rt::now();
  const Result<void> result = fetch();
  if (task_ ? waits_for_peers_ : !flush_ && !families_) {
    for (const Family f : used_) d_.sharing.note_wait(f, begin);
    for (const cluster::LockNeed& need : needs_) d_.sharing.note_wait(need.family, begin);
  }
  return result;
}

Result<void> Attempt::fetch() {
  RequestContext* const request = RequestContext::current();
  if (request) request->clear_timeouts();
  if (task_) return task_();
  const unsigned setbacks = count_setbacks();
  if (!needs_.empty()) {
    for (auto& n : needs_) complete_need(n);
    std::sort(needs_.begin(), needs_.end(),
              [](const auto& a, const auto& b) { return a.family < b.family; });
    // Locks are acquired in ascending order, also across attempts: only families below the first
    // missing one stay reserved. Otherwise two nodes could take two families from each other for
    // ever. For the same reason, both parts of a family are requested together.
    const auto kept = d_.locks.reserve({}, setbacks);
    for (Family f : used_) {
      const auto need =
          std::find_if(needs_.begin(), needs_.end(), [&](const auto& n) { return n.family == f; });
      if (need != needs_.end())
        need->modes.names = cluster::stronger(need->modes.names, d_.locks.usable(f).names);
      else if (f < needs_.front().family)
        kept->add(f);
      else
        d_.locks.note_unserved(f);
    }
    reserve_earlier(*kept, needs_.front().family);
    if (queries_) needs_.front().answer = &progress_->answer;
    for (cluster::LockNeed& need : needs_) need.reroutable = reroutable_;
    ETCFS_CHECK(d_.locks.acquire(needs_, setbacks));
  }
  if (!commit_.v && !families_ && !entry_ && !inode_ && !complete_ && !flush_ && !extents_)
    return {};
  const auto kept = d_.locks.reserve(used_, setbacks);
  reserve_earlier(*kept, Family{UINT64_MAX});
  std::unique_ptr<cluster::LockService::Reservation> load;
  if (complete_ || entry_)
    load = d_.locks.reserve_to_load(complete_ ? *complete_ : entry_->first.family());
  if (commit_.v) ETCFS_CHECK(d_.stream.wait_committed(commit_));
  if (families_) ETCFS_CHECK(d_.family_numbers.refill(*families_));
  if (entry_) ETCFS_CHECK(d_.loader.load_entry(entry_->first, entry_->second));
  if (inode_) ETCFS_CHECK(d_.loader.load_inode(*inode_));
  if (complete_)
    ETCFS_CHECK(page_ ? d_.loader.load_page(*complete_, *page_)
                      : d_.loader.load_complete(*complete_, small_only_));
  if (flush_ && !flush_->gone()) {
    Pin pin(d_.cache, flush_);
    ETCFS_CHECK(d_.io.flush(flush_));
  }
  if (extents_ && !extents_->gone()) {
    const Pin pin(d_.cache, extents_);
    ETCFS_CHECK(d_.io.load_extents(extents_));
  }
  return {};
}

void Attempt::served() {
  for (Family f : used_) {
    d_.locks.note_served(f);
    FamilyState* fam = d_.cache.find_family(f);
    if (!fam) continue;
    d_.cache.note_used(*fam);
    d_.prefetcher.note_used(*fam);
  }
}

}  // namespace etcfs::fs
