// Transport: the child process whose standard input and output lead to `volume receive`.
#pragma once

#include <filesystem>
#include <string>

#include "ctl/process/piped_child.h"

namespace etcfs::ctl::replication {

// The values of --via and --command. At most one is set.
struct Route {
  std::string via, command;
};

class Transport : public PipedChild {
 public:
  Result<void> connect(const Route& route) {
    if (!route.via.empty()) return start({"/bin/sh", "-c", route.via + " etcfsctl volume receive"});
    if (!route.command.empty()) return start({"/bin/sh", "-c", route.command});
    std::error_code ignored;
    return start({std::filesystem::read_symlink("/proc/self/exe", ignored), "volume", "receive"});
  }
};

}  // namespace etcfs::ctl::replication
