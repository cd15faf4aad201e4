// The list in plock/<ino>. A change is tried at once on what is remembered of the key: compared
// with its mod_revision, with the read in the failure branch, so that a miss costs one more try.
// What needs no change is answered from the memory only where that cannot be wrong: what we have,
// never what others have.
//
// After an unknown outcome the key is read. While its revision has not moved the old change may be
// applied yet; so the same is sent again, until a definite answer or a moved revision decides.
#include "base/log.h"
#include "fs/advisory/advisory_turn.h"

namespace etcfs::fs {
namespace {
constexpr Nanos kTxnDeadline = std::chrono::seconds(10);
constexpr Nanos kPause = std::chrono::milliseconds(20);
}  // namespace

Result<LockOutcome> Advisory::change_key(File& file, const Edit& edit, Refusal refusal) {
  const Turn turn(file);
  bool certain = false;  // the list was the key's at some moment since the call
  Revision doubtful;     // a change of what stood there may be applied yet
  bool in_doubt = false;
  for (;;) {
    ETCFS_CHECK(going());
    if (file.mode != Mode::kShared) return Reason::kRetry;
    if (file.revision.v == 0) {
      ETCFS_CHECK(make_current(file, in_doubt));
      certain = true;
    }
    if (file.delegated) return Reason::kRetry;
    in_doubt = file.revision == doubtful;
    AdvisoryLocks next = file.list;
    const auto orphans = std::erase_if(next.waiting, [this](const auto& w) { return orphaned(w); });
    if (drop_dead(next, [this](const NodeName& n, Epoch e) { return current(n, e); }) ||
        orphans > 0)
      grant(next);
    const LockOutcome outcome = edit(next);
    keep_uncontested(
        next, file.list, [this](const AdvisoryLock& l) { return of_fenced_node(l); },
        outcome.found_free);
    file.last_used = rt::now();
    if (next == file.list && file.revision != doubtful) {
      const bool refused = outcome.result == Locked::kRefused || outcome.result == Locked::kNoRoom;
      follow_in_background(file);
      if (certain || !(refused || outcome.found_free)) return outcome;
      ETCFS_CHECK(make_current(file));
      certain = true;
      continue;
    }
    const Revision at = file.revision;
    next.unchanged_since = {};
    const auto sent = send(file, &next);
    if (!sent) {
      if (sent.error() == Reason::kFenced || sent.error() == Reason::kCorrupt) return sent.error();
      if (refusal == Refusal::kIsAnError && file.revision != doubtful) return Reason::kNoLocks;
      rt::sleep_for(5 * kPause);
      continue;
    }
    switch (*sent) {
      case Sent::kDone:
        file.uses++;
        activity_.note_change(file.ino.family(), rt::now());
        follow_in_background(file);
        return outcome;
      case Sent::kMoved:
        certain = true;
        break;
      case Sent::kGone:
        return gone(file, in_doubt).error();
      case Sent::kUnknown:
        doubtful = at;
        in_doubt = true;
        rt::sleep_for(kPause);
        ETCFS_CHECK(make_current(file, in_doubt));
        certain = true;
    }
  }
}

// The file's turn is ours.
Result<void> Advisory::make_current(File& file, bool in_doubt) {
  if (file.published) {
    ETCFS_CHECK(d_.stream.sync());
    file.published = false;
  }
  const Family f = file.ino.family();
  const auto has_it = [&] { return held(file) != LockMode::kNone; };
  const FamilyState* before = has_it() ? d_.cache.find_family(f) : nullptr;
  const std::uint64_t began = next_generation();
  ETCFS_TRY(const bool found, read_key(file));
  if (found) return {};
  // Nobody else can have put it since, as long as we hold the family.
  FamilyState* fam = d_.cache.find_family(f);
  if (before && fam == before && !fam->files.has_moved(file.ino.index(), began) && has_it())
    fam->peers.erase_lock_list(file.ino);
  return gone(file, in_doubt);
}

Result<void> Advisory::swap_key(File& file, const AdvisoryLocks& next) {
  if (file.revision != Revision{}) {
    const std::string key = d_.keys.plock(file.ino);
    const meta::Txn swap{.compares = {{.key = key, .number = file.revision.v}},
                         .success = {meta::PutOp{key, meta::encode(next)}}};
    const StepNo step = d_.stream.append({.conditional = {std::make_shared<meta::Txn>(swap)}});
    ETCFS_CHECK(d_.stream.wait_committed(step));
  }
  return make_current(file);
}

// Deleted by a holder of X: where the list is now has to be found out again. Nobody deletes a key
// with something of ours in it; where we do not know what we have there, it is nothing.
Result<void> Advisory::gone(File& file, bool in_doubt) {
  if (!in_doubt && !file.delegation && !file.release && owns(file.list)) {
    ETCFS_LOG_ERROR("the etcd record of this node's advisory locks on a file is missing",
                    log::field("ino", file.ino.v));
    return Reason::kCorrupt;
  }
  set_mode(file, Mode::kUnknown);
  file.list = {};
  file.revision = {};
  file.changed.notify_all();
  file.attend.notify_all();
  return Reason::kRetry;
}

Result<Advisory::Sent> Advisory::send(File& file, const AdvisoryLocks* next) {
  const std::string key = d_.keys.plock(file.ino);
  meta::Txn txn;
  txn.compares.push_back(d_.guard.compare());
  txn.compares.push_back(
      {.target = meta::Compare::Target::kModRevision, .key = key, .number = file.revision.v});
  if (next) {
    file.own_value = meta::encode(*next);
    txn.success.emplace_back(meta::PutOp{key, file.own_value});
  } else {
    txn.success.emplace_back(meta::DeleteOp{key, {}});
  }
  txn.failure.emplace_back(d_.guard.read());
  txn.failure.emplace_back(meta::RangeOp{key});
  const meta::TxnOutcome outcome = d_.kv.txn(txn, rt::now() + kTxnDeadline);
  if (outcome.reason == Reason::kMetadataFull) rt::sleep_for(4 * kPause);  // the alarm lasts
  if (outcome.kind == meta::TxnOutcome::Kind::kUnknown) return Sent::kUnknown;
  if (!outcome.done()) {
    ETCFS_LOG_WARN("etcd refuses a change of advisory locks", log::field("ino", file.ino.v),
                   log::field("reason", reason_name(outcome.reason)));
    return outcome.reason;
  }
  if (!outcome.reply.succeeded) {
    ETCFS_TRY(const bool found, take_answer(file, outcome.reply));
    return found ? Sent::kMoved : Sent::kGone;
  }
  const Revision at = outcome.reply.revision;
  if (!next) {
    file.floor = at;
  } else if (at > file.revision) {  // else a watch was faster
    file.list = *next;
    file.revision = at;
    file.changed.notify_all();
  }
  return Sent::kDone;
}

Result<bool> Advisory::read_key(File& file) {
  meta::Txn txn;
  txn.success.emplace_back(d_.guard.read());
  txn.success.emplace_back(meta::RangeOp{d_.keys.plock(file.ino)});
  for (const std::uint64_t era = file.era;;) {
    ETCFS_CHECK(going());
    const meta::TxnOutcome outcome = d_.kv.txn(txn, rt::now() + kTxnDeadline);
    if (file.era != era) return true;
    if (outcome.done()) return take_answer(file, outcome.reply);
    rt::sleep_for(kPause);
  }
}

// Of a transaction that has read the epoch and the key. False: there is no key.
Result<bool> Advisory::take_answer(File& file, const meta::TxnReply& reply) {
  if (reply.ops.size() != 2) return Reason::kCorrupt;
  const auto* epoch = std::get_if<meta::RangeReply>(&reply.ops[0].v);
  const auto* key = std::get_if<meta::RangeReply>(&reply.ops[1].v);
  if (!epoch || !key) return Reason::kCorrupt;
  if (!d_.guard.holds(*epoch)) {
    d_.stream.fence_now();
    return Reason::kFenced;
  }
  file.last_read = rt::now();
  if (key->kvs.empty()) {
    file.floor = std::max(file.floor, reply.revision);
    return false;
  }
  ETCFS_CHECK(adopt(file, key->kvs[0]));
  return true;
}

// Never goes back; of a file whose list is in memory nothing of this counts.
Result<void> Advisory::adopt(File& file, const meta::KeyValue& kv) {
  if (file.mode == Mode::kLocal || file.mode == Mode::kMaster ||
      kv.mod_revision <= std::max(file.revision, file.floor))
    return {};
  auto list = meta::decode_advisory(kv.value);
  if (!list) {
    d_.damage.report(kv.key, "invalid advisory locks", file.ino);
    return list.error();
  }
  if (kv.value != file.own_value) {
    file.last_foreign = rt::now();
    file.uses = 0;
  }
  set_mode(file, Mode::kShared);
  const std::optional<meta::Delegation> master = list->master;
  if (std::exchange(file.inherited, false)) file.delegation = master;
  const bool own_tenure = master && master_of(master->tenure) == self();
  if (!master || (master != file.delegation && !own_tenure)) {
    file.list = master ? entries_of(*list, self()) : *list;
    file.delegation.reset();
    file.release.reset();
  }
  file.delegated = master ? std::optional(std::move(*list)) : std::nullopt;
  file.revision = kv.mod_revision;
  file.changed.notify_all();
  return {};
}

}  // namespace etcfs::fs
