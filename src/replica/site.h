// Site: one side of a replication, which is a volume on a mount. Its functions block, and
// each error has a message.
#pragma once

#include "replica/mount.h"

namespace etcfs::replica {

using Snapshots = std::vector<meta::SnapshotInfo>;  // the newest is first

// These three take snapshots that have a ReplicaMark, and return null if there is none.
const meta::SnapshotInfo* find_snapshot(const Snapshots& snapshots, std::uint64_t id);
const meta::SnapshotInfo* newest_snapshot(const Snapshots& snapshots, std::uint64_t link);
const meta::SnapshotInfo* shown_snapshot(const Snapshots& snapshots, const meta::Volume& copy);

// The received snapshots of a link, without those that stay only because somebody else holds them.
std::size_t history_length(const Snapshots& snapshots, std::uint64_t link);

// A name with the time, such as "replica-20261130T204716Z".
std::string timed_name(std::string_view prefix, std::int64_t seconds);

struct Dropped {
  std::vector<std::string> names;
  std::vector<std::string> warnings;  // for each snapshot that stays because someone else holds it
};

class Site {
 public:
  explicit Site(std::shared_ptr<Mount> mount) : mount_(std::move(mount)) {}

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
  Mount& mount() const { return *mount_; }
  const std::string& mountpoint() const { return mount_->mountpoint(); }

  // Sends a request that creates a snapshot, and adds that to snapshots() if it has a mark.
  Result<meta::SnapshotInfo> add(const meta::ControlRequest& request);
  // Records that the source still had the snapshot's files at this time.
  Result<void> renew(const meta::SnapshotInfo& snapshot, std::int64_t taken);
  Result<void> release(const meta::SnapshotInfo& snapshot);  // the hold of replication
  // Leaves snapshots() as it is.
  Result<void> remove(const meta::SnapshotInfo& snapshot, Dropped& dropped);
  // Removes the snapshots that `unwanted` accepts, which sees the newest first.
  using Unwanted = std::function<bool(const meta::SnapshotInfo&)>;
  Result<void> drop(const Unwanted& unwanted, Dropped& dropped);
  Dropped preview_drop(const Unwanted& unwanted) const;

 private:
  const std::shared_ptr<Mount> mount_;
  meta::VolumeInfo volume_;
  Snapshots snapshots_;
  std::string filesystem_;
  std::uint64_t features_ = 0;
  std::optional<std::uint64_t> etcd_room_;
};

}  // namespace etcfs::replica
