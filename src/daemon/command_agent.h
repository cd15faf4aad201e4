// Fences with an executable of the operator's: the contract is in docs/runbooks/fencing.md.
#pragma once

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "cluster/fence_agent.h"
#include "cluster/fencing/host_records.h"

namespace etcfs::daemon {

class CommandAgent final : public cluster::FenceAgent {
 public:
  // environment: what it is told beside the target, as NAME, value.
  CommandAgent(std::string path, std::vector<std::pair<std::string, std::string>> environment)
      : path_(std::move(path)), environment_(std::move(environment)) {}
  // Records this host's EC2 instance id, which may be empty, and gives the program the target's.
  void share_instance_ids(cluster::HostRecords records, std::string own_id);
  Result<void> enter(const cluster::FenceTarget& self) override;
  Result<void> fence(const cluster::FenceTarget& target, Time deadline) override;

 private:
  const std::string path_;
  const std::vector<std::pair<std::string, std::string>> environment_;
  std::optional<cluster::HostRecords> records_;
  std::string instance_id_;
};

// Nitro instances have their id in DMI. Empty on other hosts.
std::string ec2_instance_id(const std::string& file = "/sys/class/dmi/id/board_asset_tag");

// Runs a program to its end, or kills it and what it has started at the deadline (kTimeout). Its
// exit status; 128 + signal where one ended it. Not a shell. Standard output and error are ours.
// Blocks.
Result<int> run_program(const std::vector<std::string>& argv,
                        const std::vector<std::string>& environment, Time deadline);

}  // namespace etcfs::daemon
