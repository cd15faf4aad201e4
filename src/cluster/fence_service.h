// FenceService: sees to it that the device writes of fenced nodes end, and that their space comes
// back (docs/architecture/fencing.md). It works from what stands in etcd alone, so whoever dies
// over it, another goes on. Runs on every node; only one with an agent can end writes.
#pragma once

#include <memory>
#include <set>

#include "cluster/fence_agent.h"
#include "cluster/membership.h"
#include "meta/guard.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::cluster {

struct FenceOptions {
  Nanos time_limit = std::chrono::seconds(60);  // of one try
  Nanos first_pause =
      std::chrono::seconds(1);  // after a try that failed, then twice as long each time …
  Nanos last_pause = std::chrono::seconds(60);  // … up to this
  Nanos grace{};                                // the grace period for late writes
};

class FenceService {
 public:
  // agent: may be null.
  FenceService(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard,
               Membership& membership, FenceAgent* agent, FenceOptions options);
  ~FenceService();  // without stop() this is a crash
  void start();
  void stop();  // an agent at work is abandoned: the others see that this node has left; not from a
                // fiber of its own

  // The rebooted nodes whose earlier arenas only wait for the grace period.
  std::set<NodeName> returning() const;
  // There is such a node, or a fence agent has just begun its work.
  bool expects_arenas() const;

  struct Impl;

 private:
  std::unique_ptr<Impl> impl_;
};

}  // namespace etcfs::cluster
