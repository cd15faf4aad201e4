#include "fs/advisory/master_mode.h"

#include "base/counted_scope.h"
#include "meta/schema/volumes.h"

namespace etcfs::fs {
namespace {

// A longer list stays in its key. This one fits a message, and the attribute of a report.
constexpr std::size_t kMaxServedEntries = 400;
constexpr std::size_t kMaxServedFiles = 8192;
constexpr Nanos kServedQuiet = 2s;  // a list whose holders stay the same for so long is stored
constexpr Nanos kServedIdle = 10s;  // the same for an empty list
constexpr std::uint64_t kSoleUses = 16;

bool has_room(const AdvisoryLocks& list) {
  return list.held.size() + list.waiting.size() < kMaxServedEntries;
}

// Empty unless the call has a known operation with one entry of its sender.
std::optional<LockOp> op_of(const meta::LockCall& call, const peer::PeerId& sender) {
  const AdvisoryLocks own = entries_of(call.locks, sender);
  if (call.op > static_cast<std::uint32_t>(LockOp::Kind::kRefresh) ||
      own.held.size() + own.waiting.size() != 1)
    return std::nullopt;
  LockOp op{static_cast<LockOp::Kind>(call.op), own.held.empty() ? own.waiting[0] : own.held[0]};
  op.lock.ticket = 0;
  return op;
}

}  // namespace

// A process that only polls or waits for a lock leaves the list where it is.
bool MasterMode::wants(const LockFile& file, const LockOp& op) const {
  const Family family = file.ino.family();
  if (!d_.channel.enabled() || meta::in_snapshots(file.ino) || !has_room(file.list)) return false;
  if (d_.sharing.avoids_master(family)) return false;
  if (!d_.sharing.has_busy_locks(family)) return false;
  AdvisoryLocks after = file.list;
  fs::apply(after, op);
  return after.held != file.list.held;
}

bool MasterMode::may_delegate(const LockFile& file) {
  const AdvisoryLocks& list = file.list;
  if (!d_.channel.enabled() || d_.node.stopping() || served_.size() >= kMaxServedFiles)
    return false;
  if (file.key.delegated() || d_.sharing.avoids_master(file.ino.family())) return false;
  if (!has_room(list) || has_mixed_waits(list) || d_.key_mode.awaits_fenced_holder(file))
    return false;
  if (d_.node.orphans_in(list)) return false;
  bool reachable = true;  // asks for each node, because that starts the connection
  for (const auto* entries : {&list.held, &list.waiting})
    for (const AdvisoryLock& entry : *entries)
      if (!d_.node.ours(entry) && !d_.node.dead(entry))
        reachable = d_.channel.reachable({entry.node, entry.epoch}) && reachable;
  return reachable;
}

// The key keeps the entries of other nodes until those nodes take them over themselves.
Result<void> MasterMode::delegate(LockFile& file) {
  const std::lock_guard turn(file.turn);
  if (file.in_key() && (file.key.published() || file.key.stale()))
    ETCFS_CHECK(file.key.make_current());
  if (!file.in_key() || !may_delegate(file)) return {};
  const std::optional<meta::TenureId> tenure = d_.tenures.open();
  if (!tenure) return {};
  const CountedScope delegating(delegating_, [this] { delegations_ended_.notify_all(); });
  last_served_ = rt::now();

  AdvisoryLocks list{.held = file.list.held, .waiting = file.list.waiting};
  if (d_.node.drop_dead(list)) grant(list);
  Served served;
  for (AdvisoryLock& wait : list.waiting) wait.ticket = ++served.tickets;
  AdvisoryLocks stored = list;
  replace_entries(stored, d_.node.self(), {});
  stored.master = meta::Delegation{*tenure, d_.node.next_serial()};
  file.custody.begin(*stored.master);
  ETCFS_CHECK(file.key.replace(stored));
  if (d_.node.stopping() || !file.key.delegated() || file.key.delegated()->master != stored.master)
    return {};

  file.set_mode(LockFile::Mode::kMaster);
  file.custody.begin(*stored.master);
  file.key.supersede();
  file.list = std::move(list);
  file.last_used = served.held_changed = rt::now();
  served_[file.ino] = std::move(served);
  file.changed.notify_all();
  file.attend.notify_all();
  if (d_.node.dead_in(file.list)) store(file);
  return {};
}

Result<LockOutcome> MasterMode::apply(LockFile& file, const ListChange& change) {
  const LockOp* op = change.op;
  const bool servable = op && !mixes_modes(file.list, *op);
  if (servable && has_room(file.list) && d_.tenures.serving()) return serve(file, *op);
  if (!servable) d_.sharing.note_master_failed(file.ino.family());
  store(file);
  return Reason::kRetry;
}

LockOutcome MasterMode::serve(LockFile& file, const LockOp& op) {
  Served& served = served_.at(file.ino);
  if (served.sole_user != op.lock.node) {
    served.sole_user = op.lock.node;
    served.sole_uses = 0;
    served.sole_since = rt::now();
  }
  ++served.sole_uses;
  file.last_used = rt::now();
  const AdvisoryLocks before = file.list;
  LockOutcome outcome = fs::apply(file.list, op);
  if (file.list == before) return outcome;
  if (d_.node.ours(op.lock)) d_.sharing.note_lock_change(file.ino.family());
  note_change(file, before, op.lock.node);
  return outcome;
}

// The requester learns its grants from the reply.
void MasterMode::note_change(LockFile& file, const AdvisoryLocks& before,
                             const NodeName& requester) {
  Served& served = served_.at(file.ino);
  ++file.version;
  for (AdvisoryLock& wait : file.list.waiting)
    if (wait.ticket == 0) wait.ticket = ++served.tickets;
  if (file.list.held != before.held) {
    served.held_changed = rt::now();
    served.unchanged_since = {};
  }
  std::set<peer::PeerId> granted;
  for (const AdvisoryLock& wait : before.waiting)
    if (wait.node != requester && !waits(file.list, wait)) granted.insert({wait.node, wait.epoch});
  for (const peer::PeerId& client : granted) notify(file, client, meta::LockCall::Kind::kGranted);
  if (!before.waiting.empty()) file.changed.notify_all();
}

// A node that has not called yet watches the key, and asks for its entries when it sees the master.
void MasterMode::notify(const LockFile& file, const peer::PeerId& client,
                        meta::LockCall::Kind kind) {
  const meta::TenureId& tenure = file.custody.delegation()->tenure;
  if (!served_.at(file.ino).callers.contains(client) || !d_.tenures.joined(tenure) ||
      d_.node.stopping())
    return;
  meta::LockCall call{.kind = kind,
                      .tenure = tenure.number,
                      .ino = file.ino,
                      .delegation = file.custody.delegation()->serial,
                      .version = file.version,
                      .locks = entries_of(file.list, client)};
  d_.lifecycle.spawn([this, tenure, client, call = std::move(call)] {
    if (call.kind == meta::LockCall::Kind::kStored && !await_stores()) return;
    if (d_.tenures.call(client, call).status != meta::LockReply::Status::kDone)
      d_.tenures.end(tenure);
  });
}

meta::LockReply MasterMode::on_apply(const peer::Request& request, const meta::LockCall& call) {
  const std::optional<LockOp> op = op_of(call, request.sender);
  const LockFileUse file(d_.files, call.ino);
  if (!file->served()) {  // the client may have read the key before delegate() has
    const std::lock_guard turn(file->turn);
  }
  if (!op || !d_.tenures.admit(request, call.tenure)) return {};
  if (file->served() && !has_room(file->list)) store(*file);
  if (!file->served() || file->custody.delegation()->serial != call.delegation) {
    d_.key_mode.settle(*file);
    if (!await_stores()) return {};
    return {.status = meta::LockReply::Status::kNotServed};
  }
  served_.at(call.ino).callers.insert(request.sender);
  const LockOutcome outcome = serve(*file, *op);
  if (d_.memory) d_.memory->commit();  // with the unlocks that this reply builds on
  return {.status = meta::LockReply::Status::kDone,
          .result = static_cast<std::uint32_t>(outcome.result),
          .version = file->version,
          .locks = entries_of(file->list, request.sender),
          .conflict = outcome.conflict};
}

const AdvisoryLocks* MasterMode::find_list(Ino ino) const {
  return served_.contains(ino) ? &d_.files.find(ino)->list : nullptr;
}

bool MasterMode::maintain() {
  if (!served_.empty() || delegating_ > 0) last_served_ = rt::now();
  for (auto next = served_.begin(); next != served_.end();) {
    const LockFileUse file(d_.files, (next++)->first);
    maintain(*file);
  }
  return rt::now() - last_served_ < kServedQuiet;
}

void MasterMode::maintain(LockFile& file) {
  Served& served = served_.at(file.ino);
  if (!file.list.waiting.empty() && d_.tenures.serving()) {
    const AdvisoryLocks before = file.list;
    for (const AdvisoryLock& wait : before.waiting)
      if (wait.ticket <= served.old_tickets) fs::apply(file.list, {LockOp::Kind::kOvertake, wait});
    if (file.list != before) note_change(file, before, {});
  }
  served.old_tickets = served.tickets;
  const Tenures::Read& read = d_.tenures.last_read();
  if (served.unchanged_since == Revision{} && served.held_changed < read.started)
    served.unchanged_since = read.revision;

  const Time now = rt::now();
  const bool crowded = served_.size() > kMaxServedFiles / 2;
  const bool quiet =
      now - served.held_changed >= (file.list.empty() && !crowded ? kServedIdle : kServedQuiet);
  // A node that is alone with the file does better as its master.
  const bool misplaced = served.sole_user != d_.node.self().node && served.sole_uses >= kSoleUses &&
                         now - served.sole_since >= kServedQuiet &&
                         now - file.last_used < kCourtesy;
  if (quiet && file.list.empty() && d_.node.family_lock(file.ino) == LockMode::kExclusive &&
      d_.tenures.serving()) {
    delete_key(file);
  } else if (quiet || misplaced) {
    store(file);
    d_.key_mode.settle(file);
  }
}

// The master's list has all that the clients believe to hold, so it replaces what they have stored.
// No other node completes the list while the master has its record. The file may be deleted,
// though.
void MasterMode::store(LockFile& file) {
  ETCFS_ASSERT(file.served());
  AdvisoryLocks value = file.list;
  value.unchanged_since = served_.at(file.ino).unchanged_since;
  std::set<peer::PeerId> waiting;
  for (AdvisoryLock& wait : value.waiting) {
    wait.ticket = 0;
    waiting.insert({wait.node, wait.epoch});
  }
  for (const peer::PeerId& client : waiting) notify(file, client, meta::LockCall::Kind::kStored);
  served_.erase(file.ino);
  file.key.publish(value);
  if (!d_.stream.fenced()) last_store_ = file.key.append_put(/*if_exists=*/true);
  if (d_.node.waits_in(file.list)) d_.key_mode.follow_in_background(file);
}

void MasterMode::store_if(const std::function<bool(const LockFile&)>& which) {
  for (auto next = served_.begin(); next != served_.end();) {
    const LockFileUse file(d_.files, (next++)->first);
    if (!which(*file)) continue;
    store(*file);
    d_.key_mode.settle(*file);
  }
}

Result<void> MasterMode::store_all() {
  delegations_ended_.wait([this] { return delegating_ == 0 || !d_.node.going(); });
  store_if([](const LockFile&) { return true; });
  return {};
}

void MasterMode::on_epoch_raised() {
  store_if([this](const LockFile& file) { return d_.node.dead_in(file.list); });
}

void MasterMode::stop() {
  delegations_ended_.notify_all();
  store_if([](const LockFile&) { return true; });
}

// Only the holder of X can delete the key.
std::optional<meta::Mutation> MasterMode::release(LockFile& file, const ListRelease& release) {
  if (release.unused && d_.tenures.serving()) delete_key(file);
  return std::nullopt;
}

void MasterMode::delete_key(LockFile& file) {
  last_store_ = file.key.append_delete();
  forget(file);
}

void MasterMode::forget(LockFile& file) {
  served_.erase(file.ino);
  file.set_mode(LockFile::Mode::kUnknown);
  file.list = {};
}

}  // namespace etcfs::fs
