// Going on with the epoch of a predecessor: the same machine, mount and locks, another process.
#include <algorithm>

#include "base/log.h"
#include "cluster/membership_impl.h"
#include "meta/schema/barred_epoch.h"

namespace etcfs::cluster {

using log::field;

Result<Membership::Joined> Membership::resume(Epoch epoch, Time deadline) {
  return impl_->resume(epoch, deadline);
}

Result<Membership::Joined> Membership::Impl::resume(Epoch mine, Time limit) {
  meta::Txn read;
  for (const std::string& key : {keys.epoch(node), keys.beat(node), keys.seq(node)})
    read.success.emplace_back(meta::RangeOp{key, {}});
  meta::TxnOutcome outcome;
  while (!(outcome = kv.txn(read, std::min(limit, rt::now() + options.ttl / 2))).done()) {
    if (rt::now() >= limit) return outcome.reason;
    rt::sleep_for(20ms);
  }
  const auto value = [&](std::size_t i) -> const std::string* {
    const auto* r = std::get_if<meta::RangeReply>(&outcome.reply.ops.at(i).v);
    return r && !r->kvs.empty() ? &r->kvs[0].value : nullptr;
  };
  if (!value(0) || !value(1)) return Reason::kFenced;
  ETCFS_TRY(const Epoch now, meta::decode_epoch(*value(0)));
  ETCFS_TRY(const meta::Beat beat, meta::decode_beat(*value(1)));
  if (now != mine || beat.epoch != mine || meta::is_barred(*value(0))) return Reason::kFenced;
  // By another way to the device: our lock there says nothing of what was sent along the old one.
  if (beat.device_dev != host.device_dev || beat.device_ino != host.device_ino)
    return Reason::kFenced;
  Joined joined;
  joined.epoch = epoch = mine;
  if (value(2)) {
    ETCFS_TRY(joined.seq, meta::decode_sequence(*value(2)));
  }
  proven_from = beat.proven_from;
  for (Epoch dead = proven_from; dead < mine; ++dead.v) joined.proven_dead.push_back(dead);
  guard.emplace(keys, node, mine);
  epochs[node] = mine;
  note_raised(node, mine);  // now at the latest
  note_ended(node, own_beat());
  ETCFS_LOG_INFO("resumed the epoch of the previous serving process", field("node", node),
                 field("epoch", mine.v), field("seq", joined.seq.v));
  return joined;
}

}  // namespace etcfs::cluster
