// Requests, and what does not concern the key.
#include "fs/advisory/advisory.h"

#include <algorithm>

#include "base/log.h"
#include "fs/advisory/lock_report.h"
#include "meta/schema/volumes.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kLook = std::chrono::milliseconds(50);  // how often a wait looks for a signal
// A wait that only older waits hold back goes on after so long: those may be waiting for it.
constexpr Nanos kCourtesy = std::chrono::milliseconds(200);
// Given up so soon after it was locked, a file is meant to be shared: its key is put even if empty.
constexpr Nanos kLately = std::chrono::milliseconds(200);
constexpr std::size_t kMostIdle = 64;

}  // namespace

Advisory::Use::Use(Advisory& a, Ino ino) : a_(a) {
  auto& slot = a.files_[ino];
  if (!slot) slot = std::make_unique<File>(ino);
  file_ = slot.get();
  file_->users++;
}

Advisory::Use::~Use() {
  file_->users--;
  a_.drop_unused(*file_);
}

AdvisoryLock Advisory::lock_of(const LockRequest& request) const {
  AdvisoryLock out;
  out.node = d_.guard.node();
  out.epoch = d_.guard.epoch();
  out.flock = request.kind == LockRequest::Kind::kFlock;
  out.exclusive = request.type == LockRequest::Type::kWrite;
  out.start = request.start;
  out.end = request.end;
  out.owner = request.owner;
  out.pid = request.pid;
  return out;
}

bool Advisory::ours(const AdvisoryLock& lock) const {
  return lock.epoch == d_.guard.epoch() && lock.node == d_.guard.node();
}

bool Advisory::current(const NodeName& node, Epoch epoch) const {
  if (node == d_.guard.node()) return epoch == d_.guard.epoch();
  return d_.membership.is_current(node, epoch);
}

bool Advisory::owns(const AdvisoryLocks& list) const {
  const auto mine = [this](const AdvisoryLock& l) { return ours(l); };
  return std::any_of(list.held.begin(), list.held.end(), mine) ||
         std::any_of(list.waiting.begin(), list.waiting.end(), mine);
}

Advisory::File* Advisory::find_file(Ino ino) {
  auto it = files_.find(ino);
  return it == files_.end() ? nullptr : it->second.get();
}

LockMode Advisory::held(const File& file) const { return d_.cache.file_lock(file.ino); }

void Advisory::set_mode(File& file, Mode mode) {
  if (file.mode != mode) file.era++;
  file.mode = mode;
}

// Nothing is known of the file that could not be found out again.
void Advisory::drop_unused(File& file) {
  if (file.users == 0 && file.mode == Mode::kUnknown) files_.erase(file.ino);
}

// A list in memory has changed: files without locks are forgotten, the oldest first.
void Advisory::note_local(File& file) {
  file.last_used = rt::now();
  file.changed.notify_all();
  if (!file.list.empty()) return;
  if (idle_.empty() || idle_.back() != file.ino) idle_.push_back(file.ino);
  if (idle_.size() <= kMostIdle) return;
  File* oldest = find_file(idle_.front());
  idle_.pop_front();
  if (!oldest || oldest == &file || oldest->mode != Mode::kLocal || !oldest->list.empty()) return;
  set_mode(*oldest, Mode::kUnknown);
  drop_unused(*oldest);
}

Result<void> Advisory::going() const {
  if (d_.stream.fenced()) return Reason::kFenced;
  if (d_.lifecycle.closed()) return Reason::kShutdown;
  return {};
}

Result<Locked> Advisory::change(File& file, const Edit& edit, Refusal refusal) {
  for (;;) {
    ETCFS_CHECK(going());
    switch (file.mode) {
      case Mode::kUnknown: {
        auto found = find_mode(file);
        if (!found && found.error() != Reason::kRetry) return found.error();
        break;
      }
      case Mode::kLocal: {
        if (rt::now() >= d_.membership.deadline()) {  // somebody else may have X by now
          ETCFS_CHECK(d_.lease.wait());
          break;
        }
        const Locked result = edit(file.list);
        note_local(file);
        return result;
      }
      case Mode::kShared: {
        auto result = change_key(file, edit, refusal);
        if (result || result.error() != Reason::kRetry) return result;
      }
    }
  }
}

