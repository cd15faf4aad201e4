#include "fs/forward/forwarder.h"

#include <algorithm>

#include "base/log.h"
#include "base/metrics.h"
#include "fs/lifecycle/task_set.h"
#include "rt/cancel.h"
#include "rt/wait_account.h"

namespace etcfs::fs::forward {
namespace {

constexpr Nanos kRequestTimeout = 500ms, kOwnCommitTimeout = 200ms, kOutcomePoll = 50ms;
constexpr unsigned kMaxSends = 4;
// The kernel's unanswered requests are repeated as soon as the process serves.
constexpr Nanos kReplayPatience = 5s;
constexpr unsigned kSerialBits = 36;

void count_outcome(Verdict verdict) {
  using metrics::Counter;
  if (verdict == Verdict::kDone) return metrics::add(Counter::kForwardedDone);
  metrics::add(verdict == Verdict::kUnknown ? Counter::kForwardedUnknown
                                            : Counter::kForwardedRefused);
}

}  // namespace

Reply Forwarder::send_patiently(Route& route, Request& request, bool is_current) {
  Reply reply{.verdict = Verdict::kRefused};
  request.usage = to_message(d_.candidacy.own_usage(route.family));
  for (unsigned sends = 0; sends < kMaxSends; ++sends) {
    if (route.dropped || !d_.lease.serving() || rt::cancelled()) break;
    request.tenure = route.tenure;
    const std::uint64_t grants = route.grants.count();
    const Time began = rt::now();
    const std::uint64_t all_grants = d_.leased.grants();
    reply =
        send(d_.channel, route.server, request, with_commits(kRequestTimeout, d_.stream.latency()));
    d_.routes.note_request(route, began, d_.stream.latency());
    if (reply.verdict == Verdict::kDone) d_.leased.take(request, reply, all_grants, began);
    if (reply.tenure != 0) d_.sharing.note_shared(route.family).end_switch(rt::now());
    route.tenure = std::max(route.tenure, reply.tenure);
    const auto overtaken = [&](Ino ino) {
      return ino.family() == route.family && route.grants.include(ino, grants);
    };
    if (reply.verdict == Verdict::kDone && is_current &&
        (route.dropped || overtaken(request.ino) || overtaken(reply.attributes.ino)))
      reply.verdict = Verdict::kOtherTenure;
    if (reply.verdict != Verdict::kOtherTenure) break;
  }
  if (reply.verdict == Verdict::kUnknown || reply.verdict == Verdict::kNotServed) {
    if (!route.dropped) d_.registrations.end(route.family);  // or another node may serve it now
    d_.routes.drop(route);
  }
  count_outcome(reply.verdict);
  return reply;
}

Forwarder::Outcome Forwarder::ask(Route& route, Request request) {
  const GatePass pass = d_.lifecycle.enter();
  if (!pass) return std::nullopt;
  Reply reply = send_patiently(route, request, /*is_current=*/true);
  if (reply.verdict != Verdict::kDone || !d_.lease.serving()) return std::nullopt;
  return reply;
}

// etcd must not get the change before this node's earlier ones (I1).
bool Forwarder::commit_own_steps() {
  const StepNo last = d_.stream.last_of_operations();
  if (d_.stream.last_committed() >= last) return true;
  const rt::WaitScope wait_scope(rt::WaitCause::kCommit);
  TaskSet commit(d_.lifecycle);
  commit.start([this, last] { (void)d_.stream.wait_committed(last); });
  commit.wait_for(kOwnCommitTimeout);
  return d_.stream.last_committed() >= last;
}

Result<Forwarder::Outcome> Forwarder::change(Route* route, const Caller& caller, Request request,
                                             Registrations::Expected& expected, Ino& wanted) {
  wanted = {};
  const GatePass pass = d_.lifecycle.enter();
  if (!pass) return Reason::kShutdown;
  const Ino written = request.kind == Kind::kWrite  ? request.ino
                      : request.kind >= Kind::kMake ? Effect::kNewKind
                                                    : Ino{};
  std::shared_ptr<Change> change;
  Reply reply{.verdict = Verdict::kUnknown};
  if (const auto sent = inherited_.extract(caller.request)) {
    expected = inherited_.empty() ? std::move(inherited_expected_) : inherited_expected_;
    change = begin_change(sent.mapped(), request.ino, expected);
    d_.reply_cache.record_forwarded(caller, change->id, written);
    d_.reply_cache.note_replayed(caller.request);
  } else {
    if (!route || !commit_own_steps() || busy_slots_.all()) return Outcome();
    std::uint64_t slot = 0;
    while (busy_slots_[slot]) ++slot;
    request.id = ((d_.generation << kSerialBits) + ++serial_) * meta::kReceiptSlots + slot;
    change = begin_change(request.id, request.ino, expected);
    d_.reply_cache.record_forwarded(caller, request.id, written);
    reply = send_patiently(*route, request, /*is_current=*/false);
    wanted = reply.wanted;
    unanswered_ += reply.verdict == Verdict::kUnknown;
  }
  if (reply.verdict != Verdict::kUnknown)
    end_change(change, reply.verdict == Verdict::kDone ? Outcome(std::move(reply)) : Outcome());
  Result<Outcome> outcome = change->outcome ? *change->outcome : resolve(change, request);
  if (outcome && !*outcome) d_.reply_cache.reply_sent(caller.request);
  // The next epoch fails the request if it is journaled, and would otherwise execute it.
  if (!outcome && outcome.error() == Reason::kFenced && !d_.reply_cache.is_journaled())
    return Reason::kIo;
  return outcome;
}

std::shared_ptr<Forwarder::Change> Forwarder::begin_change(std::uint64_t id, Ino ino,
                                                           Registrations::Expected expected) {
  auto change = std::make_shared<Change>(busy_slots_, id);
  used_slots_ |= busy_slots_;
  change->ino = ino;
  change->expected = std::move(expected);
  changes_.insert(change);
  return change;
}

void Forwarder::end_change(const std::shared_ptr<Change>& change, Result<Outcome> outcome) {
  change->outcome = std::move(outcome);
  change->expected.reset();
  changes_.erase(change);
  ended_.notify_all();
}

// The search goes on in the background if the caller is killed or its soft timeout expires.
Result<Forwarder::Outcome> Forwarder::resolve(const std::shared_ptr<Change>& change,
                                              const Request& request) {
  // A previous process may have sent a rename to the serving node of either directory.
  const Ino other = request.kind == Kind::kMove ? request.other : Ino{};
  d_.lifecycle.spawn([this, change, changed = request.ino, other] {
    end_change(change, read_receipt(change->id, changed, other));
  });
  const rt::WaitScope wait_scope(rt::WaitCause::kLock);
  while (
      !ended_.wait_until(rt::now() + kOutcomePoll, [&] { return change->outcome.has_value(); })) {
    const Result<void> patient = rt::cancelled() ? Reason::kInterrupted : d_.lease.wait();
    if (patient || change->outcome) continue;
    change->caller = nullptr;
    return patient.error();
  }
  return *change->outcome;
}

Result<void> Forwarder::await_lock(Ino ino, LockMode mode) {
  const auto lock = [ino, mode](Attempt& a) -> Result<void> {
    const bool held = ino.is_directory() ? a.names(ino.family(), mode) != nullptr
                                         : a.file(ino.family(), ino.index(), mode) != nullptr;
    return held ? Result<void>{} : Reason::kRetry;
  };
  for (;;) {
    Result<void> locked = d_.runner.run(Access::kRead, lock);
    if (locked || locked.error() != Reason::kTimeout) return locked;
  }
}

Result<Forwarder::Outcome> Forwarder::read_receipt(std::uint64_t id, Ino changed, Ino other) {
  if (other != Ino{}) ETCFS_CHECK(await_lock(other, LockMode::kExclusive));
  // The directory's lock proves that the tenure is over, and after that the file's lock proves that
  // the write has ended. One request for both would block the directory while the file is stuck.
  ETCFS_CHECK(await_lock(Ino(changed.family(), 0),
                         changed.is_directory() ? LockMode::kExclusive : LockMode::kShared));
  if (!changed.is_directory()) ETCFS_CHECK(await_lock(changed, LockMode::kExclusive));
  const meta::ReceiptKey key{d_.guard.node(), d_.guard.epoch(), id % meta::kReceiptSlots};
  ETCFS_TRY(const auto stored, d_.reader.range({.key = meta::receipt_key(d_.keys, key)}));
  // The scrubber deletes the receipts of an ended epoch, so the read must lie within the lease.
  ETCFS_CHECK(d_.lease.wait());
  if (stored.kvs.empty()) return Outcome();
  ETCFS_TRY(const meta::Receipt receipt, meta::decode_receipt(stored.kvs[0].value));
  if (receipt.id != id || receipt.state == meta::Receipt::State::kAccepted) return Outcome();
  if (receipt.state == meta::Receipt::State::kComplete)
    return Outcome(Reply{.attributes = {.ino = receipt.ino}, .offset = receipt.offset});
  ETCFS_LOG_WARN("a forwarded write fails: the node that executed it has stored only a part",
                 log::field("ino", changed.v), log::field("node", receipt.holder));
  return Reason::kIo;
}

bool Forwarder::has_abandoned(Ino file) const {
  const bool all = file == Ino{};
  // The kernel's request of a dying caller is answered without change().
  if (all && !inherited_.empty() && rt::now() < inherited_valid_until_) return true;
  return std::ranges::any_of(changes_, [&](const std::shared_ptr<Change>& change) {
    return (all || change->ino == file) && (!change->caller || rt::cancelled(change->caller));
  });
}

Result<void> Forwarder::await_abandoned(Ino file) {
  const auto settled = [&] { return !has_abandoned(file); };
  if (settled()) return {};
  while (!ended_.wait_until(rt::now() + kOutcomePoll, settled)) {
    const Result<void> renewed = d_.lease.wait();
    if (!renewed && renewed.error() == Reason::kTimeout) return renewed;
  }
  return {};
}

void Forwarder::inherit(const std::vector<Effect>& effects) {
  for (const Effect& effect : effects) {
    if (!effect.is_forwarded()) continue;
    inherited_.emplace(effect.request, effect.value);
    busy_slots_.set(effect.value % meta::kReceiptSlots);
  }
  if (inherited_.empty()) return;
  inherited_valid_until_ = rt::now() + d_.request_lifetime;
  inherited_expected_ =
      std::make_shared<Registrations::Expectation>(d_.registrations, ForwardingMarks::kAnyFamily);
  d_.lifecycle.spawn([this] {
    d_.lifecycle.sleep_for(kReplayPatience);
    inherited_expected_.reset();
  });
}

// The scrubber deletes the receipts that remain, and those of a node that dies.
void Forwarder::stop() {
  inherited_expected_.reset();
  if (d_.stream.fenced()) return;
  for (std::uint64_t slot = 0; slot < meta::kReceiptSlots; ++slot) {
    if (!used_slots_[slot] || busy_slots_[slot]) continue;
    meta::Step step;
    step.erase(meta::receipt_key(d_.keys, {d_.guard.node(), d_.guard.epoch(), slot}));
    d_.stream.append(std::move(step));
  }
}

}  // namespace etcfs::fs::forward
