#include "cluster/health/etcd_link.h"

#include <algorithm>

#include "meta/budget/paced_kv.h"
#include "rt/rt.h"

namespace etcfs::cluster {
namespace {

constexpr std::size_t kProbeBytes = 32 * kKiB;
constexpr std::size_t kProbeReads = 100;  // of two heartbeats each
constexpr Nanos kSmallBatchTime = 30s;

bool got_no_reply(Reason reason) {
  return reason == Reason::kTimeout || reason == Reason::kUnavailable || reason == Reason::kUnknown;
}

}  // namespace

class EtcdLink::Pending {
 public:
  explicit Pending(EtcdLink& link) : all_(link.pending_), own_(all_.insert(rt::now())) {}
  ~Pending() { all_.erase(own_); }
  Pending(const Pending&) = delete;
  Pending& operator=(const Pending&) = delete;

 private:
  std::multiset<Time>& all_;
  const std::multiset<Time>::iterator own_;
};

Result<meta::RangeReply> EtcdLink::range(const meta::RangeOp& op, Revision at, Time deadline) {
  const Pending pending(*this);
  Result<meta::RangeReply> reply = ForwardingKv::range(op, at, deadline);
  if (!reply && got_no_reply(reply.error())) unanswered_ = true;
  return reply;
}

meta::TxnOutcome EtcdLink::txn(const meta::Txn& txn, Time deadline) {
  const Pending pending(*this);
  const bool cannot_shrink = sends_small_batches();
  meta::TxnOutcome outcome = ForwardingKv::txn(txn, deadline);
  if (outcome.done() || !got_no_reply(outcome.reason)) return outcome;
  unanswered_ = true;
  const std::size_t bytes = meta::stored_bytes(txn);
  stuck_bytes_ = cannot_shrink ? std::max(stuck_bytes_, bytes) : 0;
  if (bytes > kProbeBytes) small_batches_until_ = rt::now() + kSmallBatchTime;
  return outcome;
}

bool EtcdLink::sends_small_batches() const { return rt::now() < small_batches_until_; }

std::size_t EtcdLink::batch_bytes() const {
  return sends_small_batches() ? kProbeBytes : ForwardingKv::batch_bytes();
}

bool EtcdLink::needs_probe() const {
  return unanswered_ || symptom_ || (!pending_.empty() && rt::now() - *pending_.begin() > ttl_ / 2);
}

void EtcdLink::probe() {
  const std::string heartbeats = keys_.all("beat");
  meta::Txn read;
  read.compares.push_back(
      {.target = meta::Compare::Target::kValue,
       .key = keys_.super(),
       .value = std::string(std::clamp(stuck_bytes_, kProbeBytes, 4 * kProbeBytes), 'x')});
  read.failure.assign(kProbeReads, meta::RangeOp{heartbeats, meta::prefix_end(heartbeats), 2});
  unanswered_ = false;
  const Time sent = rt::now();
  const meta::TxnOutcome outcome = ForwardingKv::txn(read, sent + longest_round_trip(ttl_));
  if (outcome.done() || !got_no_reply(outcome.reason)) {
    symptom_ = {};
    probe_answered_ = rt::now();
  } else if (sent >= probe_answered_) {
    symptom_ = {Trouble::kEtcdStalled, std::min(symptom_.since, sent)};
  }
}

bool EtcdLink::probe_watch() {
  constexpr Nanos kPollInterval = 2ms, kCatchUpTime = 100ms;  // see Kv::watch()
  const Nanos patience = longest_round_trip(ttl_);
  const std::string heartbeats = keys_.all("beat");
  const auto stored =
      ForwardingKv::range({heartbeats, meta::prefix_end(heartbeats)}, {}, rt::now() + patience);
  if (!stored || stored->kvs.empty()) return stored.has_value();
  const auto newest = std::ranges::max_element(stored->kvs, {}, &meta::KeyValue::mod_revision);
  bool delivered = false;
  const auto running = watch(
      newest->key, newest->key + '\0', newest->mod_revision,
      [&delivered](const meta::WatchBatch&) { delivered = true; },
      [&delivered] { delivered = true; }, rt::now() + patience);
  const Time deadline = rt::now() + patience + kCatchUpTime;
  while (running && !delivered && rt::now() < deadline) rt::sleep_for(kPollInterval);
  return delivered;
}

}  // namespace etcfs::cluster
