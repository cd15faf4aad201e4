// How the flusher works: gather() waits for company, only briefly where somebody waits for a
// commit, send() commits the longest prefix of steps that fits, and what did not certainly happen
// stays at the head of the queue. There is no record of tries: whatever answers says how far
// seq/<node> has come, and that alone pops steps (commit_to). A stale try can therefore arrive at
// any time without harm: either its compare of seq fails, or it carries exactly the next steps and
// our own next try learns so by its own compare.
//
// seq/<node> is absent until the first commit; absent and zero mean the same.
#include "meta/commit_stream.h"

#include <algorithm>

#include "base/assert.h"
#include "base/log.h"
#include "base/metrics.h"
#include "meta/budget/budget.h"
#include "meta/commit_batch.h"
#include "meta/commit_speed.h"
#include "meta/group_commit.h"
#include "meta/schema/records.h"
#include "rt/cancel.h"
#include "rt/wait_account.h"

namespace etcfs::meta {
namespace {

using log::field;

// What an etcd leader had taken when it died is never answered; the next one is there after 1 to 2
// s.
constexpr Nanos kPatience = 2s;                   // with a transaction; more where they take long
constexpr Nanos kFirstLook = 1s, kLastLook = 5s;  // for an answer to whether it was applied
constexpr Nanos kGather = 50ms;  // steps that nobody waits for may wait for company this long
constexpr Nanos kFirstBackoff = 5ms, kLastBackoff = 1s, kSlowRetry = 500ms;
constexpr std::size_t kFixedOps = 3;  // two compares, the put of seq

}  // namespace

struct CommitStream::Impl {
  struct Queued {
    Step step;
    std::size_t bytes;
    Time appended = rt::now();
  };

  Impl(Kv& kv_in, const Keys& keys, const Guard& guard_in, Limits limits_in)
      : kv(kv_in), guard(guard_in), limits(limits_in), seq_key(keys.seq(guard_in.node())) {
    ETCFS_ASSERT(limits.txn_ops > kFixedOps);
    room = {limits.txn_ops - kFixedOps, limits.txn_bytes};
  }

  // The flusher's parts; all but full() and hurry() block or call back.
  void run();
  void gather();
  void wait_for_company();
  void send();
  void not_applied(const TxnReply& reply);
  void refused(Reason reason);
  void resolve();
  void settle(const std::vector<OpReply>& ops, bool progress_expected);
  void commit_to(StepNo step);
  void fence(const char* why);
  void back_off(Nanos& pause);
  void lose(const Step& step) {
    for (const Mutation& m : step.mutations) lose(m.key);
  }
  void lose(const std::string& key) {
    if (!key.empty() && key != seq_key) lost_keys.push_back(key);  // empty: it is in `txn`
  }
  void lose_in_flight();

  std::size_t queue_cap() const { return std::min(limits.queued_steps, speed.queue_length()); }
  bool full() const { return queue.size() >= queue_cap() || queued_bytes >= limits.queued_bytes; }
  bool urgent() const { return waiting > 0 || stopping || full() || batch_full; }
  CommitBatch::Room allowed() const { return {room.ops, std::min(room.bytes, kv.batch_bytes())}; }
  void hurry() {
    if (gathering) hurry_cond.notify_one();
  }

  // set once
  Kv& kv;
  const Guard& guard;
  const Limits limits;
  const std::string seq_key;
  std::vector<std::function<void()>> fenced_fns;
  std::optional<rt::Group> group;
  StepKeeper* keeper = nullptr;
  Budget* budget = nullptr;

