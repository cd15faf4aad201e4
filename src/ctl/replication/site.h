// Site: one side of a replication, which is a volume on a local mount. Its functions block, and
// each error has a message.
#pragma once

#include "ctl/volumes/common.h"

namespace etcfs::ctl::replication {

using Snapshots = std::vector<meta::SnapshotInfo>;  // each has a ReplicaMark; the newest is first

// Null if there is none.
const meta::SnapshotInfo* find_snapshot(const Snapshots& snapshots, std::uint64_t id);
const meta::SnapshotInfo* newest_snapshot(const Snapshots& snapshots, std::uint64_t link);
const meta::SnapshotInfo* shown_snapshot(const Snapshots& snapshots, const meta::Volume& copy);

// The received snapshots of a link, without those that stay only because somebody else holds them.
std::size_t history_length(const Snapshots& snapshots, std::uint64_t link);

// The parent directory and the name of the volume that the other side has asked for. Unless
// `directory` is empty, the volume must be directly in it.
Result<std::pair<MountedDirectory, std::string>> confined_place(const std::string& directory,
                                                                const std::string& path);

// A name with the time, such as "replica-20261130T204716Z".
std::string timed_name(std::string_view prefix, std::int64_t seconds);

struct Dropped {
  std::vector<std::string> names;
  std::vector<std::string> warnings;  // for each snapshot that stays because someone else holds it
};

class Site {
 public:
  Site(const std::string& mountpoint, Progress& progress)
      : client_(mountpoint), progress_(progress) {}

  // The reasons kNoSpace (of the device), kInvalid, kNotFound, kExists and kHeld are kept. Any
  // other is kBusy.
  Result<meta::ControlReply> call(const meta::ControlRequest& request);

  // Makes this the volume that the remaining functions work on, and reads its snapshots. Volume 0
  // selects those of all volumes.
  Result<void> select(meta::VolumeInfo volume);
  const meta::VolumeInfo& volume() const { return volume_; }
  VolumeId lineage() const { return volume_.record.lineage_of(volume_.id); }
  const Snapshots& snapshots() const { return snapshots_; }
  std::string address() const;                          // for ReplicaMark::peer
  std::uint64_t features() const { return features_; }  // 0: the daemon is of release 0.3
  std::optional<std::uint64_t> etcd_room() const { return etcd_room_; }
  const std::string& mountpoint() const { return client_.mountpoint(); }

  // Sends a request that creates a snapshot, and adds that to snapshots().
  Result<meta::SnapshotInfo> add(const meta::ControlRequest& request);
  // Records that the source still had the snapshot's files at this time.
  Result<void> renew(const meta::SnapshotInfo& snapshot, std::int64_t taken);
  Result<void> release(const meta::SnapshotInfo& snapshot);  // the hold of replication
  // Removes the snapshots that `unwanted` accepts, which sees the newest first.
  using Unwanted = std::function<bool(const meta::SnapshotInfo&)>;
  Result<void> drop(const Unwanted& unwanted, Dropped& dropped);
  Dropped preview_drop(const Unwanted& unwanted) const;

 private:
  volume::Client client_;
  Progress& progress_;
  meta::VolumeInfo volume_;
  Snapshots snapshots_;
  std::string filesystem_;
  std::uint64_t features_ = 0;
  std::optional<std::uint64_t> etcd_room_;
};

}  // namespace etcfs::ctl::replication
