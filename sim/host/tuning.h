// Other settings of the sharing policy than the shipped ones, for the simulator.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <vector>

namespace etcfs::daemon {
struct NodeConfig;
}

namespace etcfs::sim {

// `mode` is automatic, move or forward. Each setting is NAME=VALUE. Throws std::invalid_argument.
std::function<void(daemon::NodeConfig&)> with_tuning(const std::string& mode,
                                                     const std::vector<std::string>& settings = {});

// Draws every constant for half of the seeds. In half of those, each node has its own.
void draw_tuning(std::uint64_t seed, daemon::NodeConfig& config);

}  // namespace etcfs::sim
