#include "daemon/fence.h"

#include <unistd.h>

#include "base/log.h"
#include "block/reservations/device_reservations.h"
#include "cluster/reservation_agent.h"
#include "daemon/command_agent.h"
#include "input/advice.h"
#include "rt/worker.h"

namespace etcfs::daemon {
namespace {

// No node can have this name. Like a node's lock, this one outlasts the requests of a killed
// process, which a new registration would let through again.
constexpr const char* kRegistrationLock = "/registration";

Result<FenceChoice> reservation_agent(const Config& config, meta::Kv& kv,
                                      block::UringDevice& device, Occasion occasion) {
  auto reservations =
      std::make_unique<block::DeviceReservations>(config.device, device.descriptor());
  auto agent = std::make_unique<cluster::ReservationAgent>(
      *reservations, kv, config.fs_name,
      cluster::FenceWaits{.longest_request = config.longest_request});
  Result<void> usable;
  if (occasion == Occasion::kReloadCheck) {
    usable = agent->check_reload(config.node, block::inspect_reservations(config.device));
  } else if (!device.try_lock_node(kRegistrationLock).value_or(false)) {
    usable = invalid("has one registration per host, and another node on this host uses it");
  } else if (occasion == Occasion::kMount) {
    usable = agent->check_mount(config.node, block::inspect_reservations(config.device));
  } else if (const std::string part = reservations->topology().part; !part.empty()) {
    usable = invalid("is " + part + ", so the next mount will be refused");
  }
  if (!usable) {
    const std::string why = "--fence-agent pr: device " + config.device + " " + usable.message();
    if (occasion != Occasion::kResume) return invalid(why);
    ETCFS_LOG_WARN("reservations cannot protect this mount", log::field("why", why));
  }
  return FenceChoice{std::move(reservations), std::move(agent), config.fence_agent};
}

}  // namespace

Result<void> check_compatible_agents(const std::string& one, const std::string& other) {
  if ((one == cluster::kReservationAgent) == (other == cluster::kReservationAgent)) return {};
  return invalid(
      "persistent reservations shut out every host that does not use them, so all nodes must, "
      "or none");
}

// Other software, such as a fence program, may have registered this host.
Result<void> check_not_shut_out(const Config& config) {
  if (config.fence_agent == cluster::kReservationAgent) return {};
  const block::ReservationReport report = block::inspect_reservations(config.device);
  const bool left_by_pr = config.fence_agent == "none" && report.state &&
                          report.state->type == block::ReservationType::kAllRegistrants;
  if (!report.shuts_out_this_host() && !left_by_pr) return {};
  return invalid("device " + config.device + " has a persistent reservation (keys " +
                 block::keys_text(report.state->keys) +
                 "): mount with --fence-agent pr, or remove it with etcfsctl reservations --clear" +
                 input::option_text("--device", config.device) + input::connection_options(config));
}

void describe_write_bound(const Config& config, cluster::MembershipOptions& options) {
  options.tool_options = input::connection_options(config);
  options.grace_chosen = config.given.contains("longest-request");
  if (options.grace_chosen) {
    options.write_bound = {std::chrono::ceil<std::chrono::milliseconds>(config.longest_request)};
    return;
  }
  options.write_bound = {.unbounded = "the node had not yet read its timeouts"};
  options.measure_bound = [device = config.device] {
    return rt::offload(
        [directory = block::sysfs_directory(device)] { return block::write_bound_of(directory); });
  };
}

// Any volume may be switched to in-place overwrites later, so the filesystem's mode does not
// matter.
void warn_about_io_timeouts(const Config& config, const meta::Super& super) {
  const bool by_timer =
      config.given.contains("longest-request") || config.fence_agent == cluster::kReservationAgent;
  if (!by_timer ||
      !cluster::needs_bounded_requests(config.fence_agent, super.incompatible_features))
    return;
  const block::Topology topology = block::topology_of(block::sysfs_directory(config.device));
  for (const std::string& cause : block::io_timeout_warnings(topology, config.longest_request))
    ETCFS_LOG_WARN("--longest-request is too short for in-place overwrites on this device",
                   log::field("why", cause));
}

// What was asked for and cannot be had refuses the mount: who relies on a fence must not learn from
// a dead node that there is none.
Result<FenceChoice> fence_agent(const Config& config, meta::Kv& kv, block::UringDevice& device,
                                Occasion occasion) {
  if (config.fence_agent == cluster::kReservationAgent)
    return reservation_agent(config, kv, device, occasion);
  const std::string command = config.fence_command();
  const auto is_executable = [command] { return ::access(command.c_str(), X_OK) == 0; };
  if (config.fence_agent != "none" && !rt::offload(is_executable))
    return invalid("--fence-agent: " + command + " is not an executable file");
  if (occasion != Occasion::kResume) ETCFS_CHECK(check_not_shut_out(config));
  if (config.fence_agent == "none") return FenceChoice{};
  auto agent = std::make_unique<CommandAgent>(
      command, std::vector<std::pair<std::string, std::string>>{{"ETCFS_DEVICE", config.device},
                                                                {"ETCFS_FS", config.fs_name},
                                                                {"ETCFS_BY", config.node}});
  agent->share_instance_ids({kv, config.fs_name}, rt::offload([] { return ec2_instance_id(); }));
  return FenceChoice{.agent = std::move(agent), .said = config.fence_agent};
}

}  // namespace etcfs::daemon
