// ForwardingKv passes every call to another Kv. A decorator overrides those that it changes.
#pragma once

#include <utility>

#include "meta/kv.h"

namespace etcfs::meta {

class ForwardingKv : public Kv {
 public:
  explicit ForwardingKv(Kv& next) : next_(next) {}

  Result<RangeReply> range(const RangeOp& op, Revision at, Time deadline) override {
    return next_.range(op, at, deadline);
  }
  TxnOutcome txn(const Txn& txn, Time deadline) override { return next_.txn(txn, deadline); }
  Result<std::int64_t> lease_grant(std::chrono::seconds ttl, Time deadline) override {
    return next_.lease_grant(ttl, deadline);
  }
  Result<void> lease_keepalive(std::int64_t lease, Time deadline) override {
    return next_.lease_keepalive(lease, deadline);
  }
  Result<void> lease_revoke(std::int64_t lease, Time deadline) override {
    return next_.lease_revoke(lease, deadline);
  }
  Result<std::unique_ptr<Watch>> watch(std::string key, std::string end, Revision from,
                                       std::function<void(const WatchBatch&)> on_batch,
                                       std::function<void()> on_lost, Time deadline) override {
    return next_.watch(std::move(key), std::move(end), from, std::move(on_batch),
                       std::move(on_lost), deadline);
  }
  Result<void> compact(Revision revision, Time deadline) override {
    return next_.compact(revision, deadline);
  }
  Result<Status> status(Time deadline) override { return next_.status(deadline); }
  Result<Status> status_from_metrics(Time deadline) override {
    return next_.status_from_metrics(deadline);
  }
  std::size_t batch_bytes() const override { return next_.batch_bytes(); }

 private:
  Kv& next_;
};

}  // namespace etcfs::meta
