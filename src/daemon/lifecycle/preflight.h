// Preflight: the checks of etcd and the device that precede a join. They write nothing, so a
// refused mount leaves no dead node behind. All of them block.
#pragma once

#include <string>

#include "daemon/config.h"
#include "daemon/lifecycle/seams.h"

namespace etcfs::daemon {

// The reason of a failure after which no process can continue an existing mount. After any other
// failure, a later attempt may succeed.
inline constexpr Reason kMountIsLost = Reason::kStale;

class Preflight {
 public:
  Preflight(const Config& config, Backend& backend) : config_(config), backend_(backend) {}

  Result<void> check_vital_keys() const;
  // Checks that the device belongs to the filesystem, and returns its superblock. `mounted_uuid` is
  // that of the existing mount, or empty for a new one.
  Result<meta::Super> check_filesystem(const std::string& mounted_uuid) const;
  // Fails with kMountIsLost if a live node's fence agent is incompatible with ours.
  Result<void> check_fence_agents() const;

 private:
  Result<meta::RangeReply> read(const meta::RangeOp& op) const;
  Err unreadable_filesystem(Reason reason, bool mounted) const;
  Err damaged_key(const std::string& key) const;
  std::string fsck_options() const;

  const Config& config_;
  Backend& backend_;
};

}  // namespace etcfs::daemon
