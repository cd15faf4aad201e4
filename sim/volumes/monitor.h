// Monitor: checks the rules of docs/architecture/volumes.md at every revision of etcd and at every
// write to the device.
#pragma once

#include <functional>
#include <map>
#include <string>
#include <vector>

#include "block/block_set.h"
#include "check/volume_records.h"
#include "meta/kv.h"
#include "meta/schema/volume_keys.h"
#include "rt/rt.h"

namespace etcfs::sim {

class Cluster;

inline constexpr const char* kTestHold = "test";

class Monitor {
 public:
  // Runs check_all() on one in `sample` revisions. Replaces the observers of etcd and the disk.
  Monitor(Cluster& cluster, unsigned sample);
  ~Monitor();
  Monitor(const Monitor&) = delete;
  Monitor& operator=(const Monitor&) = delete;

  std::function<void(const std::string& node)> on_epoch;  // the node's epoch has changed
  SnapshotId under_repair;  // a node may write to the blocks that it pins

  std::vector<meta::KeyValue> list(const std::string& prefix) const;
  // A key of a volume, snapshot or job, or "" if there is none.
  std::string leftover_key() const;
  std::uint64_t unavailable_blocks() const;  // used or retained, by the arenas' summaries
  std::uint64_t unmerged_blocks() const;     // in freed/ keys
  block::BlockSet borrowed_blocks() const;   // of all files, with their sum blocks
  block::BlockSet pinned_blocks() const;
  meta::Amount usage(VolumeId volume) const;
  // Whether a `change` job may have made the nodes refuse changes at that time or later.
  bool closed_since(VolumeId volume, Time time) const;

 private:
  struct Stored {  // a snapshot that has been created, until it loses a pin without having a clone
    block::BlockSet pinned;
    std::uint64_t token_block = 0;
    std::string token_hash;
  };
  void observe(const meta::WatchEvent& event);
  void intent_changed(const meta::WatchEvent& event);
  void lock_changed(VolumeId volume, const meta::WatchEvent& event);
  void snapshot_stored(SnapshotId id, const meta::Snapshot& record);
  check::VolumeRecords stored_pins() const;
  block::BlockSet pins_of(SnapshotId id, const check::VolumeRecords& records) const;
  void check_pins();
  void pins_changed(SnapshotId id);
  void check_holds(const meta::VolumeKey& key, const meta::KeyValue& stored);
  void check_quota(VolumeId volume);
  void check_write(const std::string& node, std::uint64_t block, std::uint64_t blocks);
  void require_stable(const block::BlockSet& blocks, const std::string& what);
  void fail(const std::string& text);

  Cluster& cluster_;
  const meta::VolumeKeys keys_;
  const unsigned sample_;
  Revision checked_, pins_checked_;
  std::map<SnapshotId, VolumeId> held_;  // with kTestHold, and their lineages
  block::BlockSet written_at_r_;         // while the intent has `reading`
  std::map<SnapshotId, Stored> snapshots_;
  std::map<VolumeId, meta::Amount> highest_limits_;  // by lineage
  std::map<VolumeId, Time> closed_until_;
};

}  // namespace etcfs::sim
