#include "fs/advisory/local_mode.h"

#include <fmt/format.h>

#include "fs/advisory/lock_report.h"

namespace etcfs::fs {
namespace {
constexpr std::size_t kMostIdle = 64;
constexpr Nanos kWitnessDelay = 100ms;  // locks that are held for less time cost no commit
}  // namespace

Result<LockOutcome> LocalMode::apply(LockFile& file, const ListChange& change) {
  // Another node may have X by now.
  if (rt::now() >= d_.membership.deadline()) return retry_after(d_.lease.wait());
  LockOutcome outcome = change.edit(file.list);
  note_change(file);
  return outcome;
}

std::optional<meta::Mutation> LocalMode::release(LockFile& file, const ListRelease& release) {
  if (release.unused) {
    forget(file);
    return std::nullopt;
  }
  own_witnesses_.erase(file.ino);
  if (release.kept == LockMode::kShared)
    d_.cache.family(file.ino.family()).peers.add_lock_list(file.ino);
  return file.key.publish(file.list);
}

void LocalMode::forget(LockFile& file) {
  own_witnesses_.erase(file.ino);
  file.set_mode(LockFile::Mode::kUnknown);
  file.list = {};
}

// A witness does not say what was locked. Another node's therefore becomes placeholders in the key,
// which only a conflicting lock removes.
Result<void> LocalMode::create(LockFile& file, Attempt& attempt) {
  const OpenReferences::ErasedWitnesses erased = erase_witnesses(file.ino);
  if (!erased.epochs.empty()) {
    file.list = {};
    for (const auto& [node, epoch] : erased.epochs)
      add_placeholders(file.list, node, epoch, Placeholder::kUnused);
    d_.stream.append({.mutations = {file.key.publish(file.list)}});
    d_.cache.family(file.ino.family()).peers.add_lock_list(file.ino);
    return {};
  }
  // A fenced node must not find its witness after this one has granted a lock.
  if (witnesses_erased_ > d_.stream.last_committed()) {
    attempt.need_commit(witnesses_erased_);
    return Reason::kRetry;
  }
  if (erased.own != Epoch{}) own_witnesses_[file.ino] = erased.own;
  file.set_mode(LockFile::Mode::kLocal);
  file.list = {};
  file.key.reset();
  return {};
}

void LocalMode::take_from_key(LockFile& file) {
  d_.node.drop_dead(file.list);
  file.list.unchanged_since = {};
  file.set_mode(LockFile::Mode::kLocal);
  file.key.invalidate();
  d_.cache.family(file.ino.family()).peers.erase_lock_list(file.ino);
  note_change(file);
  if (!file.list.empty()) store_witness_soon(file);
}

// Files without locks are forgotten, the oldest first.
void LocalMode::note_change(LockFile& file) {
  file.last_used = rt::now();
  file.changed.notify_all();
  if (!file.list.empty()) return;
  if (idle_.empty() || idle_.back() != file.ino) idle_.push_back(file.ino);
  if (idle_.size() <= kMostIdle) return;
  LockFile* oldest = d_.files.find(idle_.front());
  idle_.pop_front();
  if (!oldest || oldest == &file || !oldest->local() || !oldest->list.empty()) return;
  forget(*oldest);
  d_.files.drop_unused(*oldest);
}

std::string LocalMode::report(std::uint64_t first) const {
  std::string text;
  std::uint64_t number = 0;
  for (const auto& [ino, file] : d_.files.all()) {
    if (!file->local()) continue;
    for (const bool waiting : {false, true})
      for (const AdvisoryLock& lock : waiting ? file->list.waiting : file->list.held) {
        if (number++ < first) continue;
        if (number - first > kLocksPerReply) return text;
        text += fmt::format("{} {:d} {:d} {:d} {} {} {}\n", ino.v, waiting, lock.flock,
                            lock.exclusive, lock.start, lock.end, lock.pid);
      }
  }
  return text;
}

void LocalMode::store_witness_soon(const LockFile& file) {
  if (!file.local() || d_.node.stopping() || !d_.open_refs.lacks_witness(file.ino)) return;
  unwitnessed_.insert(file.ino);
  if (std::exchange(witness_timer_, true)) return;
  d_.lifecycle.spawn([this] {
    if (d_.lifecycle.sleep_for(kWitnessDelay)) store_witnesses();
    witness_timer_ = false;
  });
}

void LocalMode::store_witnesses() {
  for (const Ino ino : std::exchange(unwitnessed_, {})) {
    const LockFile* file = d_.files.find(ino);
    if (file && file->local() && d_.node.family_lock(ino) == LockMode::kExclusive)
      d_.open_refs.store_witness(ino);
  }
}

OpenReferences::ErasedWitnesses LocalMode::erase_witnesses(Ino ino) {
  OpenReferences::ErasedWitnesses erased = d_.open_refs.erase_witnesses(ino);
  witnesses_erased_ = std::max(witnesses_erased_, erased.others);
  return erased;
}

}  // namespace etcfs::fs
