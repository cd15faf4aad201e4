// Where the daemon of a mount serves its monitoring pages to etcfsctl.
#pragma once

#include <string>

namespace etcfs::input {

// `device` is the mount's MAJOR:MINOR.
inline std::string monitor_socket_path(const std::string& device) {
  return "/run/etcfs/" + device + ".sock";
}

}  // namespace etcfs::input
