// The EtcFS mounts of this host and the settings that they run with. A daemon records its settings
// in /run/etcfs/MAJOR:MINOR.settings, where etcfsctl and a remount find them. The record names the
// key and password files but holds no secret.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "base/result.h"

namespace etcfs::input {

std::string device_name(unsigned major_number, unsigned minor_number);  // MAJOR:MINOR

struct Mount {
  std::string device;  // MAJOR:MINOR
  // Of the filesystem, whatever a bind mount adds:
  bool read_only = false;
  bool sync = false;
  std::string mountpoint, source, type;
  // Of this mount alone:
  int id = 0, parent_id = 0;
  std::string root;         // the directory of the filesystem that it shows
  std::string vfs_options;  // such as ro,nosuid

  bool is_etcfs() const { return type == "fuse.etcfs" || type == "fuseblk.etcfs"; }
};

// The mounts of all types in this namespace. Of several on one mount point, the topmost is last.
Result<std::vector<Mount>> mount_table();

// Whether another mount lies on this one, or on a directory on the way to it.
bool is_covered(const Mount& mount, const std::vector<Mount>& table);

// Both read the mount table and send no request to the mount.
std::vector<Mount> mounts_of_device(const std::string& device);
std::optional<Mount> mount_of_device(const std::string& device);
// The mount that holds `path`. A mount point is found even if its daemon is dead.
Result<Mount> mount_of_path(const std::string& path);

using MountSettings = std::map<std::string, std::string>;  // by option name

// The daemon's process record, /run/etcfs/MAJOR:MINOR, must exist already.
bool record_mount_settings(const std::string& device, const MountSettings& settings);
// The settings of the mount that holds `path`.
Result<MountSettings> read_mount_settings(const std::string& path);
// Like read_mount_settings(), but sends no request to the mount, and so cannot block.
std::optional<MountSettings> recorded_settings(const std::string& device);

}  // namespace etcfs::input