// Where the list is. With nothing of the family at hand the key tells more cheaply than its lock:
// if it is there, that is all one needs to know.
Result<void> Advisory::find_mode(File& file) {
  const Family f = file.ino.family();
  if (held(file) == LockMode::kNone) {
    ETCFS_TRY(const bool found, read_key(file));
    if (found) return {};
  }
  if (meta::in_snapshots(file.ino)) return create_empty_key(file);
  return d_.runner.run(Access::kRead, [&](Attempt& a) -> Result<void> {
    if (file.mode != Mode::kUnknown) return {};
    LockMode mode = held(file);
    const FamilyState* fam = d_.cache.find_family(f);
    const bool shared = mode != LockMode::kNone && fam && fam->peers.has_lock_list(file.ino);
    if (!shared) mode = LockMode::kExclusive;
    auto inode = a.inode(file.ino, mode);
    if (!inode) return inode.error();
    fam = d_.cache.find_family(f);
    const bool local = !fam->peers.has_lock_list(file.ino);
    if (local) file.witness = erase_witnesses(file.ino);
    // A fenced node must not find its witness after this one has granted a lock.
    if (local && witnesses_erased_ > d_.stream.last_committed()) {
      a.need_commit(witnesses_erased_);
      return Reason::kRetry;
    }
    set_mode(file, local ? Mode::kLocal : Mode::kShared);
    file.witness_era = file.era;
    file.list = {};
    file.revision = {};
    file.published = false;
    file.last_foreign = rt::now();
    return {};
  });
}

Result<void> Advisory::lock(const Caller& caller, Ino ino, const LockRequest& request, bool wait) {
  AdvisoryLock lock = lock_of(request);
  if (wait) lock.serial = (d_.generation << 32) + ++serial_;
  Use file(*this, ino);
  local_.begin_conversion(ino, lock);
  ETCFS_TRY(const Locked result,
            change(
                *file, [&](AdvisoryLocks& list) { return request_lock(list, lock); },
                Refusal::kIsAnError));
  switch (result) {
    case Locked::kYes:
      return {};
    case Locked::kRefused:
      return Reason::kWouldBlock;
    case Locked::kNoRoom:
      ETCFS_LOG_WARN("a file has too many advisory locks; further requests fail with ENOLCK",
                     log::field("ino", ino.v), log::field("most", kMostAdvisoryLocks));
      return Reason::kNoLocks;
    case Locked::kWaits:
      break;
  }
  return this->wait(*file, lock, caller);
}

void Advisory::note_granted(Ino ino, const LockRequest& request) {
  local_.add(ino, lock_of(request));
  if (const File* file = find_file(ino)) store_witness_soon(*file);
}

Epoch Advisory::erase_witnesses(Ino ino) {
  const OpenReferences::ErasedWitnesses erased = d_.open_refs.erase_witnesses(ino);
  witnesses_erased_ = std::max(witnesses_erased_, erased.others);
  return erased.own;
}

// The wait stands in the list. It ends when it does not: only whoever grants it takes it out, and
// this fiber.
Result<void> Advisory::wait(File& file, const AdvisoryLock& lock, const Caller& caller) {
  const Time since = rt::now();
  while (waits(file.list, lock)) {
    if (caller.interrupted && caller.interrupted()) {
      // Granted meanwhile, perhaps: then it is taken. (What the owner has now, this wait has got:
      // else it would not have waited.)
      ETCFS_TRY(const Locked result, change(
                                         file,
                                         [&](AdvisoryLocks& list) {
                                           if (!waits(list, lock))
                                             return holds(list, lock) ? Locked::kYes
                                                                      : Locked::kRefused;
                                           stop_waiting(list, lock);
                                           grant(list);
                                           return Locked::kRefused;
                                         },
                                         Refusal::kIsRetried));
      if (result == Locked::kYes) return {};
      return Reason::kInterrupted;
    }
    if (may_go(file, lock, since)) {
      auto result = change(
          file,
          [&](AdvisoryLocks& list) {
            if (!waits(list, lock)) return Locked::kYes;
            if (find_conflict(list, lock)) return Locked::kWaits;
            stop_waiting(list, lock);
            if (take(list, lock)) grant(list);
            return Locked::kYes;
          },
          Refusal::kIsRetried);
      if (!result) return result.error();
      if (*result == Locked::kYes) return {};
    }
    ETCFS_CHECK(going());
    file.changed.wait_until(rt::now() + kLook);
  }
  return going();
}

// What stands in the way is dead; or nothing does but older waits, and that for long enough.
bool Advisory::may_go(const File& file, const AdvisoryLock& lock, Time since) const {
  const auto dead = [this](const AdvisoryLock& l) { return !current(l.node, l.epoch); };
  const auto dead_conflict = [&](const AdvisoryLock& l) { return dead(l) && conflict(l, lock); };
  if (std::any_of(file.list.held.begin(), file.list.held.end(), dead_conflict) ||
      std::any_of(file.list.waiting.begin(), file.list.waiting.end(), dead))
    return true;
  return rt::now() - since >= kCourtesy && !find_conflict(file.list, lock);
}

