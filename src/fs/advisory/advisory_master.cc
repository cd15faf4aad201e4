// The master's side: it takes a list into memory, applies the requests of all nodes, and stores the
// list again (docs/architecture/lock-masters.md). It never removes an entry of an ended epoch, and
// keeps no journal; the key's protocol and the clients' own entries cover both.
#include <algorithm>

#include "base/counted_scope.h"
#include "fs/advisory/advisory_turn.h"
#include "input/values.h"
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
bool Advisory::wants_master(const File& file, const LockOp& op) const {
  const Family family = file.ino.family();
  if (!d_.channel.enabled() || meta::in_snapshots(file.ino) || !has_room(file.list)) return false;
  if (activity_.paused(family, rt::now())) return false;
  if (!activity_.busy(family, rt::now())) return false;
  AdvisoryLocks after = file.list;
  apply(after, op);
  return after.held != file.list.held;
}

bool Advisory::may_delegate(const File& file) {
  const AdvisoryLocks& list = file.list;
  if (!d_.channel.enabled() || stopping_ || served_.size() >= kMaxServedFiles) return false;
  if (file.delegated || activity_.paused(file.ino.family(), rt::now())) return false;
  if (!has_room(list) || has_mixed_waits(list) || awaits_fenced_holder(file)) return false;
  if (std::ranges::any_of(list.waiting, [this](const auto& wait) { return orphaned(wait); }))
    return false;
  bool reachable = true;  // asks for each node, because that starts the connection
  for (const auto* entries : {&list.held, &list.waiting})
    for (const AdvisoryLock& entry : *entries)
      if (!ours(entry) && current(entry.node, entry.epoch))
        reachable = d_.channel.reachable({entry.node, entry.epoch}) && reachable;
  return reachable;
}

// The key keeps the entries of other nodes until those nodes take them over themselves.
Result<void> Advisory::delegate(File& file) {
  const Turn turn(file);
  if (file.mode == Mode::kShared && (file.published || file.revision == Revision{}))
    ETCFS_CHECK(make_current(file));
  if (file.mode != Mode::kShared || !may_delegate(file)) return {};
  const std::optional<meta::TenureId> tenure = tenures_.open();
  if (!tenure) return {};
  const CountedScope delegating(delegating_, [this] { delegations_ended_.notify_all(); });
  last_served_ = rt::now();

  AdvisoryLocks list{.held = file.list.held, .waiting = file.list.waiting};
  if (drop_dead(list, [this](const NodeName& n, Epoch e) { return current(n, e); })) grant(list);
  auto served = std::make_unique<Served>();
  for (AdvisoryLock& wait : list.waiting) wait.ticket = ++served->tickets;
  AdvisoryLocks stored = list;
  replace_entries(stored, self(), {});
  file.delegation = stored.master = meta::Delegation{*tenure, ++serial_};
  ETCFS_CHECK(swap_key(file, stored));
  if (stopping_ || !file.delegated || file.delegated->master != stored.master) return {};

  set_mode(file, Mode::kMaster);
  file.delegation = stored.master;
  file.floor = std::max(file.floor, file.revision);
  file.list = std::move(list);
  file.last_used = served->held_changed = rt::now();
  file.served = std::move(served);
  served_.insert(file.ino);
  file.changed.notify_all();
  file.attend.notify_all();
  if (has_ended_entries(file)) store(file);
  return {};
}

Result<LockOutcome> Advisory::apply_as_master(File& file, const LockOp* op) {
  const bool servable = op && !mixes_modes(file.list, *op);
  if (servable && has_room(file.list) && tenures_.serving()) return serve(file, *op);
  if (!servable) activity_.pause(file.ino.family(), rt::now());
  store(file);
  return Reason::kRetry;
}

LockOutcome Advisory::serve(File& file, const LockOp& op) {
  Served& served = *file.served;
  if (served.sole_user != op.lock.node) {
    served.sole_user = op.lock.node;
    served.sole_uses = 0;
    served.sole_since = rt::now();
  }
  ++served.sole_uses;
  file.last_used = rt::now();
  const AdvisoryLocks before = file.list;
  LockOutcome outcome = apply(file.list, op);
  if (file.list == before) return outcome;
  if (ours(op.lock)) activity_.note_change(file.ino.family(), rt::now());
  note_served_change(file, before, op.lock.node);
  return outcome;
}

