// Turns the settings gathered from the command line and the configuration file into a Config.
#pragma once

#include <string>
#include <vector>

#include "daemon/config.h"
#include "input/config_file.h"

namespace etcfs::daemon {

struct Resolution {
  Config config;
  std::vector<std::string> warnings;
  Result<void> valid;  // whether `config` is complete and valid
  bool bad_address =
      false;  // such an error has the exit status of a failed mount, not of bad usage
};

// `source` is ENDPOINTS/NAME as mount(8) passes it, or empty. The -o list, settings["options"],
// overrides the other settings.
Resolution resolve_settings(input::Settings settings, const std::string& source);

bool is_mount_option_list(const std::string& text);

}  // namespace etcfs::daemon
