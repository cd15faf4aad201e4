// FenceAgent: the seam to whatever can end a dead node's access to the device
// (docs/architecture/fencing.md). Real: daemon/command_agent (an executable),
// cluster/reservation_agent (persistent reservations); simulated: sim/fakes/sim_fence_agent.
#pragma once

#include <map>
#include <set>
#include <string>
#include <string_view>

#include "base/ids.h"
#include "base/result.h"
#include "base/units.h"

namespace etcfs::cluster {

inline constexpr std::string_view kReservationAgent = "pr";

// The process whose access is to end, as its last beat described it.
struct FenceTarget {
  NodeName node;
  Epoch epoch;
  std::string host, machine_id, boot_id;
};

// This host's permission to write, for agents that must obtain one. Both methods block.
class Registration {
 public:
  enum class Status { kIntact, kNeedsRepair, kLost };
  virtual ~Registration() = default;
  virtual Status check(bool after_conflict) = 0;
  // No write may be in flight from this call until one returns kIntact.
  virtual Status repair() = 0;
};

class FenceAgent {
 public:
  virtual ~FenceAgent() = default;
  // Done: nothing that the target has sent or will send reaches the device from now on. Anything
  // else is tried again, here or on another node. So it may be called for what is done already, and
  // by two at once. Blocks, until the deadline at most; its fiber may be killed.
  virtual Result<void> fence(const FenceTarget& target, Time deadline) = 0;
  // This node has joined under that epoch and has not yet anything of the device: makes it one that
  // can be fenced. Blocks.
  virtual Result<void> enter(const FenceTarget& /*self*/) { return {}; }
  // Replaces enter() in a process that continues its predecessor's epoch. Does not block.
  virtual void resume(const FenceTarget& /*self*/) {}
  virtual std::string problem() const { return {}; }  // why the last enter() failed, if known
  virtual Registration* registration() { return nullptr; }
  // The nodes for which the device verifiably refuses new writes of all epochs up to the given
  // one. Changes nothing. Blocks.
  virtual std::set<NodeName> shut_out(const std::map<NodeName, Epoch>& /*last*/) { return {}; }
  // It has left, its writes have ended. Blocks.
  virtual void leave() {}
};

}  // namespace etcfs::cluster
