// EtcdLink passes a node's requests to etcd, and notices a link that carries only small messages.
//
// An unanswered request proves nothing, because it may be expensive for etcd. It only causes a
// probe: a read that costs etcd little, but whose request and reply each fill several packets.
#pragma once

#include <set>

#include "cluster/health/sensor.h"
#include "meta/forwarding_kv.h"
#include "meta/schema/keys.h"

namespace etcfs::cluster {

class EtcdLink final : public meta::ForwardingKv, public HealthSensor {
 public:
  EtcdLink(meta::Kv& kv, const meta::Keys& keys, Nanos ttl)
      : ForwardingKv(kv), keys_(keys), ttl_(ttl) {}

  Result<meta::RangeReply> range(const meta::RangeOp& op, Revision at, Time deadline) override;
  meta::TxnOutcome txn(const meta::Txn& txn, Time deadline) override;
  // After a timeout, batches are no larger than the probe, so that a narrow link makes progress.
  std::size_t batch_bytes() const override;

  Symptom symptom() const override { return symptom_; }
  bool needs_probe() const override;
  void probe() override;
  // Whether a new watch delivers the newest heartbeat. True if there is none. Blocks.
  bool probe_watch();

 private:
  class Pending;
  bool sends_small_batches() const;

  const meta::Keys& keys_;
  const Nanos ttl_;
  std::multiset<Time> pending_;  // when each was sent
  bool unanswered_ = false;      // since the last probe
  Time small_batches_until_{}, probe_answered_{};
  std::size_t stuck_bytes_ = 0;  // of a transaction that timed out all the same
  Symptom symptom_;
};

}  // namespace etcfs::cluster
