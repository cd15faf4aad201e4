// VolumeSurvey follows the usage and the snapshots of all volumes, at a bounded cost to etcd.
//
// It reads new snapshots in each update. It repeats its two full passes, over the volumes and over
// the snapshots, only so often that each averages kKeysPerSecond. It skips damaged records.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <set>
#include <vector>

#include "meta/kv.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::cluster {

// Times are in seconds since 1970.
struct VolumeState {
  VolumeId lineage;
  std::string name;
  meta::Amount usage, limit;
  bool counts_metadata = false;
  std::uint64_t snapshots = 0;
  std::optional<std::int64_t> last_snapshot;
  std::optional<std::int64_t> snapshot_due;  // with a schedule
  std::optional<std::int64_t> replicated;    // the state of its stalest replica, or its own as one
  std::uint64_t promotion_bytes = 0;         // in etcd, if it is a copy
};

class VolumeSurvey {
 public:
  static constexpr std::int64_t kKeysPerSecond = 250;

  VolumeSurvey(meta::Kv& kv, const meta::Keys& keys) : kv_(kv), keys_(keys) {}

  // Blocks. After an error, volumes() is still valid, and the next call repeats the work.
  Result<void> update();
  std::vector<VolumeState> volumes() const;

 private:
  struct Live {
    meta::Volume record;
    meta::Amount usage;
  };
  struct Link {
    std::optional<meta::ReplicaMark> confirmed;  // of the newest complete transfer
    meta::Amount usage;                          // in its snapshot
    std::uint64_t clone_bytes = 0;               // of that snapshot, in etcd
    bool sending = false;
  };
  struct History {
    void add(const meta::Snapshot& snapshot);
    std::optional<std::int64_t> stalest_link(const meta::Volume& volume) const;

    std::uint64_t count = 0;
    std::optional<std::int64_t> newest;
    std::uint64_t scheduled_hour = 0;
    std::map<std::uint64_t, Link> links;
  };
  using Visitor = std::function<void(const meta::VolumeKey&, std::string_view value)>;

  // These read at `revision_`, which the first read of an update sets.
  Result<void> read_jobs();
  Result<void> read_volumes();
  Result<void> read_snapshots(bool only_new);
  // Returns the time that the keys cost. An empty `end` means the end of the kind.
  Result<Nanos> scan(std::string_view kind, const Visitor& visit, const std::string& end = {});

  meta::Kv& kv_;
  const meta::Keys& keys_;
  Revision revision_;
  std::set<VolumeId> reclaimed_;
  std::set<SnapshotId> temporary_;
  std::map<VolumeId, Live> volumes_;
  std::map<VolumeId, History> histories_;  // by lineage
  std::optional<SnapshotId> newest_snapshot_;
  Time volumes_due_{}, snapshots_due_{};
};

}  // namespace etcfs::cluster
