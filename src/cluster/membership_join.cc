// Joining: one transaction takes the next epoch under our name and puts the first beat (design
// section 9). It compares epoch/<me>, beat/<me> and the absence of fence/<me>, so of two processes
// of one name that both think the predecessor dead only one gets in, and a predecessor that beats
// in the last moment keeps the name.
//
// What stands under beat/<me> says what the predecessor was:
//   absent                      left cleanly, or never was: join at once, its writes have ended
//   of an older epoch           fenced (a fencer leaves the beat, it says where that epoch ran):
//   join at
//                               once; its writes have ended only if the host proves it
//   of the present epoch        alive or just dead: proof by the host, or silence for a TTL during
//   which
//                               etcd took writes all the time; if it moves, it lives: kBusy
//
// Another boot id is no proof, because this host may be a clone of one that still runs. The join
// only records the reboot, for EarlierEpochs.
#include <algorithm>

#include "base/log.h"
#include "cluster/fence_agent.h"
#include "cluster/fencing/host_records.h"
#include "cluster/membership_impl.h"
#include "meta/schema/barred_epoch.h"
#include "peer/timing.h"

namespace etcfs::cluster {

using log::field;
using meta::Compare;

Result<Membership::Joined> Membership::Impl::join(Time limit, Epoch after) {
  Epoch seen_epoch;
  Revision seen_beat, previous_end;
  const Time begin = rt::now(), given_limit = limit;
  Time silent_since{}, last_asked{};
  Reason why = Reason::kTimeout;
  bool waiting_logged = false;
  while (rt::now() < limit) {
    Result<Standing> got = look(limit);
    if (!got && got.error() == Reason::kCorrupt) return Reason::kCorrupt;
    if (!got) {
      why = got.error();
      rt::sleep_for(100ms);
      continue;
    }
    // A mount that has outlived the other boot knows that it was a clone's.
    got->rebooted = after.v == 0 && got->beat && has_rebooted(*got->beat);
    const Standing& s = *got;
    if (s.epoch < after) {
      ETCFS_LOG_ERROR("etcd has lost committed data; see docs/runbooks/backup-and-restore.md",
                      field("node", node), field("epoch", s.epoch.v), field("had", after.v));
      return Reason::kCorrupt;
    }
    if (s.epoch.v == after.v + 1) previous_end = s.epoch_revision;
    const bool held = s.beat && s.beat->epoch >= s.epoch;
    const bool moved = s.beat_revision != seen_beat;
    if (s.epoch != seen_epoch || moved || s.answered - last_asked > options.ttl / 2)
      silent_since = s.answered;  // also where we could not look for long: nobody else could beat
    // One that is proven gone may have sent a beat that arrives now.
    const bool gone = s.beat && provably_gone(*s.beat);
    if (held && !gone && s.epoch == seen_epoch && moved) return Reason::kBusy;
    seen_epoch = s.epoch;
    seen_beat = s.beat_revision;
    last_asked = s.asked;
    // Where there are fence agents the others go first: who joins over a dead namesake elsewhere
    // ends the chance to have that one cut off.
    const Nanos ttl = std::max<Nanos>(options.ttl, s.beat ? s.beat->ttl : 0ms);
    const bool preempts = s.rebooted && options.fence_agent == kReservationAgent;  // by itself
    const Nanos silence = options.fence_agent.empty() || preempts ? ttl : 2 * ttl;
    if (held && s.rebooted) limit = given_limit + silence;  // or a long TTL would fail every start
    // This mount has waited for the lease of `after`, but not for that of a start that failed.
    const bool settled = gone && (s.beat->epoch == after || requests_expired(s, s.asked - begin));
    // A mount learns of a bar while its kernel still caches under the lease.
    const bool free = !held || (settled && !s.barred) || s.asked - silent_since >= silence;
    if (free && !s.fence_intent) {
      Joined joined;
      if (take(s, joined, why) == Taken::kYes) {
        if (s.epoch != after) joined.previous_end = previous_end;
        return joined;
      }
      if (why == Reason::kCorrupt) return why;
      continue;  // look again: lost a race, or the outcome is unknown
    }
    why = s.fence_intent ? Reason::kWouldBlock : Reason::kTimeout;
    if (!waiting_logged)
      ETCFS_LOG_INFO(
          s.fence_intent
              ? "waiting to join: the previous mount with this node name is still being fenced; if "
                "its host is off, run 'etcfsctl fenced'"
              : "waiting to join: the previous mount with this node name may still be running",
          field("node", node), field("epoch", s.epoch.v), field("fence_intent", s.fence_intent));
    waiting_logged = true;
    rt::sleep_for(options.ttl / 12);
  }
  return why;
}

// Asks through a transaction that could put: under etcd's NOSPACE alarm it is refused like a beat,
// so that a silence during the alarm proves nothing.
Result<Membership::Impl::Standing> Membership::Impl::look(Time limit) {
  meta::Txn txn;
  Compare never;
  never.target = Compare::Target::kVersion;
  never.op = Compare::Op::kLess;
  never.key = keys.epoch(node);
  txn.compares.push_back(std::move(never));
  txn.success.emplace_back(meta::PutOp{keys.beat(node), {}, 0});
  txn.failure.emplace_back(meta::RangeOp{keys.epoch(node), {}});
  txn.failure.emplace_back(meta::RangeOp{keys.beat(node), {}});
  txn.failure.emplace_back(meta::RangeOp{keys.fence(node), {}});
  const std::string all_beats = keys.all("beat");
  txn.failure.emplace_back(
      meta::RangeOp{.key = all_beats, .end = meta::prefix_end(all_beats), .count_only = true});
  Standing s;
  s.asked = rt::now();
  // So that one lost request does not make the silence begin anew.
  meta::TxnOutcome outcome = kv.txn(txn, std::min(limit, s.asked + options.ttl / 3));
  s.answered = rt::now();
  if (!outcome.done()) return outcome.reason;
  if (outcome.reply.succeeded || outcome.reply.ops.size() != 4) return Reason::kCorrupt;
  const auto* epochs = std::get_if<meta::RangeReply>(&outcome.reply.ops[0].v);
  const auto* beats = std::get_if<meta::RangeReply>(&outcome.reply.ops[1].v);
  const auto* fences = std::get_if<meta::RangeReply>(&outcome.reply.ops[2].v);
  const auto* all = std::get_if<meta::RangeReply>(&outcome.reply.ops[3].v);
  if (!epochs || !beats || !fences || !all) return Reason::kCorrupt;
  if (!epochs->kvs.empty()) {
    ETCFS_TRY(s.epoch, meta::decode_epoch(epochs->kvs[0].value));
    s.barred = meta::is_barred(epochs->kvs[0].value);
    s.epoch_revision = epochs->kvs[0].mod_revision;
  }
  if (!beats->kvs.empty()) {
    ETCFS_TRY(s.beat, meta::decode_beat(beats->kvs[0].value));
    s.beat_revision = beats->kvs[0].mod_revision;
  }
  s.fence_intent = !fences->kvs.empty();
  s.others = all->count > (s.beat ? 1 : 0);
  return s;
}

bool Membership::Impl::provably_gone(const meta::Beat& beat) const {
  if (beat.ended) return true;  // its access was cut
  if (host.machine_id.empty() || beat.machine_id != host.machine_id) return false;
  if (host.boot_id.empty() || beat.boot_id != host.boot_id) return false;
  return host.device_lock_taken && beat.device_dev == host.device_dev &&
         beat.device_ino == host.device_ino;
}

// A dead process's requests to other nodes may still be in flight, and rely on its epoch (I7).
bool Membership::Impl::requests_expired(const Standing& standing, Nanos silence) const {
  return !options.peer_channel || !standing.others ||
         silence >= peer::request_lifetime(standing.beat->ttl);
}

bool Membership::Impl::has_rebooted(const meta::Beat& beat) const {
  return !host.machine_id.empty() && beat.machine_id == host.machine_id && !host.boot_id.empty() &&
         !beat.boot_id.empty() && beat.boot_id != host.boot_id;
}

// The join replaces the heartbeat, which is the only record of where the previous epoch ran.
void Membership::Impl::record_previous_host(const Standing& s, meta::Txn& txn) const {
  const HostRecords records(kv, keys);
  const meta::Beat& beat = *s.beat;
  if (s.rebooted) {
    txn.success.emplace_back(records.put_reboot({node, beat.proven_from, beat.epoch}));
  } else if (options.fence_agent == kReservationAgent) {  // this mount will remove that host's key
    txn.success.emplace_back(
        records.put_preempted({node, beat.epoch, beat.host, beat.machine_id, beat.boot_id}));
  } else {
    txn.success.emplace_back(put_unproven(keys, node, beat));
  }
}

// An unknown outcome needs no record: if it was or is applied after all, the next look sees an
// epoch of this host without a process (or a silent one), and takes the epoch after it.
Membership::Impl::Taken Membership::Impl::take(const Standing& s, Joined& joined, Reason& why) {
  const Epoch mine{s.epoch.v + 1};
  meta::Txn txn;
  Compare same_epoch, same_beat, no_intent;
  same_epoch.key = keys.epoch(node);
  if (s.epoch.v == 0) {
    same_epoch.target = Compare::Target::kVersion;
  } else {
    same_epoch.target = Compare::Target::kValue;
    same_epoch.value = meta::encode_epoch(s.epoch, s.barred);
  }
  same_beat.key = keys.beat(node);
  same_beat.number = s.beat_revision.v;  // 0: absent
  no_intent.target = Compare::Target::kVersion;
  no_intent.key = keys.fence(node);
  txn.compares = {std::move(same_epoch), std::move(same_beat), std::move(no_intent)};
  epoch = proven_from = mine;
  const bool gone = s.beat && provably_gone(*s.beat);
  if (gone) proven_from = s.beat->proven_from;
  txn.success.emplace_back(meta::PutOp{keys.epoch(node), meta::encode_epoch(mine), 0});
  txn.success.emplace_back(meta::PutOp{keys.beat(node), meta::encode(own_beat()), 0});
  txn.success.emplace_back(meta::RangeOp{keys.seq(node), {}});
  if (s.beat && !gone) record_previous_host(s, txn);
  const Time begin = rt::now();
  meta::TxnOutcome outcome = kv.txn(txn, begin + options.ttl / 2);
  if (!outcome.done()) {
    why = outcome.reason;
    rt::sleep_for(100ms);
    return Taken::kUnsure;
  }
  if (!outcome.reply.succeeded) return Taken::kNo;
  joined.epoch = mine;
  joined.previous_end = outcome.reply.revision;
  const auto* seq = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(2).v);
  if (seq && !seq->kvs.empty()) {
    const Result<StepNo> number = meta::decode_sequence(seq->kvs[0].value);
    if (!number) {
      why = number.error();
      return Taken::kNo;
    }
    joined.seq = *number;
  }
  if (gone)
    for (Epoch dead = proven_from; dead <= s.beat->epoch; ++dead.v)
      joined.proven_dead.push_back(dead);
  if (!s.beat && s.epoch.v > 1) joined.proven_dead.push_back(Epoch{s.epoch.v - 1});
  guard.emplace(keys, node, mine);
  epochs[node] = mine;
  note_raised(node, mine);
  note_ended(node, own_beat());
  last_beat = begin;
  steady_since = begin;
  ETCFS_LOG_INFO("joined", field("node", node), field("epoch", mine.v), field("seq", joined.seq.v));
  return Taken::kYes;
}

}  // namespace etcfs::cluster
