// HostRecords: what fence agents read from etcd, and the keys under host/<node>/ that they keep.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "cluster/fence_agent.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::cluster {

struct KnownNode {
  bool has_heartbeat = false;  // of its current epoch; the node may have died unnoticed
  bool has_lease = false;      // it was running within the last seconds
  std::string machine_id, boot_id;
};
using KnownNodes = std::map<NodeName, KnownNode>;

// The host of these epochs, or a clone of it, has since mounted with another boot id.
struct Reboot {
  NodeName node;
  Epoch first, last;
  // An operator has confirmed instead that the writes of all epochs up to `last` have ended.
  bool confirmed() const { return first.v == 0; }
};

// Methods that are not const block, and retry for a few seconds.
class HostRecords {
 public:
  HostRecords(meta::Kv& kv, const std::string& fs_name) : kv_(kv), keys_(fs_name) {}
  HostRecords(meta::Kv& kv, meta::Keys keys) : kv_(kv), keys_(std::move(keys)) {}

  Result<KnownNodes> nodes();  // every name that has ever joined

  // A preempted host may still have writes queued, which only the reservation keeps out.
  meta::PutOp put_preempted(const FenceTarget& target) const;
  Result<void> add_preempted(const FenceTarget& target);
  Result<std::vector<NodeName>> preempted();
  Result<void> forget_preempted(const NodeName& node);
  // Returns kFenced if the epoch is over. Otherwise the node's host is back, and loses its record.
  Result<void> confirm_epoch(const FenceTarget& self);

  // Set from before a preempt until the device has reported that its abort is complete.
  Result<void> set_aborting(const FenceTarget& target, bool aborting);
  Result<bool> is_aborting(const FenceTarget& target);

  meta::PutOp put_reboot(const Reboot& reboot) const;
  std::optional<Reboot> parse_reboot(const meta::KeyValue& record) const;  // any under host/
  // The record expires after every mounted node has had time to read it.
  Result<void> confirm_ended(const NodeName& node, Epoch last);
  Result<void> forget_reboot(const Reboot& reboot);

  // Runs `task` on one node at a time. The lock expires after 15 s.
  Result<void> exclusively(const std::function<Result<void>()>& task);

  Result<void> put_instance_id(const FenceTarget& self, const std::string& id);
  Result<std::string> instance_id(const FenceTarget& target);  // empty if that boot recorded none

 private:
  Result<meta::TxnReply> commit(const meta::Txn& txn);
  Result<void> commit_in_epoch(const FenceTarget& self, meta::KvOp op);
  Result<meta::RangeReply> read_prefix(const std::string& prefix);
  std::string preempted_prefix(const NodeName& node) const;
  std::string preempted_key(const FenceTarget& host) const;
  std::string aborting_key(const FenceTarget& target) const;
  std::string instance_key(const NodeName& node) const;

  meta::Kv& kv_;
  const meta::Keys keys_;
};

}  // namespace etcfs::cluster
