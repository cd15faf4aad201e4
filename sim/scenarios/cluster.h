// Cluster: complete nodes on a simulated etcd and device, driven by a script.
//
// A scenario fails if an operation exceeds the time limit, if a node logs an unexpected ERROR
// line, or if etcd holds an inconsistent filesystem at the end.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "sim/checks/error_log.h"
#include "sim/scenarios/mount.h"

namespace etcfs::meta {
class Keys;
}

namespace etcfs::sim {

class SimDisk;
class SimKvServer;
class SimNetwork;

struct ClusterOptions {
  std::uint64_t seed = 1;
  std::uint64_t device_bytes = 256 * kMiB;
  std::uint64_t arena_bytes = 16 * kMiB;
  bool in_place = false;  // overwrite mode
  bool rejoin = false;    // a fenced node joins again, and repeats the interrupted calls
  bool journal = false;   // for Mount::restart()
  Nanos operation_limit = std::chrono::seconds(20);
  bool verbose = false;
  std::function<void(daemon::NodeConfig&)> configure;  // applied to every node
  std::uint64_t etcd_quota = 0;  // if set, the alarm NOSPACE fails the scenario
  bool random_tuning = false;    // see draw_tuning(); `configure` follows it
};

struct ScenarioReport {
  std::string failure;  // empty if the scenario passed
  std::size_t operations = 0;
  std::uint64_t trace_hash = 0;
  Nanos duration{};
};

inline std::uint64_t random_below(std::uint64_t n) {
  return rt::Runtime::current().random_below(n);
}

class Cluster {
 public:
  // Formats a filesystem and runs `script` in a fiber.
  static ScenarioReport run(const ClusterOptions& options,
                            const std::function<void(Cluster&)>& script);
  ~Cluster();
  Cluster(const Cluster&) = delete;
  Cluster& operator=(const Cluster&) = delete;

  Mount& mount(const std::string& name);     // starts a node, also the name of a stopped one
  Mount& add_node(const std::string& name);  // the caller starts the node
  // Ends the scenario. Must be called from a fiber.
  [[noreturn]] void fail(const std::string& text);
  // Ends the scenario unless `error`, an errno value, is 0.
  void require(int error, const std::string& what);
  void check_image();  // records inconsistencies in etcd as a failure; does not block

  const ClusterOptions& options() const { return options_; }
  const meta::Keys& keys() const { return *keys_; }
  SimKvServer& etcd() { return *etcd_; }
  SimDisk& disk() { return *disk_; }
  SimNetwork& network() { return *network_; }
  SimDisk& add_disk();  // another one of the same size, empty
  ErrorLog& errors() { return errors_; }

 private:
  Cluster(rt::Runtime& runtime, ClusterOptions options);
  void format();

  const ClusterOptions options_;
  ErrorLog errors_;
  std::unique_ptr<meta::Keys> keys_;
  std::unique_ptr<SimKvServer> etcd_;
  std::unique_ptr<SimDisk> disk_;
  std::unique_ptr<SimNetwork> network_;
  std::vector<std::unique_ptr<SimDisk>> other_disks_;
  std::vector<std::unique_ptr<Mount>> mounts_;
  std::string failure_;
};

}  // namespace etcfs::sim
