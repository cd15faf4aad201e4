// PinStore: writes and deletes the pins of snapshots, and keeps their chains
// (docs/architecture/retention.md). After each of its transactions, every other snapshot has the
// same pins as before. All functions block.
#pragma once

#include "block/block_set.h"
#include "fs/jobs/job_board.h"
#include "fs/store/store_limits.h"

namespace etcfs::fs {

class PinStore {
 public:
  struct Deps {
    meta::Kv& kv;
    const meta::Guard& guard;
    const meta::CommitStream& stream;
    const RecordReader& reader;
    StoreLimits& limits;
    const volume::Catalog& catalog;
    const GuardedWriter& writer;
    const JobBoard& board;
  };
  explicit PinStore(const Deps& deps) : d_(deps), keys_(deps.catalog.keys()) {}

  // Pins the blocks for a new snapshot. kConflict: the intent has changed after that revision.
  // Returns the arenas in which that may pin further blocks.
  Result<std::set<ArenaNo>> add(SnapshotId id, Revision intent, VolumeId lineage,
                                std::uint64_t arena_blocks, const block::BlockSet& blocks) const;
  // One attempt for a release job. The lineage is that of the snapshot's record, if it has one.
  // kConflict: its chain has changed; try again. Returns the arenas that this attempt has changed.
  Result<std::set<ArenaNo>> remove(const StoredJob& job, std::optional<VolumeId> lineage) const;
  // The same, but the snapshot keeps the blocks that `kept` returns for each part, which are
  // ascending and merged. No transaction of an earlier attempt may compare this job's revision.
  // kCorrupt: it does not pin them all.
  using Kept = std::function<std::vector<meta::DeviceRange>(meta::DeviceRange part)>;
  Result<std::set<ArenaNo>> keep_only(const StoredJob& job, VolumeId lineage,
                                      const meta::Super& super, const Kept& kept) const;

 private:
  // A chain/ key. Its revision changes whenever the member's pins do.
  struct Member {
    SnapshotId id;
    std::string key;
    Revision version;
  };
  // Of a snapshot that is being released.
  struct Place {
    std::optional<Member> own, heir;
  };

  Result<std::vector<meta::KeyValue>> read_each(std::vector<meta::KvOp> ranges) const;
  // The first `count` members of a chain, beginning at the key `from`.
  Result<std::vector<Member>> read_members(VolumeId chain, const std::string& from,
                                           std::int64_t count, Revision at = {}) const;
  // The records of `member` once it has been toggled by each of `records`, in the same order.
  Result<std::vector<meta::PutOp>> toggle(SnapshotId member,
                                          std::span<const meta::PutOp> records) const;
  // Makes a new snapshot the newest of its chain, and returns the new records of the
  // previous one. There are none if the snapshot stays alone.
  Result<std::vector<meta::PutOp>> join_chain(SnapshotId id, Revision intent, VolumeId lineage,
                                              std::span<const meta::PutOp> records) const;

  Result<std::set<ArenaNo>> find_arenas(SnapshotId id, std::uint32_t arena_count) const;
  Result<Place> find_place(SnapshotId id, std::optional<VolumeId> lineage) const;
  Result<void> pass_to_heir(const StoredJob& job, Place& place,
                            std::vector<meta::KvOp> ranges) const;
  // The records that the snapshot would have in arenas [first, end) if it were in no chain.
  Result<std::vector<meta::KeyValue>> read_whole(SnapshotId id, VolumeId chain, ArenaNo first,
                                                 ArenaNo end) const;
  Result<void> drop(const StoredJob& job, VolumeId chain, std::span<const meta::PutOp> parts) const;
  // With `leave`, the snapshot's chain/ key is deleted too.
  Result<void> commit(const StoredJob& job, Place& place, std::vector<meta::KvOp> changes,
                      bool leave = false) const;

  const Deps d_;
  const meta::VolumeKeys& keys_;
};

}  // namespace etcfs::fs
