// Requests, and what does not concern the key.
#include "fs/advisory/advisory.h"

#include <algorithm>

#include "base/log.h"
#include "fs/advisory/lock_report.h"
#include "meta/schema/volumes.h"

namespace etcfs::fs {
namespace {

constexpr Nanos kLook = std::chrono::milliseconds(50);  // how often a wait looks for a signal
// Given up so soon after it was locked, a file is meant to be shared: its key is put even if empty.
constexpr Nanos kLately = std::chrono::milliseconds(200);
constexpr std::size_t kMostIdle = 64;

}  // namespace

Advisory::Advisory(const Deps& deps)
    : d_(deps),
      tenures_({d_.kv, d_.keys, d_.guard, d_.stream, d_.membership, d_.channel, d_.memory,
                d_.lifecycle, d_.generation},
               {.maintain = [this] { return maintain(); },
                .store = [this](const meta::TenureId& tenure) { return store_tenure(tenure); },
                .wanted = [this](Ino ino) { activity_.pause(ino.family(), rt::now()); }}) {}

void Advisory::start() {
  d_.channel.serve(peer::Service::kAdvisoryLocks,
                   [this](const peer::Request& request) { return meta::encode(on_call(request)); });
  d_.channel.on_lost(peer::Service::kAdvisoryLocks,
                     [this](const peer::PeerId& peer) { tenures_.on_lost(peer); });
  tenures_.start();
}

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

// A wait of a process that had this epoch before. Its request comes again, as a new one.
bool Advisory::orphaned(const AdvisoryLock& wait) const {
  return ours(wait) && wait.serial < d_.generation << 32;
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
  if (file.mode == mode) return;
  if (file.mode == Mode::kMaster) {
    served_.erase(file.ino);
    file.served.reset();
  }
  file.era++;
  file.mode = mode;
  file.delegated.reset();
  if (mode != Mode::kUnknown && mode != Mode::kLocal) return;
  file.delegation.reset();
  file.inherited = false;
  file.release.reset();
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

Result<LockOutcome> Advisory::change(File& file, const Edit& edit, Refusal refusal,
                                     const LockOp* op) {
  const auto retry = [](const Result<void>& step) -> Result<LockOutcome> {
    return step ? Err(Reason::kRetry) : step.failure();
  };
  for (bool chosen = false;;) {
    ETCFS_CHECK(going());
    Result<LockOutcome> result = Reason::kRetry;
    switch (file.mode) {
      case Mode::kUnknown:
        result = retry(find_mode(file));
        break;
      case Mode::kLocal:
        if (rt::now() >= d_.membership.deadline()) {  // somebody else may have X by now
          ETCFS_CHECK(d_.lease.wait());
          break;
        }
        result = edit(file.list);
        note_local(file);
        break;
      case Mode::kShared:
        if (file.delegated) {
          result = retry(reach_master(file, op));
        } else if (op && !chosen && wants_master(file, *op)) {
          chosen = true;
          result = retry(delegate(file));
        } else {
          result = change_key(file, edit, refusal);
        }
        break;
      case Mode::kMaster:
        result = apply_as_master(file, op);
        break;
      case Mode::kClient:
        result = apply_as_client(file, op);
    }
    if (result || result.error() != Reason::kRetry) return result;
  }
}

Result<LockOutcome> Advisory::run(File& file, const LockOp& op, Refusal refusal) {
  return change(
      file, [&op](AdvisoryLocks& list) { return apply(list, op); }, refusal, &op);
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
    if (local && replace_witnesses(file)) return {};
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
  ETCFS_TRY(const LockOutcome outcome,
            run(*file, {LockOp::Kind::kLock, lock}, Refusal::kIsAnError));
  switch (outcome.result) {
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

void Advisory::note_granted(Ino ino, const LockRequest& request, const LockOrigin& origin) {
  local_.add(ino, lock_of(request), origin);
  if (const File* file = find_file(ino)) store_witness_soon(*file);
}

OpenReferences::ErasedWitnesses Advisory::erase_witnesses(Ino ino) {
  OpenReferences::ErasedWitnesses erased = d_.open_refs.erase_witnesses(ino);
  witnesses_erased_ = std::max(witnesses_erased_, erased.others);
  return erased;
}

// The wait stands in the list. It ends when it does not: only whoever grants it takes it out, and
// this fiber.
Result<void> Advisory::wait(File& file, const AdvisoryLock& lock, const Caller& caller) {
  const Time since = rt::now();
  while (waits(file.list, lock)) {
    if (caller.interrupted && caller.interrupted()) {
      ETCFS_TRY(const LockOutcome outcome,
                run(file, {LockOp::Kind::kCancel, lock}, Refusal::kIsRetried));
      if (outcome.result == Locked::kYes) return {};
      return Reason::kInterrupted;
    }
    if (file.delegated) {  // no grant comes through the key any more
      ETCFS_CHECK(run(file, {LockOp::Kind::kRefresh, lock}, Refusal::kIsRetried));
      continue;
    }
    if (file.mode != Mode::kClient && may_go(file, lock, since)) {
      ETCFS_TRY(const LockOutcome outcome,
                run(file, {LockOp::Kind::kOvertake, lock}, Refusal::kIsRetried));
      if (outcome.result == Locked::kYes) return {};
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
  ETCFS_TRY(const LockOutcome outcome,
            run(*file, {LockOp::Kind::kUnlock, lock}, Refusal::kIsRetried));
  if (outcome.result == Locked::kNoRoom) return Reason::kNoLocks;
  return {};
}

void Advisory::drop_owner(Ino ino, LockRequest::Kind kind, std::uint64_t owner) {
  (void)unlock(ino, {.kind = kind, .owner = owner});
}

Result<LockRequest> Advisory::find(Ino ino, const LockRequest& request) {
  Use file(*this, ino);
  ETCFS_TRY(const LockOutcome outcome,
            run(*file, {LockOp::Kind::kTest, lock_of(request)}, Refusal::kIsAnError));
  LockRequest out = outcome.conflict ? request_of(*outcome.conflict) : request;
  if (!outcome.conflict) out.type = LockRequest::Type::kUnlock;
  if (outcome.conflict && !ours(*outcome.conflict)) out.pid = 0;  // there is no such process here
  return out;
}

// The caller appends the result without blocking.
meta::Mutation Advisory::move_to_key(File& file, const AdvisoryLocks& value) {
  set_mode(file, Mode::kShared);
  file.revision = {};
  file.published = true;
  file.own_value = meta::encode(value);
  file.last_foreign = file.last_used = rt::now();
  file.uses = 0;
  file.changed.notify_all();
  return {d_.keys.plock(file.ino), file.own_value};
}

// From here on until the step has been appended nothing else runs: what the step says is what
// memory said last.
void Advisory::publish(Family family, const LockRelease& release,
                       std::vector<meta::Mutation>& out) {
  const FileModes &have = release.held.files, &keep = release.keep.files;
  for (auto it = files_.lower_bound(Ino(family, 0));
       it != files_.end() && it->first.family() == family;) {
    File& file = *(it++)->second;
    if (file.mode != Mode::kLocal && file.mode != Mode::kMaster) continue;
    const LockMode kept = keep.at(file.ino.index());
    if (have.at(file.ino.index()) != LockMode::kExclusive || kept == LockMode::kExclusive) continue;
    // The next user of a closed file borrows it, which is cheaper than a key.
    const bool closed = release.loan && !d_.open_refs.is_open_here(file.ino);
    const bool unused = file.list.empty() && (closed || rt::now() - file.last_used >= kLately);
    if (file.mode == Mode::kMaster) {  // only the holder of X can delete the key
      if (unused && tenures_.serving()) delete_served_key(file);
      drop_unused(file);
      continue;
    }
    if (unused) {
      set_mode(file, Mode::kUnknown);
      drop_unused(file);
      continue;
    }
    out.push_back(move_to_key(file, file.list));
    if (kept == LockMode::kShared) d_.cache.family(family).peers.add_lock_list(file.ino);
    if (!file.list.waiting.empty()) follow_in_background(file);
  }
}

bool Advisory::may_have_key(Ino ino) const {
  const auto it = files_.find(ino);
  return it != files_.end() && it->second->mode != Mode::kLocal &&
         (it->second->mode != Mode::kUnknown || it->second->users > 0);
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
  if (!file || (file->mode != Mode::kLocal && file->mode != Mode::kMaster)) return;
  set_mode(*file, Mode::kUnknown);
  file->list = {};
  drop_unused(*file);
}

void Advisory::on_epoch_raised() {
  tenures_.on_epoch_raised();
  store_served([this](const File& file) { return has_ended_entries(file); });
  for (auto& [ino, file] : files_) file->changed.notify_all();
}

// The processes are gone, and with them their locks: what stands in keys dies with the epoch.
void Advisory::stop() {
  stopping_ = true;
  delegations_ended_.notify_all();
  store_served([](const File&) { return true; });
  tenures_.stop();
  for (auto& [ino, file] : files_) {
    if (file->mode == Mode::kLocal) {
      set_mode(*file, Mode::kUnknown);
      file->list = {};
    }
    file->changed.notify_all();
    file->attend.notify_all();
  }
  d_.channel.serve(peer::Service::kAdvisoryLocks, {});
}

}  // namespace etcfs::fs
