// The snapshots of one volume share their pins in a chain (docs/format/volumes.md). The newest
// member stores its blocks. Each other one stores where it differs from the next newer one.
#pragma once

#include <map>
#include <optional>
#include <set>
#include <vector>

#include "volume/catalog.h"

namespace etcfs::volume {

// The chain/ keys. The numbers of snapshots descend with time, so a chain begins with its newest.
class PinChains {
 public:
  // False if the snapshot is in a chain already.
  bool add(VolumeId chain, SnapshotId id);
  void erase(SnapshotId id);

  const std::map<SnapshotId, VolumeId>& members() const { return chain_of_; }
  // The snapshots whose records make up the pins of this one, from the newest to itself.
  std::vector<SnapshotId> sources(SnapshotId id) const;
  // The next older member, whose records are relative to this one.
  std::optional<SnapshotId> heir(SnapshotId id) const;

 private:
  std::map<SnapshotId, VolumeId> chain_of_;
  std::map<VolumeId, std::set<SnapshotId>> chains_;
};

using RangeReader = std::function<Result<meta::RangeReply>(const meta::RangeOp&, Revision at)>;

// Reads all chains at one revision, which is the newest if `at` is 0. Blocks.
Result<PinChains> read_chains(const Catalog& catalog, Revision at);

// In the same way, reads the pin/ records that a snapshot would have in these arenas if it were in
// no chain. A value that does not decode takes the place of its part.
Result<std::vector<meta::KeyValue>> read_whole_pins(const RangeReader& read, const meta::Keys& keys,
                                                    VolumeId lineage, SnapshotId id,
                                                    const std::set<ArenaNo>& arenas, Revision at);

}  // namespace etcfs::volume
