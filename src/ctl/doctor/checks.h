// The checks of `etcfsctl doctor`. None of them changes etcd's keys or the device.
#pragma once

#include <string>
#include <vector>

#include "ctl/overview.h"
#include "ctl/session.h"

namespace etcfs::ctl::doctor {

enum class Level { kOk, kSkipped, kWarning, kError };

struct Check {
  std::string name;
  Level level = Level::kOk;
  std::string detail, advice;
};
using Checks = std::vector<Check>;

// The level and the advice apply only if the check has not passed.
inline Check verdict(std::string name, bool passed, Level level, std::string detail,
                     std::string advice) {
  return {std::move(name), passed ? Level::kOk : level, std::move(detail),
          passed ? "" : std::move(advice)};
}

// Checks etcd, then calls `connected` if it can be used. Runs its own sessions.
void check_etcd(const Common& common, Checks& checks,
                const std::function<void(const Context&)>& connected);

// Names the files whose extents take the most room in etcd. Blocks.
Check check_extents(const Context& context, std::uint64_t quota_bytes);

// Warns of this filesystem's daemons on this host that have no path to their mount.
void check_mount_paths(const Common& common, Checks& checks);

// Warns of local files beneath the mount that holds `path`.
Check check_mount_point(const std::string& path);

// Connects to each live node from this host. Blocks.
void check_peer_channel(const Overview& overview, Checks& checks);

}  // namespace etcfs::ctl::doctor
