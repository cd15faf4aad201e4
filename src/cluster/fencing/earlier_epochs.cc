#include "cluster/fencing/earlier_epochs.h"

#include <algorithm>
#include <utility>

#include "base/log.h"
#include "cluster/fence_records.h"

namespace etcfs::cluster {
namespace {
constexpr Nanos kRebootReleaseTimeout = 20s;
constexpr Nanos kFirstVerificationPause = 500ms, kLastVerificationPause = 10s;
}  // namespace

void EarlierEpochs::update(Records records) {
  if (records.current != records_.current) {
    updated_ = next_verification_ = rt::now();
    verification_pause_ = kFirstVerificationPause;
  }
  for (const Reboot& reboot : records.reboots)
    if (reboot.confirmed()) membership_.note_writes_ended(reboot.node, reboot.first, reboot.last);
  std::erase_if(records.reboots, [](const Reboot& reboot) { return reboot.confirmed(); });
  records_ = std::move(records);
}

// The epoch that a heartbeat names is alive or gets a fence, which also waits for the abort.
std::map<NodeName, Epoch> EarlierEpochs::unverified() const {
  std::map<NodeName, Epoch> last;
  if (!agent_ || !agent_->registration()) return last;
  for (const auto& [node, current] : records_.current) {
    const Epoch end = records_.heartbeats.contains(node) ? records_.heartbeats.at(node) : current;
    const Epoch done = verified_.contains(node) ? verified_.at(node) : Epoch{};
    if (done.v + 1 < end.v) last[node] = Epoch{end.v - 1};
  }
  return last;
}

void EarlierEpochs::verify() {
  const std::map<NodeName, Epoch> last = unverified();
  if (last.empty() || rt::now() < next_verification_) return;
  next_verification_ = rt::now() + verification_pause_;
  verification_pause_ = std::min(2 * verification_pause_, kLastVerificationPause);
  std::map<NodeName, Epoch> without_key = last;
  for (auto& [node, epoch] : without_key)
    if (!records_.heartbeats.contains(node)) --epoch.v;  // a clean unmount may keep its key
  for (const NodeName& node : agent_->shut_out(without_key)) {
    verified_[node] = last.at(node);
    membership_.note_shut_out(node, last.at(node));
  }
}

void EarlierEpochs::work() {
  verify();
  const std::vector<Reboot> reboots = records_.reboots;  // update() may run meanwhile
  for (const Reboot& reboot : reboots) {
    if (rt::now() < membership_.grace_ends_at(reboot.node, reboot.last, grace_)) continue;
    if (!release(reboot)) continue;
    std::erase_if(records_.reboots, [&](const Reboot& other) {
      return other.node == reboot.node && other.last == reboot.last;
    });
  }
}

Result<void> EarlierEpochs::release(const Reboot& reboot) {
  membership_.note_writes_ended(reboot.node, reboot.first, reboot.last);
  ETCFS_TRY(const std::size_t freed, free_arenas(kv_, keys_, reboot.node, reboot.first, reboot.last,
                                                 rt::now() + kRebootReleaseTimeout));
  if (freed > 0)
    ETCFS_LOG_INFO("the space that a node held before its reboot is free again",
                   log::field("node", reboot.node), log::field("arenas", freed));
  return HostRecords(kv_, keys_).forget_reboot(reboot);
}

std::set<NodeName> EarlierEpochs::returning() const {
  std::set<NodeName> nodes;
  if (rt::now() < updated_ + grace_ + kRebootReleaseTimeout)
    for (const Reboot& reboot : records_.reboots) nodes.insert(reboot.node);
  return nodes;
}

}  // namespace etcfs::cluster
