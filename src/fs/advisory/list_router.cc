#include "fs/advisory/list_router.h"

#include "rt/cancel.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kLook = 50ms;  // how often a wait looks for a signal
// Given up so soon after it was locked, a file is meant to be shared: its key is put even if empty.
constexpr Nanos kLately = 200ms;
constexpr Nanos kRepeatFor = 30s;  // while another node rejoins
}  // namespace

ListMode& ListRouter::mode_of(const LockFile& file) const {
  if (file.local()) return d_.local_mode;
  if (file.served()) return d_.master_mode;
  if (file.mode() == LockFile::Mode::kClient || file.key.delegated()) return d_.client_mode;
  return d_.key_mode;
}

Result<LockOutcome> ListRouter::change(LockFile& file, const ListChange& change) {
  for (bool chosen = false;;) {
    ETCFS_CHECK(d_.node.going());
    const bool delegate = change.op && !chosen && file.in_key() && !file.key.delegated() &&
                          d_.master_mode.wants(file, *change.op);
    chosen = chosen || delegate;
    Result<LockOutcome> result =
        delegate ? retry_after(d_.master_mode.delegate(file)) : mode_of(file).apply(file, change);
    if (result || result.error() != Reason::kRetry) return result;
  }
}

Result<LockOutcome> ListRouter::run(LockFile& file, const LockOp& op, ListChange::Refusal refusal) {
  return change(file, {[&op](AdvisoryLocks& list) { return apply(list, op); }, refusal, &op});
}

Result<LockOutcome> ListRouter::request(LockFile& file, const LockOp& op, const Caller& caller) {
  for (const Time until = rt::now() + kRepeatFor;; rt::sleep_for(kLook)) {
    ETCFS_TRY(LockOutcome outcome, run(file, op, ListChange::Refusal::kIsAnError));
    const bool rejoining = outcome.conflict && outcome.conflict->owner == kReleasedOwner;
    if (!rejoining || rt::now() >= until) return outcome;
    if (rt::cancelled() || (caller.interrupted && caller.interrupted()))
      return Reason::kInterrupted;
  }
}

// The wait ends when its entry leaves the list. Only a grant or this fiber removes the entry.
Result<void> ListRouter::wait(LockFile& file, const AdvisoryLock& lock, const Caller& caller) {
  const auto ask = [&](LockOp::Kind kind) {
    return run(file, {kind, lock}, ListChange::Refusal::kIsRetried);
  };
  const Time since = rt::now();
  while (waits(file.list, lock)) {
    if (caller.interrupted && caller.interrupted()) {
      ETCFS_TRY(const LockOutcome outcome, ask(LockOp::Kind::kCancel));
      if (outcome.result == Locked::kYes) return {};
      return Reason::kInterrupted;
    }
    if (file.key.delegated()) {  // no grant comes through the key any more
      ETCFS_CHECK(ask(LockOp::Kind::kRefresh));
      continue;
    }
    if (file.mode() != LockFile::Mode::kClient && may_go(file, lock, since)) {
      ETCFS_TRY(const LockOutcome outcome, ask(LockOp::Kind::kOvertake));
      if (outcome.result == Locked::kYes) return {};
    }
    ETCFS_CHECK(d_.node.going());
    file.changed.wait_until(rt::now() + kLook);
  }
  return d_.node.going();
}

// True if a dead entry is in the way, or if only older waits are and have been for long enough.
bool ListRouter::may_go(const LockFile& file, const AdvisoryLock& lock, Time since) const {
  const auto dead = [this](const AdvisoryLock& l) { return d_.node.dead(l); };
  const auto dead_conflict = [&](const AdvisoryLock& l) { return dead(l) && conflict(l, lock); };
  if (std::ranges::any_of(file.list.held, dead_conflict) ||
      std::ranges::any_of(file.list.waiting, dead))
    return true;
  return rt::now() - since >= kCourtesy && !find_conflict(file.list, lock);
}

// No fiber runs from here until the step is appended, so the step has the last state of each list.
void ListRouter::publish(Family family, const LockRelease& release,
                         std::vector<meta::Mutation>& out) {
  const FileModes &have = release.held.files, &keep = release.keep.files;
  for (auto it = d_.files.all().lower_bound(Ino(family, 0));
       it != d_.files.all().end() && it->first.family() == family;) {
    LockFile& file = *(it++)->second;
    const LockMode kept = keep.at(file.ino.index());
    if (have.at(file.ino.index()) != LockMode::kExclusive || kept == LockMode::kExclusive) continue;
    // The next user of a closed file borrows it, which is cheaper than a key.
    const bool closed = release.single_files && !d_.open_refs.is_open_here(file.ino);
    const bool unused = file.list.empty() && (closed || rt::now() - file.last_used >= kLately);
    if (std::optional<meta::Mutation> put = mode_of(file).release(file, {kept, unused})) {
      out.push_back(std::move(*put));
      if (!file.list.waiting.empty()) d_.key_mode.follow_in_background(file);
    }
    d_.files.drop_unused(file);
  }
}

void ListRouter::forget(Ino ino) {
  LockFile* file = d_.files.find(ino);
  if (!file) return;
  mode_of(*file).forget(*file);
  d_.files.drop_unused(*file);
}

}  // namespace etcfs::fs
