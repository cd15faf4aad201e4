#include "cluster/locks/prefetcher.h"

#include <algorithm>
#include <list>
#include <set>

namespace etcfs::cluster::locks {
namespace {

constexpr std::size_t kMaxPrefetchBatch = 64;

// Keeps other fibers from changing a family while its batch is in flight.
struct BatchMember {
  BatchMember(LockTable& table, Family family)
      : pin(table, family), change(*pin, RecordState::kAcquiring) {}
  LockTable::Pin pin;
  FamilyLock::Change change;
};

}  // namespace

Prefetcher::Prefetcher(Deps deps, std::size_t txn_ops)
    : d_(std::move(deps)),
      batch_size_(std::clamp<std::size_t>(txn_ops / 2, 1, kMaxPrefetchBatch)) {}

Result<void> Prefetcher::prefetch(std::span<const Family> families, const LockModes& modes) {
  const std::set<Family> ordered(families.begin(), families.end());
  for (auto next = ordered.begin(); next != ordered.end();) {
    ETCFS_CHECK(d_.lifecycle.status());
    const auto first = next;
    std::vector<Family> batch;
    for (; next != ordered.end() && batch.size() < batch_size_; ++next)
      if (eligible(*next)) batch.push_back(*next);
    if (batch.empty()) break;
    const Result<void> result = claim(batch, modes);
    if (result) continue;
    if (result.error() != Reason::kTooManyOps || batch.size() == 1) return result;
    batch_size_ = batch.size() / 2;
    next = first;
  }
  return {};
}

bool Prefetcher::eligible(Family family) const {
  return d_.table.vacant(family) && !d_.store.is_suspect(family) &&
         !d_.requests.requested_by_peer(family);
}

Result<void> Prefetcher::claim(std::span<const Family> batch, const LockModes& modes) {
  std::list<BatchMember> members;
  std::vector<LockStore::Claim> claims;
  for (Family family : batch) {
    members.emplace_back(d_.table, family);
    claims.push_back({.family = family, .target = modes});
  }
  auto claimed = d_.store.claim_unused(claims);
  ++d_.counters.acquire_txns;
  if (!claimed) return claimed.error();
  for (auto& [family, reply] : *claimed) {
    FamilyLock& lock = *d_.table.find(family);
    lock.records().replace(modes);
    ++d_.counters.ahead;
    const auto phase = lock.waiters().empty() ? Turn::Phase::kUnused : Turn::Phase::kAwaited;
    d_.on_acquired(lock, {modes, std::move(reply.data), reply.latency, reply.at, phase});
  }
  return {};
}

}  // namespace etcfs::cluster::locks
