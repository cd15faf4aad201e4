#include "fs/advisory/lock_key.h"

#include "base/log.h"
#include "fs/advisory/lock_file.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kTxnDeadline = 10s;
constexpr Nanos kPause = 20ms;
}  // namespace

std::string LockKey::name() const { return d_.keys.plock(file_.ino); }

Result<bool> LockKey::read() {
  meta::Txn txn;
  txn.success.emplace_back(d_.guard.read());
  txn.success.emplace_back(meta::RangeOp{name()});
  for (const std::uint64_t era = file_.era();;) {
    ETCFS_CHECK(d_.node.going());
    const meta::TxnOutcome outcome = d_.kv.txn(txn, rt::now() + kTxnDeadline);
    if (file_.era() != era) return true;
    if (outcome.done()) return take_answer(outcome.reply);
    rt::sleep_for(kPause);
  }
}

Result<void> LockKey::await_published() {
  if (published_) ETCFS_CHECK(d_.stream.sync());
  published_ = false;
  return {};
}

Result<void> LockKey::make_current(bool in_doubt) {
  ETCFS_CHECK(await_published());
  const Family f = file_.ino.family();
  const auto has_it = [&] { return d_.node.family_lock(file_.ino) != LockMode::kNone; };
  const FamilyState* before = has_it() ? d_.cache.find_family(f) : nullptr;
  const std::uint64_t began = next_generation();
  ETCFS_TRY(const bool found, read());
  if (found) return {};
  // No other node can have put the key since, as long as this one holds the family.
  FamilyState* fam = d_.cache.find_family(f);
  if (before && fam == before && !fam->files.has_moved(file_.ino.index(), began) && has_it())
    fam->peers.erase_lock_list(file_.ino);
  return gone(in_doubt);
}

// The failure branch has the read, so a miss costs only one more try.
Result<LockKey::Sent> LockKey::send(const AdvisoryLocks* next) {
  const std::string key = name();
  meta::Txn txn;
  txn.compares.push_back(d_.guard.compare());
  txn.compares.push_back(
      {.target = meta::Compare::Target::kModRevision, .key = key, .number = revision_.v});
  if (next) {
    own_value_ = meta::encode(*next);
    txn.success.emplace_back(meta::PutOp{key, own_value_});
  } else {
    txn.success.emplace_back(meta::DeleteOp{key, {}});
  }
  txn.failure.emplace_back(d_.guard.read());
  txn.failure.emplace_back(meta::RangeOp{key});
  const meta::TxnOutcome outcome = d_.kv.txn(txn, rt::now() + kTxnDeadline);
  if (outcome.reason == Reason::kMetadataFull) rt::sleep_for(4 * kPause);  // the alarm lasts
  if (outcome.kind == meta::TxnOutcome::Kind::kUnknown) return Sent::kUnknown;
  if (!outcome.done()) {
    ETCFS_LOG_WARN("etcd refuses a change of advisory locks", log::field("ino", file_.ino.v),
                   log::field("reason", reason_name(outcome.reason)));
    return outcome.reason;
  }
  if (!outcome.reply.succeeded) {
    ETCFS_TRY(const bool found, take_answer(outcome.reply));
    return found ? Sent::kMoved : Sent::kGone;
  }
  const Revision at = outcome.reply.revision;
  if (!next) {
    floor_ = at;
    return Sent::kDone;
  }
  if (at > revision_) {  // else a watch was faster
    file_.list = *next;
    revision_ = at;
    file_.changed.notify_all();
  }
  uses_++;
  return Sent::kDone;
}

Result<void> LockKey::replace(const AdvisoryLocks& next) {
  if (!stale()) {
    const meta::Txn swap{.compares = {{.key = name(), .number = revision_.v}},
                         .success = {meta::PutOp{name(), meta::encode(next)}}};
    const StepNo step = d_.stream.append({.conditional = {std::make_shared<meta::Txn>(swap)}});
    ETCFS_CHECK(d_.stream.wait_committed(step));
  }
  return make_current();
}

Result<void> LockKey::create_empty() {
  const meta::Txn txn{
      .compares = {d_.guard.compare(), {.target = meta::Compare::Target::kVersion, .key = name()}},
      .success = {meta::PutOp{name(), meta::encode(AdvisoryLocks{})}}};
  const meta::TxnOutcome outcome = d_.kv.txn(txn, rt::now() + kTxnDeadline);
  if (outcome.done() || outcome.kind == meta::TxnOutcome::Kind::kUnknown) return {};
  return Reason::kNoLocks;
}

