// The volumes and snapshots of a mounted filesystem: their paths, and waiting for their removal.
#pragma once

#include <map>
#include <optional>
#include <ostream>
#include <set>
#include <string>
#include <vector>

#include "ctl/volumes/common.h"

namespace etcfs::ctl {

// The volume's path below `mountpoint`. Empty if it has none, or if it is unknown.
std::string path_of(const std::string& mountpoint, const meta::VolumeInfo& volume);

// Adds the fields of `volume list --json`, with this path, to the open object.
Json& describe(Json& json, const std::string& path, const meta::VolumeInfo& volume);

// The time in UTC, such as 20261130T204716Z.
std::string name_from_clock();

// Empty if the snapshot cannot be browsed.
std::string snapshot_path(const std::string& volume_path, const meta::SnapshotInfo& snapshot);

// These return the entries in the order of their creation, or nothing after printing an error.
// `volume` and `snapshot` restrict the result unless they are 0.
std::optional<std::vector<meta::VolumeInfo>> list_volumes(volume::Client& client, std::ostream& err,
                                                          VolumeId volume = {},
                                                          bool with_files = false);
// Those of these volumes that exist and are not removed, each under its number and its lineage.
using VolumesById = std::map<VolumeId, meta::VolumeInfo>;
std::optional<VolumesById> live_volumes(volume::Client& client, std::ostream& err,
                                        std::set<VolumeId> ids);
// The volume of that name, as a list with at most one entry.
std::optional<std::vector<meta::VolumeInfo>> find_volume(volume::Client& client, std::ostream& err,
                                                         Ino parent, const std::string& name);

struct SnapshotFilter {
  VolumeId volume;
  SnapshotId snapshot;
  std::string name;
  bool live_only = false;
  bool with_space = false;
};
std::optional<std::vector<meta::SnapshotInfo>> list_snapshots(volume::Client& client,
                                                              std::ostream& err,
                                                              const SnapshotFilter& filter);

// Both wait, with a progress bar, and return an exit status.
int await_reclaimed(volume::Client& client, std::ostream& err, VolumeId volume);
// Does not wait for a snapshot that is not removed, or that clones keep.
int await_released(volume::Client& client, std::ostream& err, SnapshotId snapshot);

// Makes this host's kernel look up a removed path, so that it drops the cached subtree.
void forget_path(const std::string& path);

}  // namespace etcfs::ctl
