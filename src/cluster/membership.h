// Membership: epochs, beats, joining, leaving and fencing (design section 9). What ends the device
// writes of a fenced node is FenceService's.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <string>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "meta/guard.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"
#include "rt/rt.h"

namespace etcfs::cluster {

class HealthSensor;
class NodeHealth;

// Who we are, as far as it proves that a predecessor is gone.
struct HostIdentity {
  std::string boot_id, machine_id;
  std::uint64_t device_dev = 0, device_ino = 0;
  // True when the OFD lock on the device descriptor at this node's offset was taken: every process
  // of that node name on this device node is gone and its requests have ended.
  bool device_lock_taken = false;
};

struct MembershipOptions {
  Nanos ttl = std::chrono::seconds(3);
  Nanos beat_interval = std::chrono::milliseconds(500);
  Nanos longest_request = std::chrono::seconds(30);  // of the device
  // Announced in each heartbeat. The result of `measure_bound`, which may block, replaces it.
  meta::WriteBound write_bound{.limit = std::chrono::milliseconds(1)};
  std::function<meta::WriteBound()> measure_bound;
  // The operator has chosen the grace period. It is then the shortest wait, and also applies to
  // nodes that state no bound.
  bool grace_chosen = true;
  std::string tool_options;  // with which etcfsctl reaches this filesystem, for the log
  HealthSensor *etcd = nullptr, *device = nullptr;   // may be null
  // Asked before another node is fenced; may block. An outage of the device that all share keeps
  // the others from giving beats: they are not to be blamed for it.
  std::function<bool()> device_answers = [] { return true; };
  std::string version, host, mountpoint, source;
  // What this node fences others with, as live/<node> says; empty: nothing, and it leaves no
  // intents.
  std::string fence_agent;
  std::uint64_t features = 0;  // announced in each heartbeat; see meta/schema/features.h
  bool peer_channel = false;   // the filesystem has it, so join() lets old requests expire
};

class Membership {
 public:
  Membership(meta::Kv& kv, const meta::Keys& keys, NodeName node, HostIdentity host,
             MembershipOptions options);
  ~Membership();

  struct Joined {
    Epoch epoch;
    StepNo seq;                      // value of seq/<node>
    std::vector<Epoch> proven_dead;  // older epochs of this name whose writes have provably ended
    // The revision at which the epoch `after` of join() ended; 0 if a later one has ended too.
    Revision previous_end;
  };
  // Takes the next epoch in one transaction. Waits for the TTL where a predecessor is neither
  // provably gone nor seen alive. kBusy: a process of this name is alive (its beat moved).
  // kWouldBlock: others are still ending the device writes of a predecessor. Blocks. after: an
  // epoch that this name has had for certain. kCorrupt: etcd knows only lower ones, so it is not
  // the etcd that it was.
  Result<Joined> join(Time deadline, Epoch after = {});
  // Goes on with the epoch of a predecessor of this process that is provably gone; start() gives
  // the first beat. kFenced: that epoch is over. Blocks.
  Result<Joined> resume(Epoch epoch, Time deadline);
  // Beats, watches, fencing of others. Blocks, at most a TTL, until the others are known and there
  // is a lease; both come by themselves later where etcd is slow.
  void start();
  // One transaction that drops beat and live and raises the epoch: frees all locks. After the
  // commit stream has stopped. Blocks.
  Result<void> leave();
  void stop();  // ends the fibers without leaving

  // Adds the peer channel to live/<node>. After start(), it also puts that record once more.
  void advertise(std::string address, std::string peer_key);

  Epoch epoch() const;
  std::int64_t lease() const;           // for want/ and live/ keys; 0 until start()
  void lease_gone(std::int64_t lease);  // etcd does not know it: another is asked for at once
  Time deadline() const;                // start of the last proven beat + TTL - margin
  Nanos ttl() const;
  const NodeHealth& health() const;
  bool healthy() const;  // NodeHealth::healthy()
  // False only when the epoch is certainly no longer the node's current one.
  bool is_current(const NodeName& node, Epoch epoch) const;
  // Time{} if the writes of this epoch have provably ended, else `grace` after this node learnt
  // that the epoch was over; with reservations, after note_shut_out(). Time::max(): not known yet.
  Time grace_ends_at(const NodeName& node, Epoch epoch, Nanos grace) const;
  // From when on nothing that this epoch has sent can reach the device any more. As above, but by
  // the bound that the epoch has stated. After Time::max(), on_ended() tells of a change.
  Time writes_over_at(const NodeName& node, Epoch epoch, Nanos grace) const;
  // Logs once what the files that this epoch was overwriting wait for.
  void explain_locked_files(const NodeName& node, Epoch epoch);
  void note_shut_out(const NodeName& node, Epoch last);  // the device refuses epochs up to `last`
  void note_writes_ended(const NodeName& node, Epoch first, Epoch last);
  // Latest known epoch of every node whose beat stands.
  std::map<NodeName, Epoch> members() const;
  bool awaits_rejoin(Nanos within) const;  // of a fenced node that was last heard so recently
  // fn(node) runs on the runtime thread, must not block, whenever an epoch/ key was seen to rise.
  void on_epoch_raised(std::function<void(const NodeName&, Epoch)> fn);
  // More is known about the end of that node's writes. As above.
  void on_ended(std::function<void(const NodeName&)> fn);
  void on_fenced(std::function<void()> fn);  // our own epoch was raised by another

  struct Impl;

 private:
  std::unique_ptr<Impl> impl_;
};

}  // namespace etcfs::cluster
