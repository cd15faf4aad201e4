// The fence agent that a configuration asks for.
#pragma once

#include <memory>
#include <string>

#include "block/reservation.h"
#include "block/uring_device.h"
#include "cluster/fence_agent.h"
#include "cluster/membership.h"
#include "daemon/config.h"
#include "meta/kv.h"
#include "meta/schema/records.h"

namespace etcfs::daemon {

struct FenceChoice {
  std::unique_ptr<block::Reservations> reservations;
  std::unique_ptr<cluster::FenceAgent> agent;  // null: none
  std::string said;                            // for live/<node>
};
// Fails if nodes with these two agents, as live/<node> names them, cannot be mounted together.
Result<void> check_compatible_agents(const std::string& one, const std::string& other);

enum class Occasion {
  kMount,
  kReloadCheck,  // beside the running node
  kResume,       // the mount exists, and a refusal would lose its unsynced data
};
// Checks the device's reservations against the configuration. `device` must outlive the result.
// Blocks.
Result<FenceChoice> fence_agent(const Config& config, meta::Kv& kv, block::UringDevice& device,
                                Occasion occasion);

// Fails if a reservation shuts out a node that does not register. Blocks.
Result<void> check_not_shut_out(const Config& config);
// States how long this node's writes can take: as long as the operator says, or else the host.
void describe_write_bound(const Config& config, cluster::MembershipOptions& options);
// Logs the kernel's settings that exceed a `longest-request` on which in-place overwrites rely.
void warn_about_io_timeouts(const Config& config, const meta::Super& super);

}  // namespace etcfs::daemon
