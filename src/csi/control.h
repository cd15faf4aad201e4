// The driver's requests to the daemon, which manages EtcFS volumes and their snapshots. A
// filesystem without the feature `volumes` appears to have none of either.
#pragma once

#include <map>
#include <optional>
#include <string>
#include <vector>

#include "csi/files.h"
#include "csi/records.h"
#include "volume/client.h"

namespace etcfs::csi {

std::int64_t bytes_of(std::int64_t blocks);

// All calls block. After kUnavailable, a change may or may not have been made.
class Control {
 public:
  // `root` is the root directory of a mount, and must outlive this object.
  explicit Control(const Fd& root) : root_(root), client_(path_of(root)) {}

  Outcome<bool> has_volumes();
  Outcome<bool> has_overwrite_modes();  // a daemon of release 0.2 ignores the mode in a request
  // The volume whose root is `directory`, if any. kNotFound if that volume has been removed.
  Outcome<std::optional<meta::VolumeInfo>> volume_at(const Fd& directory);
  // The volumes in the root directory, by name.
  Outcome<std::map<std::string, meta::VolumeInfo>> top_level_volumes(VolumeId only = {});

  // These three create a volume in the root directory. kAlreadyExists if the name is taken.
  Status create_volume(const std::string& name, const NewVolume& wanted);
  Status clone_snapshot(const std::string& name, const NewVolume& wanted);
  Status clone_volume(const std::string& name, const NewVolume& wanted,
                      const meta::VolumeInfo& source);
  // Returns the resulting capacity. The caller keeps other controllers from resizing meanwhile.
  Outcome<std::int64_t> expand(const meta::VolumeInfo& volume, SizeRange size);
  Status remove_volume(VolumeId volume);

  // kNotFound unless the driver has created a snapshot with this name, of any volume.
  Outcome<SnapshotRecord> snapshot_named(const std::string& name);
  Outcome<SnapshotRecord> create_snapshot(const std::string& name, VolumeId volume,
                                          const std::string& volume_id);
  Status remove_snapshot(const std::string& id);
  Outcome<std::vector<SnapshotRecord>> list_snapshots(const std::string& id);

 private:
  // kUnimplemented if the filesystem or its daemon lacks the feature.
  Outcome<meta::ControlReply> call(const meta::ControlRequest& request);
  Outcome<bool> supports(meta::ControlOperation operation);
  Outcome<meta::ControlReply> query(const meta::ControlRequest& request);
  Outcome<meta::SnapshotInfo> take_snapshot(meta::ControlRequest request);
  Outcome<std::vector<meta::SnapshotInfo>> snapshots(const std::string& id,
                                                     const std::string& name = {});
  Status clone(const std::string& name, const NewVolume& wanted, const meta::SnapshotInfo& source);

  const Fd& root_;
  volume::Client client_;
};

}  // namespace etcfs::csi