// The requester learns its grants from the reply.
void Advisory::note_served_change(File& file, const AdvisoryLocks& before,
                                  const NodeName& requester) {
  Served& served = *file.served;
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
void Advisory::notify(const File& file, const peer::PeerId& client, meta::LockCall::Kind kind) {
  const meta::TenureId& tenure = file.delegation->tenure;
  if (!file.served->callers.contains(client) || !tenures_.joined(tenure) || stopping_) return;
  meta::LockCall call{.kind = kind,
                      .tenure = tenure.number,
                      .ino = file.ino,
                      .delegation = file.delegation->serial,
                      .version = file.version,
                      .locks = entries_of(file.list, client)};
  d_.lifecycle.spawn([this, tenure, client, call = std::move(call)] {
    if (call.kind == meta::LockCall::Kind::kStored && !d_.stream.wait_committed(last_store_))
      return;
    if (tenures_.call(client, call).status != meta::LockReply::Status::kDone) tenures_.end(tenure);
  });
}

meta::LockReply Advisory::on_call(const peer::Request& request) {
  const meta::LockReply done{.status = meta::LockReply::Status::kDone};
  const Result<meta::LockCall> call = meta::decode_lock_call(request.payload);
  if (!call || stopping_) return {};
  switch (call->kind) {
    case meta::LockCall::Kind::kPing:
      return tenures_.admit(request, call->tenure) ? done : meta::LockReply{};
    case meta::LockCall::Kind::kApply:
      return on_apply(request, *call);
    case meta::LockCall::Kind::kGranted:
    case meta::LockCall::Kind::kStored:
      on_notice(request.sender, *call);
      return done;
    case meta::LockCall::Kind::kReport:
      if (!served_.contains(call->ino)) break;
      return {.status = meta::LockReply::Status::kDone, .locks = find_file(call->ino)->list};
  }
  return {};
}

meta::LockReply Advisory::on_apply(const peer::Request& request, const meta::LockCall& call) {
  const std::optional<LockOp> op = op_of(call, request.sender);
  const Use file(*this, call.ino);
  if (file->mode != Mode::kMaster) {  // the client may have read the key before delegate() has
    const Turn turn(*file);
  }
  if (!op || !tenures_.admit(request, call.tenure)) return {};
  if (file->mode == Mode::kMaster && !has_room(file->list)) store(*file);
  if (file->mode != Mode::kMaster || file->delegation->serial != call.delegation) {
    settle(*file);
    if (!d_.stream.wait_committed(last_store_)) return {};
    return {.status = meta::LockReply::Status::kNotServed};
  }
  file->served->callers.insert(request.sender);
  const LockOutcome outcome = serve(*file, *op);
  if (d_.memory) d_.memory->commit();  // with the unlocks that this reply builds on
  return {.status = meta::LockReply::Status::kDone,
          .result = static_cast<std::uint32_t>(outcome.result),
          .version = file->version,
          .locks = entries_of(file->list, request.sender),
          .conflict = outcome.conflict};
}

Result<std::string> Advisory::report_of_master(std::string_view suffix) {
  const auto number = [&suffix] {
    const std::string_view word = suffix.substr(0, suffix.find('.'));
    suffix.remove_prefix(std::min(word.size() + 1, suffix.size()));
    return input::parse_count(word);
  };
  const auto ino = number(), epoch = number();
  if (!ino || !epoch || !meta::valid_node_name(suffix)) return Reason::kInvalid;
  const peer::PeerId master{NodeName(suffix), Epoch{*epoch}};
  if (master == self() && served_.contains(Ino{*ino}))
    return meta::encode(find_file(Ino{*ino})->list);
  const meta::LockReply reply =
      tenures_.call(master, {.kind = meta::LockCall::Kind::kReport, .ino = Ino{*ino}});
  if (reply.status != meta::LockReply::Status::kDone) return Reason::kWouldBlock;
  return meta::encode(reply.locks);
}

bool Advisory::has_ended_entries(const File& file) const {
  const auto ended = [this](const AdvisoryLock& l) { return !current(l.node, l.epoch); };
  return std::ranges::any_of(file.list.held, ended) ||
         std::ranges::any_of(file.list.waiting, ended);
}

bool Advisory::maintain() {
  if (!served_.empty() || delegating_ > 0) last_served_ = rt::now();
  for (auto next = served_.begin(); next != served_.end();) {
    const Use file(*this, *next++);
    maintain(*file);
  }
  return rt::now() - last_served_ < kServedQuiet;
}

void Advisory::maintain(File& file) {
  Served& served = *file.served;
  if (!file.list.waiting.empty() && tenures_.serving()) {
    const AdvisoryLocks before = file.list;
    for (const AdvisoryLock& wait : before.waiting)
      if (wait.ticket <= served.old_tickets) apply(file.list, {LockOp::Kind::kOvertake, wait});
    if (file.list != before) note_served_change(file, before, {});
  }
  served.old_tickets = served.tickets;
  const Tenures::Read& read = tenures_.last_read();
  if (served.unchanged_since == Revision{} && served.held_changed < read.started)
    served.unchanged_since = read.revision;

  const Time now = rt::now();
  const bool crowded = served_.size() > kMaxServedFiles / 2;
  const bool quiet =
      now - served.held_changed >= (file.list.empty() && !crowded ? kServedIdle : kServedQuiet);
  // A node that is alone with the file does better as its master.
  const bool misplaced = served.sole_user != d_.guard.node() && served.sole_uses >= kSoleUses &&
                         now - served.sole_since >= kServedQuiet &&
                         now - file.last_used < kCourtesy;
  if (quiet && file.list.empty() && held(file) == LockMode::kExclusive && tenures_.serving()) {
    delete_served_key(file);
  } else if (quiet || misplaced) {
    store(file);
    settle(file);
  }
}

// The master's list has all that the clients believe to hold, so it replaces what they have stored.
// No other node completes the list while the master has its record. The file may be deleted,
// though.
void Advisory::store(File& file) {
  AdvisoryLocks value = file.list;
  value.unchanged_since = file.served->unchanged_since;
  std::set<peer::PeerId> waiting;
  for (AdvisoryLock& wait : value.waiting) {
    wait.ticket = 0;
    waiting.insert({wait.node, wait.epoch});
  }
  for (const peer::PeerId& client : waiting) notify(file, client, meta::LockCall::Kind::kStored);
  const meta::Mutation list = move_to_key(file, value);
  const meta::Txn put{.compares = {{.target = meta::Compare::Target::kVersion,
                                    .op = meta::Compare::Op::kGreater,
                                    .key = list.key}},
                      .success = {meta::PutOp{list.key, *list.value}}};
  if (!d_.stream.fenced())
    last_store_ = d_.stream.append({.conditional = {std::make_shared<meta::Txn>(put)}});
  if (waits_here(file)) follow_in_background(file);
}

// Under X, with an empty list.
void Advisory::delete_served_key(File& file) {
  last_store_ = d_.stream.append({.mutations = {{d_.keys.plock(file.ino), std::nullopt}}});
  d_.cache.family(file.ino.family()).peers.erase_lock_list(file.ino);
  set_mode(file, Mode::kUnknown);
  file.revision = {};
}

void Advisory::store_served(const std::function<bool(const File&)>& which) {
  for (auto next = served_.begin(); next != served_.end();) {
    const Use file(*this, *next++);
    if (!which(*file)) continue;
    store(*file);
    settle(*file);
  }
}

// After background work on a list whose key exists in etcd. The caller has one Use of the file.
void Advisory::settle(File& file) {
  if (file.mode != Mode::kShared) return;
  if (waits_here(file))
    follow_in_background(file);
  else if (file.users == 1 && !owns(file.list) && !file.release && !file.inherited)
    set_mode(file, Mode::kUnknown);
}

}  // namespace etcfs::fs
