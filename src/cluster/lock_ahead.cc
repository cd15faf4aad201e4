// Walking ahead: many families in one transaction, each in a nested one of its own that applies
// only where nobody holds or wants anything. So a busy family costs nothing but itself; nobody is
// asked.
#include <algorithm>

#include "cluster/lock_service_impl.h"

namespace etcfs::cluster {

struct LockService::Impl::Ahead {
  Ahead(Impl& s, Family family) : pin(s.table, family), change(*pin, RecordState::kAcquiring) {}
  LockTable::Pin pin;
  FamilyLock::Change change;
};

Result<void> LockService::Impl::acquire_ahead(std::span<const Family> families,
                                              const LockModes& modes) {
  std::vector<Family> ordered(families.begin(), families.end());
  std::sort(ordered.begin(), ordered.end());
  ordered.erase(std::unique(ordered.begin(), ordered.end()), ordered.end());
  std::span<const Family> rest = ordered;
  while (!rest.empty()) {
    ETCFS_CHECK(lifecycle.status());
    ETCFS_TRY(const std::size_t looked_at, ahead_once(rest, modes));
    rest = rest.subspan(looked_at);
  }
  return {};
}

// Answers how many of `families` have been dealt with; 0 only after the batch was made smaller.
Result<std::size_t> LockService::Impl::ahead_once(std::span<const Family> families,
                                                  const LockModes& modes) {
  const std::size_t most = std::min(ahead_batch, stream.limits().txn_ops / 2);
  std::vector<std::unique_ptr<Ahead>> batch;
  std::vector<LockStore::Claim> claims;
  std::size_t looked_at = 0;
  for (Family family : families) {
    if (batch.size() == std::max<std::size_t>(most, 1)) break;
    ++looked_at;
    if (!table.vacant(family) || store.is_suspect(family) || requests.requested_by_peer(family))
      continue;
    batch.push_back(std::make_unique<Ahead>(*this, family));
    claims.push_back({.family = family, .target = modes});
  }
  if (batch.empty()) return looked_at;
  auto claimed = store.claim_unused(claims);
  ++counters.acquire_txns;
  if (!claimed) {
    if (claimed.error() != Reason::kTooManyOps || batch.size() == 1) return claimed.error();
    ahead_batch = batch.size() / 2;
    return std::size_t{0};
  }
  for (auto& [family, reply] : *claimed) {
    FamilyLock& e = *table.find(family);
    e.records().replace(modes);
    ++counters.ahead;
    granted(e, {modes, std::move(reply.data), reply.latency, reply.at,
                e.waiters().empty() ? Turn::Phase::kUnused : Turn::Phase::kAwaited});
  }
  return looked_at;
}

}  // namespace etcfs::cluster
