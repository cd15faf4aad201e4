#include "ctl/replication/local_mount.h"

#include <unistd.h>

#include <array>
#include <filesystem>

#include "ctl/volumes/inventory.h"
#include "input/mounts.h"

namespace etcfs::ctl::replication {

std::string LocalMount::description() const {
  std::array<char, 256> host{};
  (void)::gethostname(host.data(), host.size() - 1);
  auto settings = input::read_mount_settings(mountpoint()).value_or(input::MountSettings());
  return (settings["fs"].empty() ? mountpoint() : settings["fs"]) + " on " + host.data();
}

std::string LocalMount::path_in_filesystem(const meta::VolumeInfo& volume) const {
  return path_of("/", volume);
}

std::optional<std::uint64_t> LocalMount::available_bytes() {
  std::error_code error;
  const std::uint64_t available = std::filesystem::space(mountpoint(), error).available;
  return error ? std::nullopt : std::optional(available);
}

// Only the staging file's lock keeps two receivers from mixing their streams.
Result<void> LocalMount::check_shared_locks() {
  ETCFS_TRY(input::MountSettings settings, input::read_mount_settings(mountpoint()));
  if (settings["localflocks"] != "true") return {};
  return invalid(mountpoint() +
                 " is mounted with localflocks, so two transfers could mix; use another mount");
}

replica::Locate locate_within(std::string directory, Progress& progress) {
  return [directory = std::move(directory),
          &progress](const std::string& path) -> Result<replica::Place> {
    if (path.empty() || path.find('\0') != path.npos) return invalid("the path is not valid");
    const auto [above, name] = split_name(std::filesystem::path(directory) / path);
    Result<MountedDirectory> found = resolve_directory(above);
    if (!found && path.find(':') < path.find('/'))
      return invalid(found.message() + "; for another host, pass its path and --via 'ssh HOST'");
    ETCFS_TRY(const MountedDirectory parent, std::move(found));
    if (!directory.empty()) {
      ETCFS_TRY(const MountedDirectory allowed, resolve_directory(directory));
      if (allowed.ino != parent.ino || allowed.mountpoint != parent.mountpoint)
        return invalid("it accepts only volumes in " + directory);
    }
    return replica::Place{std::make_shared<LocalMount>(parent.mountpoint, progress), parent.ino,
                          name};
  };
}

}  // namespace etcfs::ctl::replication