// No node deletes a key with an entry of another one, so an entry in doubt was not there.
Result<void> LockKey::gone(bool in_doubt) {
  const Custody& custody = file_.custody;
  if (!in_doubt && !custody.delegation() && !custody.release() && d_.node.owns(file_.list)) {
    ETCFS_LOG_ERROR("the etcd record of this node's advisory locks on a file is missing",
                    log::field("ino", file_.ino.v));
    return Reason::kCorrupt;
  }
  file_.set_mode(LockFile::Mode::kUnknown);
  file_.list = {};
  invalidate();
  file_.changed.notify_all();
  file_.attend.notify_all();
  return Reason::kRetry;
}

meta::RecoveringWatch LockKey::watch(const std::uint64_t& era) {
  const auto on_batch = [this, &era](const meta::WatchBatch& batch) {
    if (file_.era() != era || !file_.in_key()) return;
    for (const meta::WatchEvent& event : batch.events) {
      if (event.type == meta::WatchEvent::Type::kPut) {
        (void)adopt(event.kv);
      } else if (event.kv.mod_revision > std::max(revision_, floor_)) {
        floor_ = event.kv.mod_revision;
        invalidate();
        file_.attend.notify_all();
      }
    }
  };
  return {d_.kv, name(), {}, on_batch, [this] { file_.attend.notify_all(); }};
}

meta::Mutation LockKey::publish(const AdvisoryLocks& value) {
  file_.set_mode(LockFile::Mode::kShared);
  invalidate();
  published_ = true;
  own_value_ = meta::encode(value);
  last_foreign_ = file_.last_used = rt::now();
  uses_ = 0;
  file_.changed.notify_all();
  return {name(), own_value_};
}

StepNo LockKey::append_put(bool if_exists) {
  const auto op = if_exists ? meta::Compare::Op::kGreater : meta::Compare::Op::kEqual;
  const meta::Txn put{
      .compares = {{.target = meta::Compare::Target::kVersion, .op = op, .key = name()}},
      .success = {meta::PutOp{name(), own_value_}}};
  return d_.stream.append({.conditional = {std::make_shared<meta::Txn>(put)}});
}

StepNo LockKey::append_delete() {
  const StepNo step = d_.stream.append({.mutations = {{name(), std::nullopt}}});
  d_.cache.family(file_.ino.family()).peers.erase_lock_list(file_.ino);
  invalidate();
  return step;
}

void LockKey::reset() {
  invalidate();
  published_ = false;
  last_foreign_ = rt::now();
}

// Of a transaction that has read the epoch and the key. False: there is no key.
Result<bool> LockKey::take_answer(const meta::TxnReply& reply) {
  if (reply.ops.size() != 2) return Reason::kCorrupt;
  const auto* epoch = std::get_if<meta::RangeReply>(&reply.ops[0].v);
  const auto* key = std::get_if<meta::RangeReply>(&reply.ops[1].v);
  if (!epoch || !key) return Reason::kCorrupt;
  if (!d_.guard.holds(*epoch)) {
    d_.stream.fence_now();
    return Reason::kFenced;
  }
  last_read_ = rt::now();
  if (key->kvs.empty()) {
    floor_ = std::max(floor_, reply.revision);
    return false;
  }
  ETCFS_CHECK(adopt(key->kvs[0]));
  return true;
}

// The copy never moves to an older revision.
Result<void> LockKey::adopt(const meta::KeyValue& kv) {
  if (file_.local() || file_.served() || kv.mod_revision <= std::max(revision_, floor_)) return {};
  auto list = meta::decode_advisory(kv.value);
  if (!list) {
    d_.damage.report(kv.key, "invalid advisory locks", file_.ino);
    return list.error();
  }
  if (kv.value != own_value_) {
    last_foreign_ = rt::now();
    uses_ = 0;
  }
  file_.set_mode(LockFile::Mode::kShared);
  const std::optional<meta::Delegation> master = list->master;
  if (!file_.custody.continues_under(master, d_.node.self()))
    file_.list = master ? entries_of(*list, d_.node.self()) : *list;
  delegated_ = master ? std::optional(std::move(*list)) : std::nullopt;
  revision_ = kv.mod_revision;
  file_.changed.notify_all();
  return {};
}

}  // namespace etcfs::fs
