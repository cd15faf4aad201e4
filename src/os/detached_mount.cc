#include "os/detached_mount.h"

#include <poll.h>
#include <sys/mount.h>

namespace etcfs::os {

Result<Fd> mount_detached(const char* type, const MountParameters& parameters) {
  const std::string subject = std::string("mounting ") + type;
  const Fd context(::fsopen(type, FSOPEN_CLOEXEC));
  if (context.get() < 0) return system_failure(subject);
  for (const auto& [key, value] : parameters) {
    const bool flag = value.empty();
    if (::fsconfig(context.get(), flag ? FSCONFIG_SET_FLAG : FSCONFIG_SET_STRING, key.c_str(),
                   flag ? nullptr : value.c_str(), 0) != 0)
      return system_failure(subject);
  }
  if (::fsconfig(context.get(), FSCONFIG_CMD_CREATE, nullptr, nullptr, 0) != 0)
    return system_failure(subject);
  Fd root(::fsmount(context.get(), FSMOUNT_CLOEXEC, 0));
  if (root.get() < 0) return system_failure(subject);
  return root;
}

Result<Fd> mount_detached_fuse(int connection, const std::string& device,
                               const MountParameters& more) {
  MountParameters parameters{{"fd", std::to_string(connection)},
                             {"rootmode", "40000"},
                             {"user_id", "0"},
                             {"group_id", "0"},
                             {"allow_other", ""}};
  parameters.insert(parameters.end(), more.begin(), more.end());
  if (!device.empty()) parameters.emplace_back("source", device);
  return mount_detached(device.empty() ? "fuse" : "fuseblk", parameters);
}

bool is_connected(int fuse_connection) {
  pollfd events{fuse_connection, 0, 0};
  return fuse_connection >= 0 && ::poll(&events, 1, 0) == 0;
}

std::string path_of(const Fd& file) { return "/proc/thread-self/fd/" + std::to_string(file.get()); }

}  // namespace etcfs::os
