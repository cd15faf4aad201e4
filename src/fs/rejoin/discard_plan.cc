#include "fs/rejoin/discard_plan.h"

#include <algorithm>

namespace etcfs::fs {
namespace {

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

bool gives_name(const TreeChange& change, Ino ino) {
  return std::ranges::any_of(change.entries, [ino](const TreeChange::EntryChange& entry) {
    return entry.record && entry.record->ino == ino;
  });
}

// Any service may have lost a file below that directory.
bool moves_directory(const TreeChange& change) {
  return std::ranges::any_of(change.inodes, [&](const TreeChange::InodeChange& inode) {
    return inode.ino.is_directory() && !inode.created && gives_name(change, inode.ino);
  });
}

bool touches(const TreeChange& change, const std::set<Ino>& inodes) {
  return std::ranges::any_of(change.inodes, [&](auto& i) { return inodes.contains(i.ino); }) ||
         std::ranges::any_of(change.entries, [&](auto& e) { return inodes.contains(e.directory); });
}

}  // namespace

// A file that has only lost a new name is still complete under its old one. One that should have
// been removed or replaced is not what a program expects under its name.
void Omissions::discard(const TreeChange& change) {
  for (const TreeChange::InodeChange& inode : change.inodes) {
    const bool moved =
        !inode.ino.is_directory() && !created.contains(inode.ino) && gives_name(change, inode.ino);
    if (moved) misplaced.insert(inode.ino);
    lose(inode.ino, !moved);
  }
  if (change.concerns_one_file()) records.insert(change.inodes.front().ino);
}

void Omissions::skip(const TreeChange& change) {
  for (const TreeChange::InodeChange& inode : change.inodes) skipped.insert(inode.ino);
}

void Omissions::lose(Ino ino, bool is_incomplete) {
  lost.insert(ino);
  if (is_incomplete) incomplete.insert(ino);
}

DiscardPlan::DiscardPlan(const Deps& deps) : d_(deps), coverage_(deps.processes, deps.opens) {
  if (deps.processes && deps.by_service) dependents_.emplace(*deps.processes);
}

void DiscardPlan::add_lost_locks(const std::vector<LockOrigin>& on_directories) {
  std::vector<UnprovenLock> locks;
  locks.reserve(on_directories.size());
  for (const LockOrigin& origin : on_directories) locks.push_back({.origin = origin});
  coverage_.add(locks);
}

void DiscardPlan::add_loss(const TreeChange& change) {
  add_loss(change.authors, change.at, change.step);
  for (const TreeChange::InodeChange& inode : change.inodes)
    if (inode.created && d_.locks.give_up_created(inode.ino)) outdated_ = true;
}

void DiscardPlan::add_loss(const UncommittedWrite& write) {
  add_loss(write.authors, first_change(write));
}

void DiscardPlan::add_loss(const Authors& authors, Time since, StepNo step) {
  if (authors.all().empty()) return;  // no program has seen it
  const auto lower = [&](Moment& first) {
    if (Moment{since, step} >= first) return;
    first = {since, step};
    outdated_ = true;
  };
  lower(first_loss_);
  if (!has_services(authors)) lower(first_loss_of_anyone_);
  if (!dependents_) return;
  await_identities(authors);
  for (const Authors::Author& author : authors.all()) {
    Time& known = losers_.try_emplace(author.process, Time::max()).first->second;
    if (known <= author.first) continue;
    known = author.first;
    if (!dependents_->add(author.process, author.first, Time::max())) continue;
    dependent_since_.clear();
    outdated_ = true;
  }
}

// Each round can only move losses to earlier times, or find further ones.
void DiscardPlan::update(Changes changes, Writes writes, const Omissions& so_far) {
  for (;;) {
    const std::vector<UnprovenLock> unproven = d_.locks.take_unproven();
    if (!unproven.empty()) coverage_.add(unproven);
    if (!std::exchange(outdated_, false) && unproven.empty()) return;
    look_ahead(changes, writes, so_far);
    rt::yield();
  }
}

// In the order of Rejoin::replay().
void DiscardPlan::look_ahead(Changes changes, Writes writes, Omissions omissions) {
  const auto pass_writes = [&](std::optional<StepNo> before) {
    for (; !writes.empty() && (!before || writes[0]->step < *before); writes = writes.subspan(1)) {
      const UncommittedWrite& write = *writes[0];
      if (is_forwarded(write)) {
        omissions.skipped.insert(write.file.ino);
      } else if (discards(write, omissions)) {
        omissions.discard(write);
        add_loss(write);
        if (lost_data_.insert(write.file.ino).second) outdated_ = true;
      }
    }
  };
  for (const TreeChange& change : changes) {
    pass_writes(change.step);
    if (change.forwarded) {
      omissions.skip(change);
    } else if (!is_writeback_of_lost_data(change) && discards(change, omissions)) {
      omissions.discard(change);
      add_loss(change);
    }
  }
  pass_writes(std::nullopt);
}

bool DiscardPlan::is_writeback_of_lost_data(const TreeChange& change) const {
  const TreeChange::InodeChange& first = change.inodes.front();
  return change.authors.all().empty() && change.concerns_one_file() && first.record &&
         lost_data_.contains(first.ino);
}

bool DiscardPlan::is_unused(const UncommittedWrite& write, const Omissions& so_far) const {
  const Ino file = write.file.ino;
  return write.unnamed && !d_.opens.is_open(file) && !so_far.skipped.contains(file);
}

bool DiscardPlan::conflicts(const TreeChange& change) const {
  return std::ranges::any_of(change.inodes, [&](const TreeChange::InodeChange& inode) {
    return conflicts_.contains(inode.ino) && !change.concerns_unused_file(inode, d_.opens);
  });
}

// Changes of one file have no order across files. Those of names stop, as they would at a crash.
bool DiscardPlan::discards(const TreeChange& change, const Omissions& so_far) {
  if (!change.repeatable || conflicts(change) || touches(change, so_far.skipped) ||
      is_covered(change.authors))
    return true;
  if (change.concerns_one_file()) {
    const Ino file = change.inodes.front().ino;
    return so_far.records.contains(file) ||
           (so_far.created.contains(file) && so_far.lost.contains(file));
  }
  const Moment moment{change.at, change.step};
  if (moves_directory(change) && moment >= first_loss_) return true;
  const bool publishes_lost_data =
      change.publishes() && moment >= first_loss_ && touches(change, lost_data_);
  return publishes_lost_data || touches(change, so_far.lost) ||
         (!change.authors.all().empty() && follows_loss(change.authors, moment));
}

bool DiscardPlan::discards(const UncommittedWrite& write, const Omissions& so_far) {
  const Ino file = write.file.ino;
  if (so_far.incomplete.contains(file) || is_covered(write.authors)) return true;
  if (is_unused(write, so_far)) return false;
  // The program may have copied or moved that data with the change that is lost.
  const Moment last{last_change(write), UncommittedWrites::kNever};
  return write.kind != UncommittedWrite::Kind::kRepeatable || conflicts_.contains(file) ||
         so_far.skipped.contains(file) ||
         (destroys_data(write) && follows_loss(write.authors, last));
}

// By a lock without proof, or by an earlier loss of the author's service.
bool DiscardPlan::is_covered(const Authors& authors) {
  if (coverage_.first_covered(authors)) return true;
  if (!dependents_ || dependents_->empty()) return false;
  await_identities(authors);
  return std::ranges::any_of(authors.all(), [this](const Authors::Author& author) {
    const auto [known, is_new] = dependent_since_.try_emplace(author.process);
    if (is_new) known->second = dependents_->since(author.process);
    return author.last >= known->second;
  });
}

// Unless both services are known, one may depend on the other.
bool DiscardPlan::follows_loss(const Authors& authors, Moment moment) const {
  return moment >= (has_services(authors) ? first_loss_of_anyone_ : first_loss_);
}

bool DiscardPlan::has_services(const Authors& authors) const {
  return dependents_ && std::ranges::all_of(authors.all(), has_service, &Authors::Author::process);
}

void DiscardPlan::await_identities(const Authors& authors) {
  for (const Authors::Author& author : authors.all())
    d_.processes->await(on_behalf_of(author.process), Processes::kRejoinPatience);
}

}  // namespace etcfs::fs
