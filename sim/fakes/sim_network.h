// The simulated network between nodes. A link behaves like a TCP connection: its frames arrive in
// order, a loss takes all later frames with it, and a partition holds frames back until it heals.
// Beyond that, a frame can arrive twice.
//
// The network has no fibers. A paused process therefore answers nothing, and the frames of a dead
// one still arrive. It must outlive its transports and links.
#pragma once

#include <functional>
#include <map>
#include <memory>
#include <set>
#include <string>
#include <vector>

#include "peer/frame.h"
#include "peer/transport.h"
#include "rt/rt.h"

namespace etcfs::sim {

enum class SimFrameFault {
  kNone,
  kLose,   // this direction of the link falls silent
  kReset,  // the frame is lost, and the link ends at both sides
  kRepeat,
  kLate,  // by up to late_max, even if its sender closes the link
};

struct SimNetworkFaults {
  unsigned lose = 0, reset = 0, repeat = 0, late = 0;  // per 10,000 frames
  Nanos late_max = 4s;

  static SimNetworkFaults random();  // none in a third of the draws
};

class SimNetwork {
 public:
  SimNetwork() = default;
  SimNetwork(const SimNetwork&) = delete;

  // For one process on `host`. Its key and address are new.
  std::unique_ptr<peer::Transport> make_transport(const std::string& host);

  // These last across the restarts of a host.
  void set_faults(const std::string& sender, const SimNetworkFaults& faults);
  void set_blocked(const std::string& from, const std::string& to, bool blocked);
  void partition(const std::string& a, const std::string& b, bool blocked);  // both directions
  void heal();                                                               // all partitions

  void reset(const std::string& a, const std::string& b);  // their present links
  // Before a crash: the host's peers do not learn that its links have ended.
  void power_off(const std::string& host);

  // Sees every frame as it is sent. kNone leaves it to the sender's faults. Must not block.
  std::function<SimFrameFault(const std::string& from, const std::string& to, const peer::Frame&)>
      on_frame;

  // Runs in the receiver's fiber before it gets a segment. May block.
  std::function<void(const std::string& host)> on_arrival;
  Nanos latency = 40us;  // of one way, on average

  std::size_t frames() const { return frames_; }
  std::size_t requests() const { return requests_; }
  const std::map<std::string, std::size_t>& faults() const { return fault_counts_; }  // by kind

 private:
  struct Pipe;
  class End;
  class Port;

  Nanos one_way_latency() const;
  bool blocked(const std::string& from, const std::string& to) const;
  std::shared_ptr<Pipe> make_pipe(const std::string& from, const std::string& to);
  void for_each_pipe(const std::function<void(Pipe&)>& visit);
  SimFrameFault choose_fault(const Pipe& pipe, std::string_view bytes);

  std::map<std::string, SimNetworkFaults> faults_;
  std::set<std::pair<std::string, std::string>> blocked_;
  std::set<std::string> powered_off_;
  std::map<std::string, Port*> listeners_;  // by address
  std::vector<std::weak_ptr<Pipe>> pipes_;
  std::size_t transports_ = 0, frames_ = 0, requests_ = 0;
  std::map<std::string, std::size_t> fault_counts_;
};

}  // namespace etcfs::sim
