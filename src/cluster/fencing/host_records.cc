#include "cluster/fencing/host_records.h"

#include <algorithm>
#include <charconv>

#include "meta/guard.h"
#include "meta/schema/records.h"
#include "rt/rt.h"

namespace etcfs::cluster {
namespace {
constexpr int kHostRecordAttempts = 5;
constexpr Nanos kAttemptTimeout = 2s, kHostRecordPause = 200ms;
constexpr auto kLockTtl = 15s;
}  // namespace

std::string HostRecords::preempted_prefix(const NodeName& node) const {
  return keys_.all("host") + node + "/preempted/";
}

std::string HostRecords::preempted_key(const FenceTarget& host) const {
  return preempted_prefix(host.node) + (host.machine_id.empty() ? host.boot_id : host.machine_id);
}

std::string HostRecords::aborting_key(const FenceTarget& target) const {
  return keys_.all("host") + target.node + "/aborting/" + std::to_string(target.epoch.v);
}

std::string HostRecords::instance_key(const NodeName& node) const {
  return keys_.all("host") + node + "/instance";
}

// Every transaction in this file is idempotent.
Result<meta::TxnReply> HostRecords::commit(const meta::Txn& txn) {
  for (int attempt = 1;; attempt++) {
    meta::TxnOutcome outcome = kv_.txn(txn, rt::now() + kAttemptTimeout);
    if (outcome.done()) return std::move(outcome.reply);
    if (attempt == kHostRecordAttempts) return Reason::kUnavailable;
    rt::sleep_for(kHostRecordPause);
  }
}

Result<void> HostRecords::commit_in_epoch(const FenceTarget& self, meta::KvOp op) {
  const meta::Txn txn{.compares = {meta::Guard(keys_, self.node, self.epoch).compare()},
                      .success = {std::move(op)}};
  ETCFS_TRY(const meta::TxnReply reply, commit(txn));
  if (!reply.succeeded) return Reason::kFenced;
  return {};
}

Result<meta::RangeReply> HostRecords::read_prefix(const std::string& prefix) {
  const meta::Txn txn{.success = {meta::RangeOp{prefix, meta::prefix_end(prefix)}}};
  ETCFS_TRY(const meta::TxnReply reply, commit(txn));
  const auto* range = reply.ops.empty() ? nullptr : std::get_if<meta::RangeReply>(&reply.ops[0].v);
  if (!range) return Reason::kUnavailable;
  return *range;
}

Result<KnownNodes> HostRecords::nodes() {
  ETCFS_TRY(const auto epochs, read_prefix(keys_.all("epoch")));
  ETCFS_TRY(const auto beats, read_prefix(keys_.all("beat")));
  ETCFS_TRY(const auto leases, read_prefix(keys_.all("live")));
  KnownNodes nodes;
  for (const meta::KeyValue& epoch : epochs.kvs) {
    const auto name = keys_.parse_node("epoch", epoch.key);
    if (!name) continue;
    KnownNode& node = nodes[*name];
    node.has_lease = std::ranges::count(leases.kvs, keys_.live(*name), &meta::KeyValue::key) > 0;
    const auto found = std::ranges::find(beats.kvs, keys_.beat(*name), &meta::KeyValue::key);
    if (found == beats.kvs.end()) continue;
    const Result<meta::Beat> beat = meta::decode_beat(found->value);
    if (!beat) continue;
    node.has_heartbeat = beat->epoch >= meta::decode_epoch(epoch.value).value_or({});
    node.machine_id = beat->machine_id;
    node.boot_id = beat->boot_id;
  }
  return nodes;
}

meta::PutOp HostRecords::put_preempted(const FenceTarget& target) const {
  return {preempted_key(target), target.host, 0};
}

// Without the intent, the fence is complete and the host may be back already.
Result<void> HostRecords::add_preempted(const FenceTarget& target) {
  const meta::Txn txn{
      .compares = {{.op = meta::Compare::Op::kGreater, .key = keys_.fence(target.node)}},
      .success = {put_preempted(target)}};
  ETCFS_CHECK(commit(txn));
  return {};
}

Result<std::vector<NodeName>> HostRecords::preempted() {
  const std::string prefix = keys_.all("host");
  ETCFS_TRY(const auto records, read_prefix(prefix));
  std::vector<NodeName> nodes;
  for (const meta::KeyValue& record : records.kvs)
    if (const auto end = record.key.find("/preempted/", prefix.size()); end != std::string::npos)
      nodes.push_back(record.key.substr(prefix.size(), end - prefix.size()));
  return nodes;
}

Result<void> HostRecords::forget_preempted(const NodeName& node) {
  ETCFS_TRY(const auto records, read_prefix(preempted_prefix(node)));
  for (const meta::KeyValue& record : records.kvs) {
    const meta::Txn txn{.compares = {{.key = record.key, .number = record.mod_revision.v}},
                        .success = {meta::DeleteOp{record.key, {}}}};
    ETCFS_CHECK(commit(txn));
  }
  return {};
}

// Being a write, this goes through etcd's log and cannot be answered from stale state.
Result<void> HostRecords::confirm_epoch(const FenceTarget& self) {
  return commit_in_epoch(self, meta::DeleteOp{preempted_key(self), {}});
}

Result<void> HostRecords::set_aborting(const FenceTarget& target, bool aborting) {
  const meta::KvOp put = meta::PutOp{aborting_key(target), {}, 0};
  const meta::KvOp erase = meta::DeleteOp{aborting_key(target), {}};
  ETCFS_CHECK(commit({.success = {aborting ? put : erase}}));
  return {};
}

Result<bool> HostRecords::is_aborting(const FenceTarget& target) {
  ETCFS_TRY(const auto records, read_prefix(aborting_key(target)));
  return !records.kvs.empty() && records.kvs[0].key == aborting_key(target);
}

meta::PutOp HostRecords::put_reboot(const Reboot& reboot) const {
  return {keys_.all("host") + reboot.node + "/rebooted/" + std::to_string(reboot.last.v),
          std::to_string(reboot.first.v), 0};
}

std::optional<Reboot> HostRecords::parse_reboot(const meta::KeyValue& record) const {
  const auto epoch_in = [](std::string_view text) {
    Epoch epoch;
    std::from_chars(text.data(), text.data() + text.size(), epoch.v);
    return epoch;
  };
  const std::string name = record.key.substr(keys_.all("host").size());
  Reboot reboot{name.substr(0, name.find('/')), epoch_in(record.value),
                epoch_in(name.substr(name.rfind('/') + 1))};
  const meta::PutOp expected = put_reboot(reboot);
  if (expected.key != record.key || expected.value != record.value) return std::nullopt;
  return reboot;
}

Result<void> HostRecords::confirm_ended(const NodeName& node, Epoch last) {
  meta::PutOp put = put_reboot({node, Epoch{}, last});
  ETCFS_TRY(put.lease, kv_.lease_grant(150s, rt::now() + 10s));
  ETCFS_CHECK(commit({.success = {put}}));
  return {};
}

Result<void> HostRecords::forget_reboot(const Reboot& reboot) {
  ETCFS_CHECK(commit({.success = {meta::DeleteOp{put_reboot(reboot).key, {}}}}));
  return {};
}

// Revoking the lease also frees a lock whose acquisition lost its reply.
Result<void> HostRecords::exclusively(const std::function<Result<void>()>& task) {
  const std::string key = keys_.all("host") + "lock";
  for (const Time end = rt::now() + 2 * kLockTtl; rt::now() < end;
       rt::sleep_for(kHostRecordPause)) {
    const auto lease = kv_.lease_grant(kLockTtl, rt::now() + kAttemptTimeout);
    if (!lease) continue;
    const auto reply =
        commit({.compares = {{.key = key}}, .success = {meta::PutOp{key, {}, *lease}}});
    const bool locked = reply && reply->succeeded;
    const Result<void> result = locked ? task() : Result<void>();
    (void)kv_.lease_revoke(*lease, rt::now() + kAttemptTimeout);
    if (locked) return result;
  }
  return Reason::kTimeout;
}

Result<void> HostRecords::put_instance_id(const FenceTarget& self, const std::string& id) {
  return commit_in_epoch(self, meta::PutOp{instance_key(self.node), self.boot_id + ' ' + id, 0});
}

// The name may have moved to a host that records nothing, so the boot id must match.
Result<std::string> HostRecords::instance_id(const FenceTarget& target) {
  ETCFS_TRY(const auto records, read_prefix(instance_key(target.node)));
  const std::string boot = target.boot_id + ' ';
  if (target.boot_id.empty() || records.kvs.empty() || !records.kvs[0].value.starts_with(boot))
    return std::string();
  return records.kvs[0].value.substr(boot.size());
}

}  // namespace etcfs::cluster
