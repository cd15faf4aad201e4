// The volumes and snapshots of a mounted filesystem: their paths, and waiting for their removal.
#pragma once

#include <optional>
#include <ostream>
#include <string>
#include <vector>

#include "ctl/volumes/common.h"

namespace etcfs::ctl {

// The volume's path below `mountpoint`. Empty if it has none, or if the kernel does not tell it.
std::string path_of(const std::string& mountpoint, const meta::VolumeInfo& volume);

// Both return the entries in the order of their creation, or nothing after printing an error.
// `volume` and `snapshot` restrict the result unless they are 0.
std::optional<std::vector<meta::VolumeInfo>> list_volumes(volume::Client& client, std::ostream& err,
                                                          VolumeId volume = {});
struct SnapshotFilter {
  VolumeId volume;
  SnapshotId snapshot;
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