// After a fence the process no longer counts as a holder, although its call has yet to be repeated.
Result<void> Advisory::unlock(Ino ino, const LockRequest& request) {
  const AdvisoryLock lock = lock_of(request);
  const Result<void> done = remove_from_list(ino, lock);
  if (done || done.error() == Reason::kFenced) local_.remove(ino, lock);
  return done;
}

Result<void> Advisory::remove_from_list(Ino ino, const AdvisoryLock& lock) {
  if (!find_file(ino)) return {};  // nothing of ours is locked there
  Use file(*this, ino);
  const auto has = [&](const AdvisoryLock& h) { return same_owner(h, lock); };
  if (std::none_of(file->list.held.begin(), file->list.held.end(), has)) return {};
  auto result = change(
      *file,
      [&](AdvisoryLocks& list) {
        if (needs_room_to_drop(list, lock)) return Locked::kNoRoom;
        if (drop(list, lock)) grant(list);
        return Locked::kYes;
      },
      Refusal::kIsRetried);
  if (!result) return result.error();
  if (*result == Locked::kNoRoom) return Reason::kNoLocks;
  return {};
}

void Advisory::drop_owner(Ino ino, LockRequest::Kind kind, std::uint64_t owner) {
  (void)unlock(ino, {.kind = kind, .owner = owner});
}

Result<LockRequest> Advisory::find(Ino ino, const LockRequest& request) {
  const AdvisoryLock lock = lock_of(request);
  LockRequest out;
  Use file(*this, ino);
  auto result = change(
      *file,
      [&](AdvisoryLocks& list) {
        const AdvisoryLock* held = find_conflict(list, lock);
        out = request;
        out.type = LockRequest::Type::kUnlock;
        if (held) out = request_of(*held);
        if (held && !ours(*held)) out.pid = 0;  // there is no such process here
        return held ? Locked::kRefused : Locked::kYes;
      },
      Refusal::kIsAnError);
  if (!result) return result.error();
  return out;
}

// From here on until the step has been appended nothing else runs: what the step says is what
// memory said last.
void Advisory::publish(Family family, const cluster::FileModes& have,
                       const cluster::FileModes& keep, std::vector<meta::Mutation>& out) {
  for (auto it = files_.lower_bound(Ino(family, 0));
       it != files_.end() && it->first.family() == family;) {
    File& file = *(it++)->second;
    if (file.mode != Mode::kLocal) continue;
    const LockMode kept = keep.at(file.ino.index());
    if (have.at(file.ino.index()) != LockMode::kExclusive || kept == LockMode::kExclusive) continue;
    if (file.list.empty() && rt::now() - file.last_used >= kLately) {
      set_mode(file, Mode::kUnknown);
      drop_unused(file);
      continue;
    }
    set_mode(file, Mode::kShared);
    file.revision = {};
    file.published = true;
    file.own_value = meta::encode(file.list);
    file.last_foreign = file.last_used = rt::now();
    file.uses = 0;
    out.push_back({d_.keys.plock(file.ino), file.own_value});
    if (kept == LockMode::kShared) d_.cache.family(family).peers.add_lock_list(file.ino);
    file.changed.notify_all();
    if (!file.list.waiting.empty()) follow_in_background(file);
  }
}

bool Advisory::held_here(Ino ino) const {
  const auto it = files_.find(ino);
  return it != files_.end() && it->second->mode == Mode::kLocal && !it->second->list.empty();
}

std::string Advisory::report(std::uint64_t first) const {
  std::string text;
  std::uint64_t number = 0;
  for (const auto& [ino, file] : files_) {
    if (file->mode != Mode::kLocal) continue;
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

void Advisory::forget(Ino ino) {
  local_.note_deleted(ino);
  File* file = find_file(ino);
  if (!file || file->mode != Mode::kLocal) return;
  set_mode(*file, Mode::kUnknown);
  file->list = {};
  drop_unused(*file);
}

void Advisory::on_epoch_raised() {
  for (auto& [ino, file] : files_) file->changed.notify_all();
}

// The processes are gone, and with them their locks: what stands in keys dies with the epoch.
void Advisory::stop() {
  stopping_ = true;
  for (auto& [ino, file] : files_) {
    if (file->mode == Mode::kLocal) {
      set_mode(*file, Mode::kUnknown);
      file->list = {};
    }
    file->changed.notify_all();
    file->attend.notify_all();
  }
}

}  // namespace etcfs::fs
