// Resolves the paths that dump and diff accept for a tree in a snapshot:
//   VOLUME_PATH/.snapshots/NAME
//   MOUNTPOINT/.etcfs-backups/NAME
//   MOUNTPOINT/.etcfs-backups/NAME/PATH, for a volume in that backup
#pragma once

#include <string>

#include "ctl/volumes/common.h"

namespace etcfs::ctl {

struct SnapshotPlace : MountedSnapshot {
  std::string volume_path;  // PATH in the third form. SnapshotReader checks that it is a volume.
};

Result<SnapshotPlace> resolve_place(const std::string& path);
// `other` is a path, or the name of another snapshot of the same tree as `path`, which may also be
// a live volume.
Result<SnapshotPlace> resolve_related(const std::string& path, const std::string& other);

}  // namespace etcfs::ctl