  std::deque<Queued> queue;  // steps committed + 1 … appended
  std::size_t queued_bytes = 0;
  StepNo committed, appended, sent;  // sent: the highest number that was ever in a transaction
  StepNo of_operations;
  Revision known_revision;
  CommitSpeed speed;
  CommitBatch::Room room;  // shrinks when the server refuses
  CommitBatch batch;
  Txn txn;  // kept for its capacity
  Time last_sent{};
  bool sending = false;  // from last_sent until the outcome is known
  Nanos patience = kPatience;
  std::size_t waiting = 0;  // fibers that wait for a commit
  GroupCommit company;
  bool gathering = false, batch_full = false, stopping = false, ended = true, is_fenced = false;
  bool in_flight = false;  // `txn` has the keys and values of the batch
  bool full_logged = false, history_lost = false;
  std::vector<std::string> lost_keys;
  std::deque<Queued> lost_steps;  // steps committed + 1 … appended, once fenced
  rt::Condition work_cond, hurry_cond, committed_cond, room_cond, ended_cond;
  Counters counters;
};

void CommitStream::Impl::run() {
  while (true) {
    work_cond.wait([&] { return !queue.empty() || stopping || is_fenced; });
    if (queue.empty()) break;
    gather();
    sending = true;
    if (!is_fenced) send();
    sending = false;
    if (is_fenced) break;
  }
  ended = true;
  ended_cond.notify_all();
}

// Fills the batch from the head of the queue; append() goes on with it while `gathering`.
void CommitStream::Impl::gather() {
  rt::yield();  // whoever is ready now may still add to the batch
  batch.clear();
  batch_full = false;
  for (Queued& q : queue)
    if ((batch_full = !batch.add(q.step, allowed()))) break;
  gathering = true;
  const Time until = last_sent + kGather;
  while (!urgent() && rt::now() < until)
    if (!hurry_cond.wait_until(until)) break;
  if (waiting > 0) wait_for_company();
  gathering = false;
}

void CommitStream::Impl::wait_for_company() {
  const Nanos patience = company.patience(waiting);
  if (patience == Nanos::zero()) return;
  const std::size_t before = waiting;
  const Time until = rt::now() + patience;
  while (!company.complete(waiting) && !stopping && !full() && !batch_full && !is_fenced)
    if (!hurry_cond.wait_until(until)) break;
  company.waited(waiting > before);
}

void CommitStream::Impl::send() {
  const StepNo last{committed.v + batch.steps()};
  sent = std::max(sent, last);
  txn.compares.clear();
  txn.success.clear();
  txn.failure.clear();
  txn.compares.push_back(guard.compare());
  Compare in_order;
  in_order.key = seq_key;
  if (committed.v == 0) {
    in_order.target = Compare::Target::kVersion;  // == 0: absent
  } else {
    in_order.target = Compare::Target::kValue;
    in_order.value = encode_sequence(committed);
  }
  txn.compares.push_back(std::move(in_order));
  batch.move_into(txn.success);
  txn.success.emplace_back(PutOp{seq_key, encode_sequence(last), 0});
  txn.failure.emplace_back(guard.read());
  txn.failure.emplace_back(RangeOp{seq_key, {}});

  if (keeper) keeper->sending();
  const Time begin = rt::now();
  last_sent = begin;
  in_flight = true;
  TxnOutcome outcome = kv.txn(txn, begin + patience);
  const Nanos took = rt::now() - begin;
  speed.await_postponement();
  in_flight = false;
  ++counters.transactions;
  metrics::observe(metrics::Histogram::kEtcdTransaction, took);
  if (is_fenced) {  // by fence_now(): whatever became of it, nobody may be told any more
    batch.move_back(txn.success);
    return batch.clear();
  }
  if (outcome.done() && outcome.reply.succeeded) {
    counters.mutations += batch.ops();
    counters.folded += batch.folded();
    speed.note_commit(batch.steps(), took);
    company.committed(waiting, took);
    patience = std::max<Nanos>(kPatience, 3 * took);
    full_logged = false;
    known_revision = outcome.reply.revision;
    commit_to(last);
    return;
  }
  batch.move_back(txn.success);
  switch (outcome.kind) {
    case TxnOutcome::Kind::kDone:
      return settle(outcome.reply.ops, true);
    case TxnOutcome::Kind::kRefused:
      return refused(outcome.reason);
    case TxnOutcome::Kind::kUnknown:
      if (outcome.reason == Reason::kMetadataFull) {
        refused(outcome.reason);
        return resolve();
      }
      ++counters.unknown;
      patience = std::min<Nanos>(patience * 2, 4 * kPatience);
      return resolve();
  }
}

// etcd has answered the batch with an error.
void CommitStream::Impl::refused(Reason reason) {
  const bool too_many = reason == Reason::kTooManyOps;
  if (too_many && batch.steps() > 1) {
    room.ops = std::max<std::size_t>(1, std::min(room.ops, batch.ops()) / 2);
    room.bytes = std::max<std::size_t>(1, std::min(room.bytes, batch.bytes()) / 2);
    ETCFS_LOG_WARN("etcd refused a batch as too large; retrying with smaller batches",
                   field("ops", batch.ops()), field("bytes", batch.bytes()));
    return;
  }
  if (!std::exchange(full_logged, true)) {
    if (too_many)  // a step did fit when we asked: etcd has been started anew, with a lower limit
      ETCFS_LOG_ERROR(
          "etcd allows fewer operations in a transaction than before: nothing commits until it is "
          "started with a higher --max-txn-ops",
          field("needed", txn.success.size()));
    else
      ETCFS_LOG_WARN("etcd refuses commits; retrying", field("reason", reason_name(reason)),
                     field("queued_steps", queue.size()));
  }
  Nanos pause = kSlowRetry;
  back_off(pause);
}

// The transaction may have been applied, or may still be. Only an answer ends this.
void CommitStream::Impl::resolve() {
  Txn read;
  read.success.emplace_back(guard.read());
  read.success.emplace_back(RangeOp{seq_key, {}});
  Nanos pause = kFirstBackoff;
  for (Nanos look = kFirstLook;; look = std::min<Nanos>(look * 2, kLastLook)) {
    TxnOutcome outcome = kv.txn(read, rt::now() + look);
    speed.await_postponement();
    if (is_fenced) return;
    if (outcome.done()) return settle(outcome.reply.ops, false);
    back_off(pause);
  }
}

// ops: the answers to guard.read() and the read of seq. progress_expected: the compares failed, so
// one of the two must have moved.
void CommitStream::Impl::settle(const std::vector<OpReply>& ops, bool progress_expected) {
  const auto* epochs = ops.size() == 2 ? std::get_if<RangeReply>(&ops[0].v) : nullptr;
  const auto* seqs = ops.size() == 2 ? std::get_if<RangeReply>(&ops[1].v) : nullptr;
  if (!epochs || !seqs) return fence("etcd's answer is malformed");
  if (epochs->kvs.empty()) return fence("the epoch is gone from etcd");
  const Result<Epoch> epoch = decode_epoch(epochs->kvs[0].value);
  if (!epoch) return fence("the epoch in etcd does not decode");
  if (!guard.holds(*epochs)) return fence(nullptr);
  StepNo seq{0};
  if (!seqs->kvs.empty()) {
    const Result<StepNo> got = decode_sequence(seqs->kvs[0].value);
    if (!got) return fence("the sequence number in etcd does not decode");
    seq = *got;
  }
  // Beyond what was sent: a copy of this node commits under its epoch. Behind: etcd lost commits.
  if (seq > sent) return fence("another process commits under this node's epoch");
  if (seq < committed || (progress_expected && seq == committed)) {
    history_lost = true;
    return fence("etcd has lost committed data");
  }
  commit_to(seq);
}

void CommitStream::Impl::commit_to(StepNo step) {
  ETCFS_ASSERT(step.v - committed.v <= queue.size());
  while (committed < step) {
    Queued q = std::move(queue.front());
    queue.pop_front();
    queued_bytes -= q.bytes;
    ++committed.v;
    ++counters.steps;
    const rt::NoBlockScope no_block;
    if (q.step.on_commit) q.step.on_commit();
  }
  if (keeper) keeper->committed(committed);
  if (committed_cond.has_waiters()) committed_cond.notify_all();
  if (room_cond.has_waiters() && !full()) room_cond.notify_all();
}

// `why` is null when another node has raised our epoch, which membership reports.
void CommitStream::Impl::fence(const char* why) {
  if (why)
    ETCFS_LOG_ERROR("cannot commit to etcd in this epoch any more", field("why", why),
                    field("node", guard.node()), field("committed", committed.v));
  else
    ETCFS_LOG_WARN("fenced: the commit stream stops", field("node", guard.node()),
                   field("epoch", guard.epoch().v), field("uncommitted_steps", queue.size()));
  is_fenced = true;
  gathering = false;
  if (in_flight)
    lose_in_flight();
  else
    batch.clear();
  for (Queued& q : queue) {
    lose(q.step);
    q.step.on_commit = nullptr;
  }
  lost_steps.swap(queue);  // the batch in flight still points to them
  queued_bytes = 0;
  work_cond.notify_all();
  hurry_cond.notify_all();
  committed_cond.notify_all();
  room_cond.notify_all();
  const rt::NoBlockScope no_block;
  auto fns = std::move(fenced_fns);
  for (auto& fn : fns) fn();
}

// Whether it was applied nobody will learn any more.
void CommitStream::Impl::lose_in_flight() {
  for (const KvOp& op : txn.success) {
    if (const auto* put = std::get_if<PutOp>(&op))
      lose(put->key);
    else if (const auto* erase = std::get_if<DeleteOp>(&op))
      lose(erase->key);
  }
}

void CommitStream::Impl::back_off(Nanos& pause) {
  const auto half = static_cast<std::uint64_t>(pause.count() / 2);
  rt::sleep_for(Nanos(half + rt::Runtime::current().random_below(half + 1)));
  pause = std::min<Nanos>(pause * 2, kLastBackoff);
}

CommitStream::CommitStream(Kv& kv, const Keys& keys, const Guard& guard, Limits limits,
                           Budget* budget)
    : impl_(std::make_unique<Impl>(kv, keys, guard, limits)) {
  impl_->budget = budget;
}

// Without stop() this is a crash: what is queued is lost.
CommitStream::~CommitStream() {
  if (impl_->group) impl_->group->kill();
}

void CommitStream::keep_steps(StepKeeper& keeper) { impl_->keeper = &keeper; }

void CommitStream::start(StepNo last_committed, StepNo sent) {
  Impl& s = *impl_;
  ETCFS_ASSERT(!s.group);
  s.committed = s.appended = last_committed;
  s.sent = std::max(last_committed, sent);
  s.ended = false;
  s.group.emplace(rt::Runtime::current(), "commit");
  s.group->spawn([&s] { s.run(); });
}

void CommitStream::fence_now() {
  if (!impl_->is_fenced) impl_->fence(nullptr);
}

void CommitStream::stop() {
  Impl& s = *impl_;
  s.stopping = true;
  s.work_cond.notify_all();
  s.hurry_cond.notify_all();
  s.room_cond.notify_all();
  s.ended_cond.wait([&] { return s.ended; });
}

Result<void> CommitStream::wait_room(Work work) {
  rt::assert_in_fiber();
  Impl& s = *impl_;
  for (const Time since = rt::now();;) {
    if (s.is_fenced) return Reason::kFenced;
    if (s.stopping) return Reason::kShutdown;
    if (s.budget && s.budget->refuses(work)) return Reason::kMetadataFull;
    if (s.budget && !s.budget->admits(work, s.queued_bytes)) {
      if (s.budget->abandons(work)) return Reason::kShutdown;
      if (work < Work::kAccepted && rt::cancelled()) return Reason::kInterrupted;
      s.budget->wait_for_change(since);
      continue;
    }
    if (!s.full()) return {};
    s.hurry();
    const rt::WaitScope wait_scope(rt::WaitCause::kCommit);
    s.room_cond.wait();
  }
}

StepNo CommitStream::append(Step step) {
  Impl& s = *impl_;
  ++s.appended.v;
  if (!step.housekeeping) s.of_operations = s.appended;
  if (s.is_fenced) {
    s.lose(step);
    step.on_commit = nullptr;
    s.lost_steps.push_back({std::move(step), 0});
    return s.appended;
  }
  ETCFS_ASSERT(s.group && !s.ended);
  const std::size_t ops = step.mutations.size() + CommitBatch::conditional_ops(step);
  ETCFS_ASSERT(ops + kFixedOps <= s.limits.txn_ops);
  const std::size_t bytes = CommitBatch::cost(step);
  ETCFS_ASSERT(bytes <= s.limits.txn_bytes);
  s.queued_bytes += bytes;
  if (s.keeper) s.keeper->appended(s.appended, step);
  s.queue.push_back({std::move(step), bytes});
  if (s.queue.size() == 1) s.work_cond.notify_one();
  if (s.gathering) {
    if (!s.batch_full) s.batch_full = !s.batch.add(s.queue.back().step, s.allowed());
    if (s.urgent()) s.hurry();
  }
  return s.appended;
}

Result<void> CommitStream::wait_committed(StepNo step) {
  rt::assert_in_fiber();
  struct Waiting {
    std::size_t& n;
    explicit Waiting(std::size_t& count) : n(count) { ++n; }
    ~Waiting() { --n; }
  };
  Impl& s = *impl_;
  ETCFS_ASSERT(step <= s.appended);
  if (step <= s.committed) return {};
  Waiting waiting(s.waiting);
  s.hurry();
  const rt::WaitScope wait_scope(rt::WaitCause::kCommit);
  s.committed_cond.wait([&] { return s.is_fenced || step <= s.committed; });
  if (step <= s.committed) return {};
  return Reason::kFenced;
}

Time CommitStream::postpone_commits(Time wanted) {
  return impl_->speed.postpone(wanted, impl_->sending ? impl_->last_sent : rt::now());
}

Nanos CommitStream::latency() const { return impl_->speed.latency(); }

StepNo CommitStream::last_appended() const { return impl_->appended; }
StepNo CommitStream::last_of_operations() const { return impl_->of_operations; }
StepNo CommitStream::last_committed() const { return impl_->committed; }
const std::vector<std::string>& CommitStream::lost_keys() const { return impl_->lost_keys; }
std::vector<KeptStep> CommitStream::take_lost_steps() {
  Impl& s = *impl_;
  ETCFS_ASSERT(s.ended);
  std::vector<KeptStep> out;
  for (Impl::Queued& q : std::exchange(s.lost_steps, {}))
    out.push_back({StepNo{s.committed.v + out.size() + 1}, std::move(q.step), q.appended});
  return out;
}
Revision CommitStream::known_revision() const { return impl_->known_revision; }
bool CommitStream::fenced() const { return impl_->is_fenced; }
bool CommitStream::history_lost() const { return impl_->history_lost; }
void CommitStream::on_fenced(std::function<void()> fn) {
  if (impl_->is_fenced) return fn();
  impl_->fenced_fns.push_back(std::move(fn));
}
const CommitStream::Counters& CommitStream::counters() const { return impl_->counters; }
const CommitStream::Limits& CommitStream::limits() const { return impl_->limits; }

}  // namespace etcfs::meta
