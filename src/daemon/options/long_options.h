// The daemon's long options. The command line, the configuration file and -o lists all set them
// through this one table, so a value has the same syntax and limits everywhere.
#pragma once

#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "daemon/config.h"
#include "input/mounts.h"

namespace etcfs::daemon {

struct OptionValue {
  std::string type;  // for --help; empty for a switch
  std::function<Result<void>(Config&, const std::string&)> set;
  std::function<std::string(const Config&)> get;  // equal values give equal text
};

struct OptionSpec {
  std::string name;
  OptionValue value;
  std::string help;

  bool is_switch() const { return value.type.empty(); }
};

const std::vector<OptionSpec>& long_options();
const OptionSpec* find_long_option(std::string_view name);  // null if there is none

// Everything that is fixed for the life of a mount, by option name.
input::MountSettings fixed_settings(const Config& config);

}  // namespace etcfs::daemon
