// Catalog reads the records of volumes, snapshots and jobs from etcd. All functions block. They
// read at revision `at`, or the newest state if that is 0, and return kCorrupt for a bad record.
#pragma once

#include <functional>
#include <map>
#include <optional>
#include <span>

#include "meta/kv.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::volume {

template <class Record>
struct Stored {
  Record record;
  Revision modified;
};

struct FamilyRange {
  Family first, end;
  bool contains(Family family) const { return first <= family && family < end; }
};
bool contains(std::span<const FamilyRange> ranges, Family family);

struct StoredJob {
  meta::JobKind kind = meta::JobKind::kCreate;
  Family number;
  meta::Job record;
  Revision created, modified;
};

class Catalog {
 public:
  // Called before each attempt to reach etcd. Its error ends the read.
  using GoOn = std::function<Result<void>()>;
  using Visitor = std::function<Result<void>(meta::KeyValue&)>;

  Catalog(meta::Kv& kv, const meta::Keys& keys, GoOn go_on)
      : kv_(kv), tree_keys_(keys), keys_(keys), go_on_(std::move(go_on)) {}

  const meta::VolumeKeys& keys() const { return keys_; }
  const meta::Keys& tree_keys() const { return tree_keys_; }

  Result<meta::RangeReply> read(const meta::RangeOp& op, Revision at = {}) const;
  // In one transaction, at the newest revision.
  Result<std::vector<meta::RangeReply>> read_each(std::vector<meta::KvOp> ranges) const;
  Result<Revision> revision() const;
  Result<std::optional<meta::KeyValue>> get(const std::string& key, Revision at = {}) const;
  // Reads in pages, all at one revision. The visitor may block.
  Result<void> scan(const std::string& prefix, Revision at, const Visitor& visit) const;
  Result<std::vector<meta::KeyValue>> list(const std::string& prefix, Revision at = {}) const;
  // The keys of kind "d", "i" or "x" that belong to these ascending families. `at` is not 0.
  Result<void> scan_tree(std::string_view kind, std::span<const FamilyRange> families, Revision at,
                         const Visitor& visit) const;

  // kNotFound if there is none.
  Result<Stored<meta::Volume>> volume(VolumeId id, Revision at = {}) const;
  Result<Stored<meta::Snapshot>> snapshot(SnapshotId id, Revision at = {}) const;
  // The number that a lineage has now. Any other number is returned unchanged.
  Result<VolumeId> current_number(VolumeId lineage, Revision at = {}) const;
  // The lineage of a volume. A number without a record is returned unchanged.
  Result<VolumeId> lineage(VolumeId id, Revision at = {}) const;
  Result<VolumeId> volume_named(Ino parent, std::string_view name, Revision at = {}) const;
  Result<SnapshotId> snapshot_named(VolumeId lineage, std::string_view name,
                                    Revision at = {}) const;

  Result<std::map<VolumeId, meta::Volume>> volumes(Revision at = {}) const;
  Result<std::map<SnapshotId, meta::Snapshot>> snapshots(Revision at = {}) const;
  enum class NameMatch { kWhole, kPrefix };
  // The snapshots that are not removed. A `lineage` other than 0 and a `name` restrict the result.
  Result<std::vector<SnapshotId>> live_snapshots(VolumeId lineage, std::string_view name = {},
                                                 Revision at = {},
                                                 NameMatch match = NameMatch::kWhole) const;
  Result<bool> is_being_reclaimed(VolumeId id, Revision at = {}) const;
  Result<std::vector<StoredJob>> jobs(Revision at = {}) const;
  Result<std::map<NodeName, Epoch>> epochs(Revision at = {}) const;

  Result<meta::Amount> usage(VolumeId id, Revision at = {}) const;
  Result<std::map<VolumeId, meta::Amount>> usage_of_all(Revision at = {}) const;
  Result<std::vector<FamilyRange>> families(VolumeId id, Revision at = {}) const;  // ascending
  // The families of volumes that are being loaded. Their records are no part of the filesystem:
  // they may be incomplete, and their extents do not own blocks.
  Result<std::vector<FamilyRange>> loading_families(Revision at = {}) const;
  // Where a snapshot appears: a live directory, and the path below it.
  Result<std::pair<Ino, std::string>> place_of(const meta::Snapshot& snapshot) const;
  // The token block and then the manifest, in order.
  Result<std::vector<meta::DeviceRange>> manifest_blocks(SnapshotId id, Revision at = {}) const;

 private:
  meta::Kv& kv_;
  const meta::Keys& tree_keys_;
  const meta::VolumeKeys keys_;
  const GoOn go_on_;
};

// The keys of kind "d", "i" or "x" of these families.
meta::RangeOp tree_range(const meta::Keys& keys, std::string_view kind, FamilyRange families);

}  // namespace etcfs::volume
