#include "daemon/options/ineffective.h"

#include <sys/mount.h>

#include <initializer_list>
#include <set>

#include "base/text.h"
#include "daemon/options/long_options.h"
#include "input/values.h"

namespace etcfs::daemon {
namespace {

// A template may spell out a default, which asks for nothing.
std::set<std::string> requested_options(const Config& config, const std::string& mount_options) {
  std::set<std::string> names;
  for (const std::string& option : input::split_list(mount_options)) {
    if (option == "sync") names.erase("async");
    names.insert(option.substr(0, option.find('=')));
  }
  for (const OptionSpec& option : long_options()) {
    if (option.name == "user") continue;  // in the list, that is mount(8)'s option
    if (option.value.get(config) == option.value.get(Config()))
      names.erase(option.name);
    else
      names.insert(option.name);
  }
  return names;
}

}  // namespace

std::vector<std::string> ineffective_options(const Config& config,
                                             const std::string& mount_options) {
  const std::set<std::string> requested = requested_options(config, mount_options);
  std::vector<std::string> warnings;
  const auto warn = [&](bool applies, std::initializer_list<const char*> names, const char* text) {
    for (const char* name : names)
      if (applies && requested.contains(name))
        warnings.push_back("option " + in_quotes(name) + " " + text);
  };
  const auto has = [&](unsigned long flag) { return (config.mount.flags & flag) != 0; };
  warn(has(MS_STRICTATIME), {"strictatime"}, "is not supported, and is read as 'relatime'");
  warn(!has(MS_NODIRATIME), {"diratime"}, "has no effect: only files get access times");
  warn(has(MS_LAZYTIME), {"lazytime"}, "has no effect: times are stored like other changes");
  warn(has(MS_SYNCHRONOUS), {"async"}, "has no effect with 'sync'");
  warn(true, {"iversion"}, "has no effect: FUSE has no change counter");
  warn(true, {"user", "users", "owner", "group"}, "does not let users mount: EtcFS needs root");
  warn(!config.mount.selinux.empty() && config.mount.kernel_data().empty(),
       {"context", "fscontext", "defcontext", "rootcontext"}, "has no effect without SELinux");
  // A remount repeats the mount table's options, and compares the others with the running ones.
  if (config.mount.remount) return warnings;
  warn(true, {"blksize", "seclabel"}, "has no effect: it cannot be chosen");
  warn(!config.is_soft, {"timeout"}, "has no effect without 'soft'");
  warn(config.user.empty(), {"password-file"}, "has no effect without an etcd user");
  warn(config.fence_agent == "none", {"fence-timeout"}, "has no effect without a fence agent");
  warn(config.metrics.empty(), {"metrics-volumes"}, "has no effect without 'metrics'");
  warn(config.handover_dir.empty(), {"handover-wait"}, "has no effect without 'handover-dir'");
  warn(!config.peer_channel, {"peer-address", "peer-ports"}, "has no effect with 'nopeer-channel'");
  warn(config.local_locks, {"lost-locks"}, "has no effect with 'localflocks'");
  warn(!config.scrub,
       {"scrub-interval", "scrub-rate", "scrub-data", "scrub-data-interval", "scrub-data-rate"},
       "has no effect with 'noscrub'");
  return warnings;
}

}  // namespace etcfs::daemon
