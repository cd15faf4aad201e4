// The arguments of the commands of `etcfsctl cluster`. Each command uses some of them.
#pragma once

#include "base/units.h"
#include "ctl/setup/description.h"

namespace etcfs::ctl::setup {

struct Options {
  std::vector<std::string> operands, witnesses, stopped;
  std::string fs = "data", device, mountpoint, mount_options;
  std::string fence_agent{kChosenFenceAgent};
  std::string ca_key, write_directory, via;
  std::uint64_t quota_bytes = 0, members = 0;  // 0: not given
  std::uint64_t port = kDefaultPort, days = 730;
  Nanos wait = 300s;
  bool json = false, yes = false, dry_run = false, new_ca = false, force = false;
  bool allow_data = false, allow_two = false, allow_pause = false;
};

}  // namespace etcfs::ctl::setup
