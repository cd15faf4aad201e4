#include "daemon/fence.h"

#include <unistd.h>

#include "base/log.h"
#include "block/reservations/device_reservations.h"
#include "cluster/reservation_agent.h"
#include "daemon/command_agent.h"
#include "input/advice.h"

namespace etcfs::daemon {
namespace {

// No node can have this name. Like a node's lock, this one outlasts the requests of a killed
// process, which a new registration would let through again.
constexpr const char* kRegistrationLock = "/registration";

FenceChoice reservation_agent(const Config& config, meta::Kv& kv, block::UringDevice& device,
                              Occasion occasion) {
  auto reservations =
      std::make_unique<block::DeviceReservations>(config.device, device.descriptor());
  auto agent = std::make_unique<cluster::ReservationAgent>(*reservations, kv, config.fs_name);
  std::string why;
  if (occasion == Occasion::kReloadCheck) {
    why = agent->reload_refusal(config.node, block::inspect_reservations(config.device));
  } else if (!device.try_lock_node(kRegistrationLock).value_or(false)) {
    why = "has one registration per host, and another node on this host uses it";
  } else if (occasion == Occasion::kMount) {
    why = agent->refusal(config.node, block::inspect_reservations(config.device));
  } else if (const std::string part = reservations->topology().part; !part.empty()) {
    why = "is " + part + ", so the next mount will be refused";
  }
  if (!why.empty()) why = "--fence-agent pr: device " + config.device + " " + why;
  if (!why.empty() && occasion == Occasion::kResume)
    ETCFS_LOG_WARN("reservations cannot protect this mount",
                   log::field("why", std::exchange(why, {})));
  return {std::move(reservations), std::move(agent), config.fence_agent, why};
}

}  // namespace

std::string why_not_together(const std::string& one, const std::string& other) {
  constexpr const char* kReservations = "pr";
  if ((one == kReservations) == (other == kReservations)) return {};
  return "persistent reservations shut out every host that does not use them, so all nodes must, "
         "or none";
}

// Other software, such as a fence program, may have registered this host.
std::string why_shut_out(const Config& config) {
  if (config.fence_agent == "pr") return {};
  const block::ReservationReport report = block::inspect_reservations(config.device);
  const bool left_by_pr = config.fence_agent == "none" && report.state &&
                          report.state->type == block::ReservationType::kAllRegistrants;
  if (!report.shuts_out_this_host() && !left_by_pr) return {};
  return "device " + config.device + " has a persistent reservation (keys " +
         block::keys_text(report.state->keys) +
         "): mount with --fence-agent pr, or remove it with etcfsctl reservations --clear" +
         input::option_text("--device", config.device) + input::connection_options(config);
}

void warn_about_io_timeouts(const Config& config) {
  const block::Topology topology = block::topology_of(block::sysfs_directory(config.device));
  for (const std::string& cause : block::io_timeout_warnings(topology, config.longest_request))
    ETCFS_LOG_WARN("--longest-request is too short for in-place overwrites on this device",
                   log::field("why", cause));
}

// What was asked for and cannot be had refuses the mount: who relies on a fence must not learn from
// a dead node that there is none.
FenceChoice fence_agent(const Config& config, meta::Kv& kv, block::UringDevice& device,
                        Occasion occasion) {
  if (config.fence_agent == "pr") return reservation_agent(config, kv, device, occasion);
  FenceChoice out;
  if (occasion != Occasion::kResume) out.why = why_shut_out(config);
  if (config.fence_agent == "none") return out;
  out.said = config.fence_agent;
  const std::string command = config.fence_command();
  if (::access(command.c_str(), X_OK) != 0) {
    out.why = "--fence-agent: " + command + " is not an executable file";
    return out;
  }
  auto agent = std::make_unique<CommandAgent>(
      command, std::vector<std::pair<std::string, std::string>>{{"ETCFS_DEVICE", config.device},
                                                                {"ETCFS_FS", config.fs_name},
                                                                {"ETCFS_BY", config.node}});
  agent->share_instance_ids({kv, config.fs_name}, ec2_instance_id());
  out.agent = std::move(agent);
  return out;
}

}  // namespace etcfs::daemon
