#include "fs/advisory/host/directory_locks.h"

#include <algorithm>
#include <utility>
#include <vector>

#include "base/log.h"
#include "fs/lifecycle/lease_monitor.h"
#include "input/values.h"

namespace etcfs::fs {
namespace {

constexpr FlockMode kNoFlock = FlockMode::kNone;
constexpr std::size_t kMaxLockedDirectories = 16'384;  // of one node; every node has all lists
constexpr Nanos kConflictPatience = 5s;
constexpr Nanos kQuestionTimeout = 250ms, kReconcilePatience = 2s, kClaimPoll = 50ms;
constexpr Nanos kWaiterWakes = 20ms;  // a waiter is in no table until it has run

}  // namespace

void DirectoryLocks::start() {
  if (!d_.host) return;
  d_.lists.listen([this](Ino ino) { on_list_changed(ino); });
  d_.channel.serve(peer::Service::kDirectoryLocks,
                   [this](const peer::Request& request) { return answer_question(request); });
  for (const auto& [ino, mode] : d_.host->proxies()) directories_[ino].proxy = mode;
  for (const auto& [ino, lock] : holders_.locks())
    if (standing(ino).earlier >= lock.mode) directories_[ino].kept = lock.mode;
  holders_.forget_closed([this](Handle handle) { return !d_.opens.file(handle); });
  for (const auto& [handle, file] : d_.opens.handles())
    if (file.directory && file.outdated) unproven_.insert(file.ino);
  for (const auto& [handle, file] : d_.opens.handles()) {
    if (!file.directory) continue;
    const Ino ino = file.ino;
    holders_.on_open(ino, handle, DirectoryHolders::kUnknown, Time{});
    sampler_.note_opened(handle);
    const FlockStanding list = standing(ino);
    const FlockMode held = std::max(list.own, list.earlier);
    if (held == kNoFlock && d_.generation == 0) unproven_.insert(ino);
    if (held != kNoFlock && !unproven_.contains(ino)) directories_[ino].local.held = held;
    count_open(ino);
  }
  for (const auto& [ino, stored] : d_.lists.all()) on_list_changed(ino);
  for (const auto& [ino, directory] : directories_) reconcile_soon(ino);
}

void DirectoryLocks::stop() {
  if (!d_.host) return;
  d_.channel.serve(peer::Service::kDirectoryLocks, {});
  sampler_.wake();
  reconciled_.wait([this] {
    return std::ranges::none_of(directories_, [](const auto& item) { return item.second.running; });
  });
}

Result<std::vector<LockOrigin>> DirectoryLocks::lost_locks() {
  const auto kept = [this](Ino ino) {
    const auto found = directories_.find(ino);
    return found == directories_.end() ? kNoFlock : found->second.kept;
  };
  const auto is_decided = [&](const auto& lock) {
    return standing(lock.first).own >= kept(lock.first);
  };
  if (!unproven_.empty()) sampler_.sample_now();
  while (!std::ranges::all_of(holders_.locks(), is_decided)) {
    ETCFS_CHECK(d_.reader.may_wait());
    reconciled_.wait_until(rt::now() + kClaimPoll);
  }
  std::vector<LockOrigin> lost;
  for (const auto& [ino, lock] : holders_.locks()) {
    if (kept(ino) >= lock.mode) continue;
    for (const ProcessRef& holder : lock.holders)
      lost.push_back({.taker = holder, .opener = holder, .since = lock.since});
    if (lock.holders.empty()) lost.push_back({.since = lock.since});
  }
  return lost;
}

void DirectoryLocks::end_rejoin() {
  rejoins_ = false;
  for (const auto& [ino, lock] : std::map(holders_.locks())) {
    const auto found = directories_.find(ino);
    if (found == directories_.end() || std::exchange(found->second.kept, kNoFlock) == kNoFlock)
      holders_.note_lowered(ino, kNoFlock);
    else
      reconcile_soon(ino);
  }
}

FlockStanding DirectoryLocks::standing(Ino ino) const {
  return standing_in(d_.lists.find(ino), d_.lists.own_entry(false),
                     [this](const AdvisoryLock& entry) { return d_.lists.has_ended(entry); });
}

bool DirectoryLocks::covers(Ino ino, FlockMode mode) const {
  const auto found = directories_.find(ino);
  if (found == directories_.end()) return false;
  const Directory& directory = found->second;
  return !exclude_each_other(mode, directory.exposure) &&
         std::min({standing(ino).own, directory.limit, directory.local.held}) >= mode;
}

void DirectoryLocks::classify(Ino ino) {
  const auto found = directories_.find(ino);
  const bool open = is_open(ino), known = found != directories_.end();
  const bool locked_out = known && found->second.proxy == FlockMode::kExclusive;
  if (open && !locked_out && !covers(ino, FlockMode::kExclusive))
    uncovered_.insert(ino);
  else
    uncovered_.erase(ino);
  if (open && (unproven_.contains(ino) || (known && found->second.exposure != kNoFlock)))
    exposed_.insert(ino);
  else
    exposed_.erase(ino);
}

// --- Events

Result<OpenReply> DirectoryLocks::open(Ino ino, std::int32_t opener,
                                       const std::function<Result<OpenReply>()>& open) {
  if (!d_.lists.find(ino).empty()) ask_holders(ino);
  count_open(ino);
  if (const auto found = directories_.find(ino);
      found != directories_.end() &&
      (found->second.proxy != kNoFlock || found->second.exposure != kNoFlock ||
       standing(ino).awaited != kNoFlock))
    await_reconciled(ino, rt::now() + kReconcilePatience);
  const Result<OpenReply> reply = open();
  if (reply && holders_.on_open(ino, reply->handle, opener, rt::now())) {
    sampler_.note_opened(reply->handle);
    if (const auto found = directories_.find(ino); found != directories_.end())
      holders_.note_locked(d_.processes, ino, found->second.local.held);
  } else {
    count_close(ino);
  }
  return reply;
}

void DirectoryLocks::on_close(Ino ino, Handle handle) {
  if (!holders_.on_close(ino, handle)) return;
  sampler_.note_closed(handle);
  count_close(ino);
}

void DirectoryLocks::count_open(Ino ino) {
  open_[ino]++;
  on_list_changed(ino);
}

void DirectoryLocks::count_close(Ino ino) {
  const auto found = directories_.find(ino);
  if (--open_.at(ino) == 0) {
    open_.erase(ino);
    unproven_.erase(ino);
    if (found != directories_.end()) {
      found->second.local = {};
      found->second.known_at = rt::now();
      end_exposure(ino, found->second);
    }
  }
  classify(ino);
  if (found == directories_.end()) return;
  found->second.wakes_until = {};
  reconcile_soon(ino);
}

void DirectoryLocks::on_list_changed(Ino ino) {
  if (!ino.is_directory()) return;
  const AdvisoryLocks& list = d_.lists.find(ino);
  const auto of_this_node = [node = d_.lists.own_entry(false).node](const AdvisoryLock& entry) {
    return entry.node == node;
  };
  const FlockMode others = is_open(ino) ? standing(ino).others : kNoFlock;
  if (others != kNoFlock || directories_.contains(ino) ||
      std::ranges::any_of(list.held, of_this_node) ||
      std::ranges::any_of(list.waiting, of_this_node)) {
    Directory& directory = directories_[ino];
    if (others > directory.proxy) directory.exposure = std::max(directory.exposure, others);
    if (directory.kept != kNoFlock &&
        std::max(standing(ino).own, standing(ino).earlier) < directory.kept)
      directory.kept = kNoFlock;
    sampler_.note_activity();
    reconcile_soon(ino);
  }
  classify(ino);
}

// A fenced node takes its lock back unless another one has overridden its entry.
bool DirectoryLocks::concern_others() const {
  return !is_alone(d_.membership) || !d_.lists.all().empty();
}

bool DirectoryLocks::needs_samples() const {
  return concern_others() || !directories_.empty() || !unproven_.empty();
}

void DirectoryLocks::on_sample(const FlockTable& table, Time began) {
  for (const auto& [ino, flock] : table.directories)
    if (is_open(ino) && flock.held != kNoFlock && !directories_.contains(ino))
      note_held(ino, flock.held);
  for (const Ino ino : std::exchange(unproven_, {})) {
    if (const auto found = table.directories.find(ino);
        found != table.directories.end() && found->second.held != kNoFlock) {
      unproven_.insert(ino);
      note_held(ino, found->second.held);
    } else {
      note_conflict(ino, false);
    }
    classify(ino);
  }
  for (auto& [ino, directory] : directories_) {
    if (!is_open(ino) || began < directory.known_at || directory.claims > 0) continue;
    const auto found = table.directories.find(ino);
    LocalFlock local = found == table.directories.end() ? LocalFlock{} : found->second;
    if (directory.proxy == kNoFlock) local.wanted = kNoFlock;  // it waits for a local program
    holders_.note_locked(d_.processes, ino, local.held);
    const bool exposed = directory.exposure != kNoFlock;
    if (exposed && local.held == kNoFlock && standing(ino).others == kNoFlock)
      end_exposure(ino, directory);
    if (std::exchange(directory.local, local) == local && !exposed) continue;
    classify(ino);
    reconcile_soon(ino);
  }
}

// Null if too many directories are locked.
DirectoryLocks::Directory* DirectoryLocks::note_held(Ino ino, FlockMode mode) {
  if (directories_.size() >= kMaxLockedDirectories && !directories_.contains(ino)) return nullptr;
  Directory& directory = directories_[ino];
  directory.local.held = std::max(directory.local.held, mode);
  directory.known_at = std::max(directory.known_at, rt::now());
  holders_.note_locked(d_.processes, ino, mode);
  if (unproven_.erase(ino) > 0) {
    directory.exposure = FlockMode::kExclusive;
    directory.refused = true;
    note_conflict(ino);
    ETCFS_LOG_WARN("another node may have had a directory's lock; its holder's calls there fail",
                   log::field("ino", ino.v));
  }
  sampler_.note_activity();
  classify(ino);
  reconcile_soon(ino);
  return &directory;
}

// The handles carry the mark to the next serving process, which may no longer see the other lock.
void DirectoryLocks::note_conflict(Ino ino, bool conflicts) {
  for (const Handle handle : holders_.handles_of(ino))
    if (const OpenFile* file = d_.opens.file(handle); file && file->outdated != conflicts)
      d_.opens.note_outdated(handle, conflicts);
}

void DirectoryLocks::end_exposure(Ino ino, Directory& directory) {
  note_conflict(ino, false);
  directory.exposure = kNoFlock;
  directory.conflict_since.reset();
  directory.refused = false;
}

// --- The node's entry and the proxy

void DirectoryLocks::reconcile_soon(Ino ino) {
  Directory& directory = directories_.at(ino);
  directory.outdated = true;
  if (d_.lifecycle.closed() || std::exchange(directory.running, true)) return;
  d_.lifecycle.spawn([this, ino, &directory] {
    while (std::exchange(directory.outdated, false) && d_.reader.may_wait() &&
           reconcile(ino, directory)) {
      classify(ino);
      reconciled_.notify_all();
    }
    directory.running = false;
    if (directory.local == LocalFlock{} && directory.claims == 0 && directory.proxy == kNoFlock &&
        directory.exposure == kNoFlock && directory.kept == kNoFlock)
      directories_.erase(ino);
    classify(ino);
    reconciled_.notify_all();
  });
}

void DirectoryLocks::await_reconciled(Ino ino, Time deadline) {
  reconciled_.wait_until(deadline, [&] {
    const auto found = directories_.find(ino);
    return found == directories_.end() || !found->second.running;
  });
}

Result<void> DirectoryLocks::reconcile(Ino ino, Directory& directory) {
  FlockStanding list = standing(ino);
  if (directory.exposure != kNoFlock)
    (void)set_proxy(ino, directory, std::max(directory.exposure, list.others));

  // The programs that wait for the proxy may go on only under the node's lock.
  const FlockMode others_at_sample = standing(ino).others;
  if (is_open(ino) && directory.proxy > std::max(others_at_sample, directory.local.wanted))
    sampler_.sample_now();

  // Only the proxy proves that no program has the lock, and keeps it so for the next node.
  list = standing(ino);
  if (is_open(ino) && exclude_each_other(list.own, list.awaited) && directory.claims == 0 &&
      directory.proxy < list.awaited && directory.local.wanted == kNoFlock &&
      list.others == kNoFlock && rt::now() >= directory.wakes_until) {
    const Result<void> kept_out = set_proxy(ino, directory, list.awaited);
    if (!kept_out && kept_out.error() == Reason::kWouldBlock && directory.local.held == kNoFlock)
      directory.local.held = list.own;
  }

  const LocalFlock before = directory.local;
  LocalFlock needed = before;
  if (directory.refused) needed.held = kNoFlock;
  needed.held = std::max(needed.held, directory.kept);
  directory.limit = std::max(needed.held, needed.wanted);
  classify(ino);
  // After a fence, only the entry could prove that changes under the lock may still be stored.
  const bool lowers = standing(ino).own > directory.limit;
  if (lowers && !d_.io.sync_all()) ETCFS_CHECK(d_.reader.may_wait());
  ETCFS_CHECK(d_.lists.change(ino, [&](AdvisoryLocks& next) {
    set_node_flock(next, d_.lists.own_entry(false), needed,
                   [this](const AdvisoryLock& entry) { return d_.lists.has_ended(entry); });
  }));
  if (lowers || (!rejoins_ && directory.limit == kNoFlock)) {
    holders_.note_lowered(ino, directory.limit);
    if (!directory.refused) holders_.note_locked(d_.processes, ino, directory.local.held);
  }
  directory.limit = FlockMode::kExclusive;

  list = standing(ino);
  const FlockMode proxy = is_open(ino) ? list.others : kNoFlock;
  if (directory.proxy <= proxy) return {};
  if (is_open(ino) && (list.others < others_at_sample || directory.local != before)) {
    directory.outdated = true;
    return {};
  }
  if (directory.local.wanted != kNoFlock && list.own >= directory.local.wanted) {
    directory.local = {.held = std::max(directory.local.held, directory.local.wanted)};
    directory.known_at = directory.wakes_until = rt::now() + kWaiterWakes;
    holders_.note_locked(d_.processes, ino, directory.local.held);
    sampler_.note_activity();
  }
  (void)set_proxy(ino, directory, proxy);
  return {};
}

// A proxy that is being lowered keeps nobody out any more. One that is being raised may fail.
Result<void> DirectoryLocks::set_proxy(Ino ino, Directory& directory, FlockMode mode) {
  directory.proxy = std::min(directory.proxy, mode);
  classify(ino);
  const Result<void> done = d_.host->set_proxy(ino, mode);
  directory.proxy = done ? mode : kNoFlock;
  if (done && mode != kNoFlock && mode >= directory.exposure) end_exposure(ino, directory);
  if (!done && done.error() == Reason::kWouldBlock && directory.exposure != kNoFlock)
    note_conflict(ino);
  if (exclude_each_other(directory.proxy, directory.local.held))
    directory.local.held = mode == FlockMode::kShared ? mode : kNoFlock;
  if (const FlockMode others = standing(ino).others; is_open(ino) && others > directory.proxy)
    directory.exposure = std::max(directory.exposure, others);
  if (!is_open(ino) && directory.proxy != kNoFlock) directory.outdated = true;
  classify(ino);
  return done;
}

// --- Questions

// The kernel does not report an unlock, and reports a close only after it has returned. Without
// the question, a program could find a lock that it has just seen released on another node.
void DirectoryLocks::ask_holders(Ino ino) {
  const Time deadline = rt::now() + kQuestionTimeout;
  const std::vector<AdvisoryLock> holders = d_.lists.find(ino).held;
  for (const AdvisoryLock& holder : holders) {
    if (d_.lists.is_own(holder) || d_.lists.has_ended(holder)) continue;
    const peer::Reply reply =
        d_.channel.call({holder.node, holder.epoch}, peer::Service::kDirectoryLocks,
                        std::to_string(ino.v), deadline);
    if (const auto revision = input::parse_count(reply.payload))
      d_.lists.await_revision(Revision{static_cast<std::int64_t>(*revision)}, deadline);
  }
}

// Brings the node's entry up to date. The reply is a revision at which it is, or nothing.
std::string DirectoryLocks::answer_question(const peer::Request& request) {
  const auto number = input::parse_count(request.payload);
  if (!number) return {};
  const Ino ino{*number};
  if (const auto found = directories_.find(ino); found != directories_.end() && is_open(ino)) {
    const FlockMode held = found->second.local.held;
    const auto open = d_.host->read_directories(found->second.holder);
    if (open && open->locks.contains(ino) && open->locks.at(ino) == held && held != kNoFlock)
      return {};
    sampler_.sample_now();
  }
  await_reconciled(ino, rt::now() + kQuestionTimeout);
  return std::to_string(d_.lists.last_event().v);
}

// --- Holders

Result<void> DirectoryLocks::claim(Ino ino, FlockMode mode, const ProgramAccess& access) {
  if (!is_open(ino)) return {};  // closed since, or opened without a handle
  holders_.note_locked(d_.processes, ino, mode, access.thread);
  if (covers(ino, mode)) {
    directories_.at(ino).holder = access.thread;
    return {};
  }
  Directory* directory = note_held(ino, mode);
  if (!directory) return Reason::kNoLocks;
  directory->holder = access.thread;
  directory->claims++;
  const Result<void> locked = await_lock(ino, *directory, mode, access);
  directory->claims--;
  directory->known_at = std::max(directory->known_at, rt::now());
  reconcile_soon(ino);
  return locked;
}

// What the holder of a conflicting lock has read may be outdated. It can therefore go on only if it
// begins with an open, which then resolves its path again.
Result<void> DirectoryLocks::await_lock(Ino ino, Directory& directory, FlockMode mode,
                                        const ProgramAccess& access) {
  const bool inside = may_lie_in(access.target, ino) ||
                      (access.destination != Ino{} && may_lie_in(access.destination, ino));
  for (bool waited = false;; reconciled_.wait_until(rt::now() + kClaimPoll)) {
    ETCFS_CHECK(d_.reader.may_wait());
    const bool unlocked = directory.local.held < mode || exclude_each_other(mode, directory.proxy);
    if (unlocked) return {};  // by another thread
    if (covers(ino, mode)) return waited && access.may_wait ? Reason::kStale : Result<void>{};
    if (!exclude_each_other(mode, directory.exposure)) continue;
    waited = true;
    if (!directory.conflict_since) directory.conflict_since = rt::now();
    const bool late =
        directory.refused || rt::now() >= *directory.conflict_since + kConflictPatience;
    if (inside && (late || !access.may_wait)) break;
    if (late) return {};
    if (std::min(standing(ino).own, directory.limit) < mode) continue;
    if (!access.may_wait) return {};
    end_exposure(ino, directory);
    classify(ino);
    return Reason::kStale;
  }
  note_conflict(ino);
  if (!std::exchange(directory.refused, true))
    ETCFS_LOG_WARN(
        "a program has locked a directory at the same time as another node; its calls there fail",
        log::field("ino", ino.v), log::field("thread", access.thread));
  return Reason::kNoLocks;
}

// True if that is unknown.
bool DirectoryLocks::may_lie_in(Ino ino, Ino directory) const {
  constexpr unsigned kMaxDepth = 4096;  // outdated parents can form a cycle
  if (ino.family() == directory.family()) return true;
  for (unsigned depth = 0; ino != directory && depth < kMaxDepth; ++depth) {
    if (ino == kRootIno) return false;
    ino = d_.kernel.known_parent(ino).value_or(Ino{});
    if (ino == Ino{}) break;
  }
  return true;
}

}  // namespace etcfs::fs
