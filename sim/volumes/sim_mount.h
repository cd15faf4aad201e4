// What `etcfsctl volume replicate` is on real hosts: the real sender and receiver, on the mounts of
// simulated ones.
#pragma once

#include "replica/sender.h"
#include "sim/volumes/host.h"

namespace etcfs::sim {

inline constexpr std::string_view kStagedPrefix = "staged-";  // of files in the root

// Sees a request before a process sends it. A killed process ends without sending it.
enum class HookResult { kContinues, kKilled };
using RequestHook = std::function<HookResult(const meta::ControlRequest&)>;

struct ReplicateRun {
  VolumeId source;
  meta::replication::Open open{.keep = meta::kDefaultKeep};  // the destination is in the root
  bool with_snapshots = false;
  std::uint64_t cut_after = UINT64_MAX;  // the pipe ends after so many bytes, in both directions
  RequestHook before_request;            // of the receiver
};

// Returns when both sides have ended. Staging files are not locked, so a copy must have one run at
// a time.
Result<replica::SendReport> run_replication(Cluster& cluster, Host& sender, Host& receiver,
                                            const ReplicateRun& run);

}  // namespace etcfs::sim
