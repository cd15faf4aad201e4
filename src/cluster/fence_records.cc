#include "cluster/fence_records.h"

#include <algorithm>
#include <vector>

#include "rt/rt.h"

namespace etcfs::cluster {

namespace {
constexpr std::size_t kArenasPerTxn = 60;  // any etcd takes as many compares and puts
constexpr Nanos kPause = 20ms;
}  // namespace

Result<std::vector<StoredArena>> owned_arenas(meta::Kv& kv, const meta::Keys& keys,
                                              const NodeName& node, Epoch first, Epoch last,
                                              Time deadline) {
  const std::string prefix = keys.all("arena");
  ETCFS_TRY(const meta::RangeReply reply,
            kv.range({prefix, meta::prefix_end(prefix)}, Revision{}, deadline));
  std::vector<StoredArena> owned;
  for (const meta::KeyValue& found : reply.kvs) {
    Result<meta::Arena> arena = meta::decode_arena(found.value);
    if (arena && arena->owner == node && first <= arena->owner_epoch && arena->owner_epoch <= last)
      owned.push_back({found.key, found.mod_revision, std::move(*arena)});
  }
  return owned;
}

// Nobody but another that does the same, or a successor that takes them for itself, changes these
// records: what fails is looked at again.
Result<std::size_t> free_arenas(meta::Kv& kv, const meta::Keys& keys, const NodeName& node,
                                Epoch first, Epoch last, Time deadline) {
  std::size_t freed = 0;
  while (true) {
    ETCFS_TRY(std::vector<StoredArena> owned, owned_arenas(kv, keys, node, first, last, deadline));
    std::vector<meta::Txn> txns;
    for (StoredArena& found : owned) {
      found.arena.owner.clear();
      found.arena.owner_epoch = {};
      meta::Compare same;
      same.key = found.key;
      same.number = found.mod_revision.v;
      if (txns.empty() || txns.back().compares.size() == kArenasPerTxn) txns.emplace_back();
      txns.back().compares.push_back(std::move(same));
      txns.back().success.emplace_back(meta::PutOp{found.key, meta::encode(found.arena), 0});
    }
    if (txns.empty()) return freed;
    for (const meta::Txn& txn : txns) {
      const meta::TxnOutcome outcome = kv.txn(txn, deadline);
      if (outcome.kind == meta::TxnOutcome::Kind::kRefused ||
          outcome.reason == Reason::kMetadataFull)
        return outcome.reason;
      if (outcome.done() && outcome.reply.succeeded) freed += txn.success.size();
    }
    if (rt::now() >= deadline) return Reason::kTimeout;
    rt::sleep_for(kPause);
  }
}

}  // namespace etcfs::cluster
