// World: a whole cluster in one simulated runtime: one etcd, one device, N nodes with their
// clients, and the accidents that befall them. Everything follows from the seed.
//
// A run goes in rounds: clients work for a while; then something happens (a crash of one or more
// nodes between any two steps of anything, a clean restart, a successor of the process, the loss of
// an etcd leader, of its quorum, of its space or of all leases, a compaction, a partition of a node
// from etcd, in one direction or both, after which it goes on or has been fenced); then, with the
// others drained, a survivor or the restarted node reads the whole tree. The clocks of the nodes go
// at different speeds, and the links between them fail independently of all that. What was asked
// and answered is judged afterwards against ModelFs (History), the contents of etcd at many moments
// by check/, and ERROR lines, ENOSPC and the duration of operations by sim/checks.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "check/image.h"
#include "daemon/node.h"
#include "rt/random.h"
#include "rt/rt.h"
#include "sim/checks/error_log.h"
#include "sim/checks/progress_check.h"
#include "sim/checks/space_check.h"
#include "sim/client.h"
#include "sim/fakes/sim_fence_agent.h"
#include "sim/fakes/sim_reservations.h"
#include "sim/history.h"
#include "sim/host/sim_host.h"
#include "sim/simulate.h"

namespace etcfs::sim {

// Runs the mixed workload to its end in this thread.
SimReport simulate_world(const SimOptions& options);

class World {
 public:
  World(rt::Runtime& runtime, const SimOptions& options);
  ~World();
  void run(SimReport& report);     // in a fiber; blocks until the run is over
  void finish(SimReport& report);  // not in a fiber: ends all nodes and judges the history

 private:
  struct Slot : SimHost {
    using SimHost::SimHost;
    unsigned number = 0;
    std::unique_ptr<SimReservations> reservations;  // these two are of one process
    std::unique_ptr<cluster::FenceAgent> agent;
    std::vector<std::unique_ptr<Client>> clients;
    bool up = false, failed = false;
    bool over = false;           // its epoch was raised by another node
    bool woken = false;          // it stood still, and has not proven since that it lives
    bool device_failed = false;  // in this life
    Nanos ttl{};  // as its own clock measures it
  };
  void format();
  // Blocks until it serves; false: it does not. succeeds: under the same mount, with what the last
  // process has left.
  bool boot(Slot& slot, bool succeeds = false);
  void configure(const Slot& slot, daemon::NodeConfig& config) const;
  void use_agent(Slot& slot, bool succeeds);
  void use_reservations(Slot& slot, bool succeeds);
  void replace(Slot& slot);
  void start_clients(Slot& slot);
  void bury(Slot& slot);  // kills and destroys
  void crash(std::vector<Slot*> victims, bool power_cut);
  void restart_cleanly(Slot& slot);
  void client_loop(Slot& slot, Client& client);
  bool drain();  // no new operations; blocks until none is under way
  bool in_node(Slot& slot, std::function<bool()> body);  // in a fiber of the node; blocks
  bool recheck();                                        // walk and checkpoint
  bool sync(Slot& slot);                                 // false: it cannot, or serves no more
  void disturb();
  void cut_off(Slot& slot);  // from etcd, for longer than a TTL at times
  void trouble_etcd();       // for all nodes alike: nobody is fenced for it
  void partition_peers();    // from each other; it lasts until the next call
  void trouble_device(Slot& slot);
  void epoch_raised(const meta::WatchEvent& event);
  void kill_somewhere(const std::vector<Slot*>& victims);
  bool overwriting(const Slot& slot);  // bytes of a file, where they are
  void check_image(const char* when);
  void check_operation(const Record& record);  // at its call and at its return
  std::uint64_t available_blocks();            // see SpaceCheck
  void check_no_waits();
  void check_write(const std::string& life, std::uint64_t block, std::uint64_t blocks);
  check::Image image_now();
  static std::set<Ino> files_at(const check::Image& image, std::uint64_t block,
                                std::uint64_t blocks);
  void check_late_write(const std::string& life, std::uint64_t block, std::uint64_t blocks);
  void fail(std::string text);
  std::vector<Slot*> running();
  std::uint64_t below(std::uint64_t n) { return random_.below(n); }

  rt::Runtime& runtime_;
  const SimOptions options_;
  ErrorLog errors_;
  rt::Random random_;
  meta::Keys keys_;
  SimKvServer etcd_;
  SimDisk disk_;
  SimNetwork network_;
  meta::Super super_;
  History history_;
  ProgressCheck progress_;
  SpaceCheck space_{[this] { return available_blocks(); }};
  std::vector<std::unique_ptr<Slot>> slots_;
  std::map<std::string, std::pair<NodeName, Epoch>> lives_;  // by the name that their devices have
  SimKvOptions kv_options_;
  SimDeviceOptions device_options_;
  bool fence_agents_ = false;
  std::optional<SimReservedDisk> reserved_disk_;  // if the agents use reservations
  SimReport* report_ = nullptr;
  Revision checked_;
  void count(const char* fault) { report_->faults[fault]++; }
  Slot* cut_ = nullptr;

  bool issuing_ = false;
  unsigned under_way_ = 0, most_under_way_ = 1;
  std::size_t steps_ = 0;
  rt::Condition changed_;
};

}  // namespace etcfs::sim
