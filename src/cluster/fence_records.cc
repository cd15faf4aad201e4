#include "cluster/fence_records.h"

#include <algorithm>
#include <span>
#include <vector>

#include "block/summary_scan.h"
#include "rt/rt.h"

namespace etcfs::cluster {

namespace {
constexpr std::size_t kArenasPerTxn = 60;  // any etcd takes as many compares and puts
constexpr Nanos kPause = 20ms, kLongestFreePause = 2s;
}  // namespace

Result<std::vector<StoredArena>> owned_arenas(meta::Kv& kv, const meta::Keys& keys,
                                              const NodeName& node, Epoch first, Epoch last,
                                              Time deadline) {
  std::vector<StoredArena> owned;
  block::SummaryScan scan;  // needs no common revision: an ended epoch gains no arena
  scan.read = [&](const meta::RangeOp& op, Revision) { return kv.range(op, {}, deadline); };
  scan.visit = [&](ArenaNo, const meta::KeyValue& found) {
    Result<meta::Arena> arena = meta::decode_arena(found.value);
    if (arena && arena->owner == node && first <= arena->owner_epoch && arena->owner_epoch <= last)
      owned.push_back({found.key, found.mod_revision, std::move(*arena)});
  };
  ETCFS_CHECK(block::scan_summaries(keys, scan));
  return owned;
}

// Nobody but another that does the same, or a successor that takes them for itself, changes these
// records: what fails is looked at again.
Result<std::size_t> free_arenas(meta::Kv& kv, const meta::Keys& keys, const NodeName& node,
                                Epoch first, Epoch last, Time deadline) {
  std::size_t freed = 0;
  while (true) {
    ETCFS_TRY(std::vector<StoredArena> owned, owned_arenas(kv, keys, node, first, last, deadline));
    std::span<StoredArena> rest = owned;
    while (!rest.empty()) {
      meta::Txn txn;
      for (StoredArena& found : rest.first(std::min(kArenasPerTxn, rest.size()))) {
        found.arena.owner.clear();
        found.arena.owner_epoch = {};
        txn.compares.push_back({.key = found.key, .number = found.mod_revision.v});
        txn.success.emplace_back(meta::PutOp{found.key, meta::encode(found.arena), 0});
      }
      const meta::TxnOutcome outcome = kv.txn(txn, deadline);
      if (outcome.kind == meta::TxnOutcome::Kind::kRefused ||
          outcome.reason == Reason::kMetadataFull)
        return outcome.reason;
      if (!outcome.done() || !outcome.reply.succeeded) break;
      freed += txn.success.size();
      rest = rest.subspan(txn.success.size());
    }
    if (rest.empty()) return freed;
    if (rt::now() >= deadline) return Reason::kTimeout;
    // Another process is probably at the same work, and needs about this long for it.
    const auto txns = static_cast<int>(1 + rest.size() / kArenasPerTxn);
    rt::sleep_for(std::min<Nanos>(txns * kPause, kLongestFreePause));
  }
}

}  // namespace etcfs::cluster
