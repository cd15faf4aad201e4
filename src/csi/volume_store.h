// How volumes are stored; see docs/architecture/csi.md. A volume's id is the path of its directory
// below the mount point. Any number of processes on any nodes may use one store. Each change is
// atomic, and durable when its function returns.
#pragma once

#include <cstdint>
#include <optional>
#include <string>
#include <vector>

#include "csi/bind_mount.h"
#include "csi/records.h"

namespace etcfs::csi {

struct ListedVolume {
  std::string id;
  VolumeRecord record;
};

struct OpenVolume {
  std::string id;
  Fd directory;             // O_PATH, so closing it never waits
  input::Mount filesystem;  // the mount that holds it
};

struct Usage {
  struct Amounts {
    std::int64_t total = 0, used = 0, available = 0;
  };
  Amounts bytes, inodes;
};

class VolumeStore {
 public:
  explicit VolumeStore(std::string mountpoint) : mountpoint_(std::move(mountpoint)) {}

  // Whether `bind` was made from the volume, going by the mount table alone.
  static bool is_bind_of(const input::Mount& bind, const std::string& id);
  // Whether a mount in this namespace shows the volume or a part of it.
  Outcome<bool> is_bound(const std::string& id) const;
  // kUnavailable unless EtcFS is mounted on the mount point.
  Outcome<MountPoint> mounted() const;

  // The functions below block for as long as the filesystem does.

  Outcome<OpenVolume> open(const std::string& id) const;
  Outcome<OpenVolume> open_or_create_static(const std::string& id,
                                            const Ownership& ownership) const;
  Outcome<std::optional<VolumeRecord>> record(const std::string& id) const;
  // Returns the record of the new volume, or of the one that already has this id.
  Outcome<VolumeRecord> create(const std::string& id, const NewVolume& wanted) const;
  // Returns the resulting capacity, which never shrinks.
  Outcome<std::int64_t> expand(const std::string& id, SizeRange size) const;
  // Refuses a static volume, and one that is published here. Its snapshots remain. The space
  // returns in the background, for a plain directory through purge().
  Status remove(const std::string& id) const;
  // Removes deleted and abandoned volumes. kAborted if another process is doing so.
  Status purge() const;
  // The first `limit` dynamic volumes whose ids sort behind `after`.
  Outcome<std::vector<ListedVolume>> list(const std::string& after, std::size_t limit) const;
  Outcome<Usage> usage() const;
  static Outcome<Usage> usage(const OpenVolume& volume);

  // Returns the new snapshot, or the one that already has this name, whatever its volume.
  Outcome<SnapshotRecord> create_snapshot(const std::string& name, const std::string& volume) const;
  // Refuses a snapshot that the driver did not create.
  Status remove_snapshot(const std::string& id) const;
  // The snapshot with this id, or all if it is empty.
  Outcome<std::vector<SnapshotRecord>> list_snapshots(const std::string& id) const;

 private:
  Outcome<Fd> open_root() const;

  const std::string mountpoint_;
};

}  // namespace etcfs::csi
