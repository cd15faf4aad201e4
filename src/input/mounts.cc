#include "input/mounts.h"

#include <fcntl.h>
#include <libmount/libmount.h>
#include <sys/stat.h>
#include <sys/sysmacros.h>
#include <sys/vfs.h>

#include <algorithm>
#include <cerrno>
#include <cstdio>
#include <fstream>
#include <memory>
#include <system_error>

namespace etcfs::input {
namespace {

std::string settings_path(const std::string& device) {
  return "/run/etcfs/" + device + ".settings";
}

// The kernel reuses device numbers, so a record names the process that it belongs to.
std::string owner_of(const std::string& device) {
  std::ifstream file("/run/etcfs/" + device);
  std::string line;
  std::getline(file, line);
  return line;
}

// A record is a line with its owner, then NAME=VALUE items that each end with a NUL byte.
std::optional<MountSettings> read_record(const std::string& device) {
  std::ifstream file(settings_path(device));
  std::string owner;
  if (!std::getline(file, owner) || owner != owner_of(device)) return std::nullopt;
  MountSettings settings;
  for (std::string name; std::getline(file, name, '=');) std::getline(file, settings[name], '\0');
  return settings;
}

Mount to_mount(libmnt_fs* entry) {
  const auto text = [](const char* field) { return std::string(field ? field : ""); };
  const std::string options = text(::mnt_fs_get_fs_options(entry));
  const auto has = [&](const char* option) {
    return ::mnt_optstr_get_option(options.c_str(), option, nullptr, nullptr) == 0;
  };
  const dev_t device = ::mnt_fs_get_devno(entry);
  return {.device = device_name(major(device), minor(device)),
          .read_only = has("ro"),
          .sync = has("sync"),
          .mountpoint = text(::mnt_fs_get_target(entry)),
          .source = text(::mnt_fs_get_source(entry)),
          .type = text(::mnt_fs_get_fstype(entry)),
          .id = ::mnt_fs_get_id(entry),
          .parent_id = ::mnt_fs_get_parent_id(entry),
          .root = text(::mnt_fs_get_root(entry)),
          .vfs_options = text(::mnt_fs_get_vfs_options(entry))};
}

}  // namespace

std::string device_name(unsigned major_number, unsigned minor_number) {
  return std::to_string(major_number) + ':' + std::to_string(minor_number);
}

// The table has no path cache, so libmount does not touch the mount points, which might hang.
Result<std::vector<Mount>> mount_table() {
  const std::unique_ptr<libmnt_table, void (*)(libmnt_table*)> table(
      ::mnt_new_table_from_file("/proc/self/mountinfo"), ::mnt_unref_table);
  const std::unique_ptr<libmnt_iter, void (*)(libmnt_iter*)> position(
      ::mnt_new_iter(MNT_ITER_FORWARD), ::mnt_free_iter);
  if (!table || !position) return system_failure("/proc/self/mountinfo");
  std::vector<Mount> mounts;
  for (libmnt_fs* entry = nullptr; ::mnt_table_next_fs(table.get(), position.get(), &entry) == 0;)
    mounts.push_back(to_mount(entry));
  return mounts;
}

bool is_covered(const Mount& mount, const std::vector<Mount>& table) {
  for (const Mount& other : table)
    if (other.parent_id == mount.id && other.mountpoint == mount.mountpoint) return true;
  const Mount* step = &mount;
  // A table that has changed while it was read may contain a cycle.
  for (std::size_t depth = 0; depth < table.size() && step->mountpoint != "/"; ++depth) {
    for (const Mount& other : table)
      if (other.parent_id == step->parent_id &&
          step->mountpoint.starts_with(other.mountpoint + '/'))
        return true;
    const auto parent = std::ranges::find(table, step->parent_id, &Mount::id);
    if (parent == table.end()) break;
    step = &*parent;
  }
  return false;
}

std::vector<Mount> mounts_of_device(const std::string& device) {
  std::vector<Mount> mounts = mount_table().value_or({});
  std::erase_if(mounts, [&](const Mount& it) { return !it.is_etcfs() || it.device != device; });
  return mounts;
}

std::optional<Mount> mount_of_device(const std::string& device) {
  const std::vector<Mount> mounts = mounts_of_device(device);
  return mounts.empty() ? std::nullopt : std::optional(mounts.front());
}

Result<Mount> mount_of_path(const std::string& path) {
  struct statx status {};
  if (::statx(AT_FDCWD, path.c_str(), AT_STATX_DONT_SYNC, 0, &status) != 0)
    return system_failure(path);
  const auto mount = mount_of_device(device_name(status.stx_dev_major, status.stx_dev_minor));
  if (!mount) return invalid(path + ": not on an EtcFS mount");
  return *mount;
}

bool record_mount_settings(const std::string& device, const MountSettings& settings) {
  const std::string path = settings_path(device);
  const std::string temporary = path + ".new";
  std::ofstream file(temporary);
  if (::chmod(temporary.c_str(), 0644) != 0) return false;
  file << owner_of(device) << '\n';
  for (const auto& [name, value] : settings) file << name << '=' << value << '\0';
  file.close();
  return !file.fail() && std::rename(temporary.c_str(), path.c_str()) == 0;
}

std::optional<MountSettings> recorded_settings(const std::string& device) {
  return device.empty() ? std::nullopt : read_record(device);
}

Result<MountSettings> read_mount_settings(const std::string& path) {
  ETCFS_TRY(const auto mount, mount_of_path(path));
  // A new mount appears before its record and replies to its first request after it, so statfs()
  // waits for the record. It fails at once if the daemon is dead, whose record is still right.
  const std::string owner = owner_of(mount.device);
  const bool owner_runs =
      std::ifstream("/proc/" + owner.substr(0, owner.find(' ')) + "/status").good();
  struct statfs ignored {};
  if (!owner_runs || !read_record(mount.device)) (void)::statfs(path.c_str(), &ignored);
  if (const auto settings = read_record(mount.device)) return *settings;
  return invalid(path +
                 ": the daemon of this mount has not recorded its settings in /run/etcfs; if it is "
                 "of release 0.1, upgrade it or pass --etcd and --fs");
}

}  // namespace etcfs::input
