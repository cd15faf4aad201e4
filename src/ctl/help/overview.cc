#include "ctl/help/overview.h"

#include <fmt/format.h>

#include <vector>

#include "base/assert.h"

namespace etcfs::ctl {

std::string command_overview(const std::map<std::string, std::string>& summaries) {
  const struct {
    const char* task;
    std::vector<std::string> commands;
  } groups[] = {
      {"Set up", {"cluster", "qualify", "mkfs", "upgrade", "destroy"}},
      {"See what is going on",
       {"status", "doctor", "nodes", "df", "top", "locks", "arenas", "extents"}},
      {"Manage volumes", {"volume", "snapshot", "quota", "hold"}},
      {"Protect data", {"sync", "backup", "restore", "checksum"}},
      {"Maintain the disk", {"defrag", "evacuate", "trim"}},
      {"Find and repair damage", {"scrub", "check", "fsck", "salvage", "accept-loss", "rescue"}},
      {"Deal with failed nodes", {"fence", "fenced", "forget", "reservations"}}};
  // The shell completions and the manual page read the lines after this with two leading spaces.
  std::string text = "\nSubcommands:";
  std::size_t listed = 0;
  for (const auto& [task, commands] : groups) {
    text += fmt::format("\n {}:\n", task);
    for (const std::string& name : commands)
      text += fmt::format("  {:<14}{}\n", name, summaries.at(name));
    listed += commands.size();
  }
  ETCFS_ASSERT(listed == summaries.size());
  return text;
}

}  // namespace etcfs::ctl
