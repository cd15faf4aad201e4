// EarlierEpochs finds out when the writes of an epoch have ended that no fence will deal with,
// because its node has joined again or left (docs/architecture/fencing.md).
//
// With reservations, it starts the grace period once the device refuses the epoch. After a recorded
// reboot, it frees the epoch's arenas when the grace period is over. Every node does both, and the
// record stays until the arenas are free, so a crash only restarts the wait.
#pragma once

#include <map>
#include <set>
#include <vector>

#include "cluster/fencing/host_records.h"
#include "cluster/membership.h"

namespace etcfs::cluster {

class EarlierEpochs {
 public:
  struct Records {  // at one revision
    std::map<NodeName, Epoch> current;
    std::map<NodeName, Epoch> heartbeats;  // 0 if it does not decode
    std::vector<Reboot> reboots;
  };

  EarlierEpochs(meta::Kv& kv, const meta::Keys& keys, Membership& membership, FenceAgent* agent,
                Nanos grace)
      : kv_(kv), keys_(keys), membership_(membership), agent_(agent), grace_(grace) {}

  void update(Records records);
  bool has_work() const { return !records_.reboots.empty() || !unverified().empty(); }
  void work();  // blocks; repeat it while there is work
  // The nodes whose arenas should be free soon.
  std::set<NodeName> returning() const;

 private:
  std::map<NodeName, Epoch> unverified() const;
  void verify();
  Result<void> release(const Reboot& reboot);

  meta::Kv& kv_;
  const meta::Keys& keys_;
  Membership& membership_;
  FenceAgent* const agent_;
  const Nanos grace_;
  Records records_;
  std::map<NodeName, Epoch> verified_;  // the last epoch that the device is known to refuse
  Time updated_{}, next_verification_{};
  Nanos verification_pause_{};
};

}  // namespace etcfs::cluster
