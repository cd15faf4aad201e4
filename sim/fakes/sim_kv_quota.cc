// The quota and the maintenance of the simulated etcd.
#include <algorithm>
#include <utility>

#include "sim/fakes/sim_backend.h"
#include "sim/fakes/sim_kv.h"

namespace etcfs::sim {
namespace {

constexpr Nanos kBackendInterval = 100ms, kCompactionPause = 10ms;
constexpr std::uint64_t kQuotaCostOfPut = 256;

// etcd does not look into nested transactions here.
std::uint64_t quota_cost(const std::vector<meta::KvOp>& ops) {
  std::uint64_t cost = 0;
  for (const meta::KvOp& op : ops)
    if (const auto* put = std::get_if<meta::PutOp>(&op))
      cost += kQuotaCostOfPut + put->key.size() + put->value.size();
  return cost;
}

}  // namespace

void SimKvServer::set_quota(std::uint64_t bytes, std::function<void()> on_alarm) {
  quota_bytes_ = bytes;
  on_alarm_ = std::move(on_alarm);
  backend_ = std::make_unique<SimBackend>();
  group_.spawn([this] {
    for (;; rt::sleep_for(backend_->compacting() ? kCompactionPause : kBackendInterval))
      backend_->commit();
  });
}

void SimKvServer::check_quota(const meta::Txn& txn) {
  const std::uint64_t cost = std::max(quota_cost(txn.success), quota_cost(txn.failure));
  if (backend_->file_bytes() + cost >= quota_bytes_ && !std::exchange(nospace_, true)) on_alarm_();
}

void SimKvServer::defragment() { backend_->defragment(); }

void SimKvServer::pad_to(double fill) {
  (void)compact(revision());
  defragment();
  while (static_cast<double>(backend_->used_bytes()) < fill * static_cast<double>(quota_bytes_)) {
    put({"padding/" + std::to_string(1'000'000 + revision_), std::string(1100, 'p')});
    commit();
    backend_->commit();
  }
}

void SimKvServer::restrict_clients(Nanos retention) {
  restricted_ = true;
  group_.spawn([this, retention] {
    for (;;) {
      const Revision old = revision();
      rt::sleep_for(retention);
      (void)compact(old);
    }
  });
}

}  // namespace etcfs::sim
