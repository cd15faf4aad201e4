// Space: the blocks of the device, by arenas (design sections 2 and 6; I5, I8). A node allocates
// only in arenas it owns. Published = some committed or appended step refers to the block;
// allocated = published, or about to be. The map in etcd shows published blocks, never merely
// allocated ones.
//
// Reservation comes before allocation: write() reserves, write-back allocates out of the
// reservation, so ENOSPC is always reported by write(), never later.
#pragma once

#include <cstdint>
#include <functional>
#include <map>
#include <memory>
#include <optional>
#include <set>
#include <span>
#include <vector>

#include "base/ids.h"
#include "base/result.h"
#include "block/extent_reader.h"
#include "meta/commit_stream.h"
#include "meta/guard.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"

namespace etcfs::block {

using meta::DeviceRange;

struct SpaceTotals {
  std::uint64_t total_blocks = 0;
  std::uint64_t free_blocks = 0;       // all arenas, less this node's reservations
  std::uint64_t available_blocks = 0;  // for new data: less the reserve and quarantined arenas
  std::uint64_t retained_blocks = 0;   // that only snapshots and clones keep; an estimate
};

struct PinChange {
  std::optional<std::set<ArenaNo>> arenas;  // absent: any
  std::optional<SnapshotId> created;        // absent: pins may have been removed too
};

class Space {
 public:
  Space(meta::Kv& kv, const meta::Keys& keys, const meta::Guard& guard, meta::CommitStream& stream,
        meta::Super super);
  ~Space();

  // Reads the arenas' records; takes over arenas whose owner is (this node, an older epoch in
  // `proven_dead`): epochs whose device writes are proven to have ended. Blocks.
  Result<void> start(std::span<const Epoch> proven_dead);
  // Before start(), where a predecessor of this process has gone on with the epoch so many times.
  // Until restored(), no arena is given away.
  void continue_epoch(std::uint64_t generation);
  // Instead, if the changes of a fenced epoch are to be repeated. Until restored(), other nodes get
  // only the free blocks beyond those that the changes need.
  void begin_rejoin(std::uint64_t needed_blocks);
  // The data is back in memory, with what is reserved for it.
  void restored();
  // Before start(). is_current: false only when that epoch of a node is certainly over. Null: none
  // ever is.
  void set_nodes(std::function<bool(const NodeName&, Epoch)> is_current);
  // Lists the live nodes for commit_pending_frees(). Null: there are no others.
  void set_members(std::function<std::map<NodeName, Epoch>()> members);
  // Whether the arenas of an ended epoch will soon be free, so that ENOSPC would be premature.
  void set_returning(std::function<bool()> returning) { returning_ = std::move(returning); }
  bool arenas_returning() const { return returning_ && returning_(); }
  // A read-only mount does not look for blocks that other nodes have freed.
  void set_read_only(std::function<bool()> read_only);
  // Who writes here. hurry: others are short of space, so reservations should become allocations,
  // and these be published; called again and again meanwhile. overwriting: bytes in memory are to
  // be written there in place. truncating: writeback will free the blocks of a truncate. None may
  // block; null: nobody.
  void set_writer(std::function<void()> hurry, std::function<bool(DeviceRange)> overwriting,
                  std::function<bool()> truncating = {});
  // Before start(): each aligned unit that becomes wholly free is discarded soon afterwards.
  void set_discard(std::function<Result<void>(DeviceRange)> discard, std::uint64_t unit_blocks);
  // Discards all free units in this node's arenas and in unowned ones. Answers
  // how many blocks that were; kNotSupported where the device cannot, or set_discard() was not
  // called. Blocks.
  Result<std::uint64_t> trim();
  // Fewer than one arena in so many is wholly free, as far as was seen last.
  bool pieces_scarce(std::uint64_t one_in) const;
  // Chooses arenas of which at most so much is used, and whose contents fit into others that are
  // used anyway. Nothing new is put there while there is room elsewhere, until stop_emptying().
  // Answers how many. Blocks.
  Result<std::uint64_t> start_emptying(unsigned percent);
  std::uint64_t stop_emptying();  // how many of them hold nothing any more
  DeviceRange emptied_part(
      DeviceRange range) const;  // the first one, within one arena; or of length 0

  // Clean leave: every reservation, allocation, read and write is gone; the arenas are given back
  // by one step each. The caller waits for the stream afterwards. No other call but totals() may
  // follow. Blocks, shortly, while a claim is under way.
  void give_back();

  // Takes n blocks out of what may be promised; claims free arenas when short (blocks), waits for
  // own frees that are on their way, and asks the other nodes for what they can spare; kNoSpace
  // only when nobody in the cluster has that much left.
  Result<void> reserve(std::uint64_t blocks);
  // Like reserve(), but uses only own and unowned arenas, and `headroom` more blocks must be free.
  Result<void> reserve_without_asking(std::uint64_t blocks, std::uint64_t headroom);
  // The same, out of what is at hand and is not short; does not block.
  bool reserve_spare(std::uint64_t blocks);
  std::uint64_t spare_headroom() const;  // the blocks that this leaves at hand
  void unreserve(std::uint64_t blocks);
  // The arenas of these blocks become ours where they are nobody's; true: one did. Blocks.
  Result<bool> take_over(std::span<const DeviceRange> ranges);
  // Like take_over(), but also asks live owners to release these arenas. Blocks.
  Result<void> request_arenas(std::span<const DeviceRange> ranges);
  // Like take_over(), but in the background and at a limited rate.
  struct Want {
    bool asks_owner = true;
    bool waits = false;            // a limited time, for arenas without an owner
    bool waits_for_owner = false;  // for the others too, unless they are contended
  };
  void want_arenas(std::span<const DeviceRange> ranges, Want how);
  // The epochs that own arenas, with or without this one. Blocks.
  Result<std::set<std::pair<NodeName, Epoch>>> arena_owners();

  // How many free blocks new data must leave. Zero until restored(): that data was admitted before.
  std::uint64_t overwrite_reserve() const;
  std::uint64_t unreserved_blocks() const;  // free in own arenas
  // Another node waits for an arena. New reservations should pause, or they would keep it here.
  bool handing_over() const;
  // Whether etcd shows this many free blocks outside quarantine, whoever owns them. Blocks.
  Result<bool> cluster_has_free(std::uint64_t blocks);
  // Makes every live node commit its truncates and deletions. Blocks.
  Result<void> commit_pending_frees();
  // Marks a background deletion, for which commit_pending_frees() waits.
  class PendingFree {
   public:
    explicit PendingFree(Space& space);
    ~PendingFree();
    PendingFree(const PendingFree&) = delete;

   private:
    Space& space_;
  };

  // Turns reserved blocks into allocated ones: as few pieces as possible, first one at `near` (the
  // block after the previous extent, or 0 = anywhere) if it is free. Never blocks, never fails for
  // reserved blocks (asserted).
  //
  // A quarantine can take reserved blocks away. Unless unreserved_blocks() is positive, the caller
  // must first replace them with reserve(0), and must not block between that call and this one.
  // Blocks that would need more than `max_ranges` stay reserved.
  std::vector<DeviceRange> allocate(std::uint64_t blocks, std::uint64_t near,
                                    std::size_t max_ranges = SIZE_MAX);
  // Allocates one block without a reservation, out of the way of the data at device block `near`.
  // Returns 0 if only the overwrite reserve is left. Does not block.
  std::uint64_t allocate_sum_block(std::uint64_t near);
  // Whether the range lies in one arena that this node owns, and only pins keep its blocks.
  bool is_retained(DeviceRange range) const;
  // Allocates such blocks. The caller publishes them before it blocks.
  void adopt(DeviceRange range);
  // Allocated blocks that were never published and whose device writes have ended.
  void abandon(std::span<const DeviceRange> ranges);
  // The same of blocks whose contents are to be written again: as many stay reserved.
  void unallocate(std::span<const DeviceRange> ranges);

  // Adds to `step` the changed map chunks (and arena summary) that publish allocated blocks.
  // publish() and release() put whole maps into the step: it must be appended before the next
  // blocking call, and in the order in which steps were filled (asserted as far as it can be seen).
  void publish(meta::Step& step, std::span<const DeviceRange> ranges);
  // Adds to `step` what frees published blocks: map chunks where the arena is ours, a freed/ key
  // otherwise. The allocator gets own blocks back once that step has committed and every read that
  // had begun by then has ended (see ReadGuard). Wraps step.on_commit.
  void release(meta::Step& step, std::span<const DeviceRange> ranges);
  // Published blocks are reserved for a file now, or written: while such blocks of ours are
  // reserved, their arena is given up only on request. Others are passed over.
  void set_unwritten(DeviceRange range, bool unwritten);
  void note_unwritten(std::span<const meta::Extent> extents);  // as a file's record has them
  // What one map chunk costs in a step is counted by the caller through this: how many keys
  // publish/release of these ranges would touch.
  std::size_t keys_touched(std::span<const DeviceRange> ranges) const;

  // The size of the filesystem (`super` in etcd, which only grows) and of the device as this node
  // sees it. What lies behind either of them is not allocated. Does not block.
  void resize(std::uint64_t fs_blocks, std::uint64_t device_blocks);
  std::uint64_t fs_blocks() const;
  void set_features(std::uint64_t features);  // of `super`, after an upgrade; does not block
  std::uint64_t features() const { return features_; }
  // The device is smaller than the filesystem, or not the one it was: until it is right again
  // nothing is promised and nothing is written.
  void set_device_wrong(bool wrong);
  // The arena's map is known to be wrong: no node allocates there until fsck has run. kBusy: its
  // owner has not released it. Blocks.
  Result<void> quarantine(ArenaNo n);
  std::uint64_t device_changes() const;  // how many writes and discards have ended

  bool has_published(DeviceRange range) const;  // owns() it, and the map in memory shows it as used

  bool owns(DeviceRange range) const;  // wholly within arenas of ours that we mean to keep
  bool may_write(
      DeviceRange range) const;  // … or that go once all that is in memory for them is written

  // --- Snapshots (docs/architecture/volumes.md)

  enum class InPlace {
    kAllowed,
    kEnding,  // new data must reserve space, but what has been accepted may still be written
    kFrozen,
  };
  // Never relaxes it. Volume 0 means all.
  void restrict_in_place(const std::vector<VolumeId>& volumes, InPlace state);
  void allow_in_place(const std::vector<VolumeId>& except);
  InPlace in_place() const;  // the strictest of any volume
  // Shortens a range within one owned arena to its leading blocks that are alike, and returns
  // whether a snapshot forbids to write them in place. `buffered`: the data has been accepted
  // earlier.
  bool snapshot_protects(DeviceRange& range, bool buffered, VolumeId volume) const;
  bool restoring() const;  // until restored()
  bool resuming() const;   // restoring the data of this epoch's previous process

  // These functions block.
  // Keeps every block that the snapshot under creation may need from being reused. Call it before
  // the snapshot's revision is chosen, and again afterwards.
  void withhold_frees(bool revision_known);
  // Also reads the arenas again that were loaded during the creation of a snapshot.
  Result<void> reload_pins(const PinChange& change = {});
  Result<void> stop_withholding();  // after reload_pins() for the end of the creation
  // Corrects the summaries of the arenas without a live owner that have changed after `since`, and
  // are among `arenas` if that is present.
  Result<void> recount_retained(Revision since,
                                const std::optional<std::set<ArenaNo>>& arenas = {});
  Result<bool> any_pinned(std::span<const DeviceRange> ranges);  // in any node's arenas
  // For a write that lacks space while a snapshot is being created, and fills `growth` blocks of
  // holes. An overwrite aborts the snapshot at once, and growth first waits a while for its end.
  // Returns false, and does neither, if the growth could not fit afterwards.
  // While `delays_jobs()`, this node acknowledges nothing until the write ends. The write then
  // waits for no job.
  Result<bool> end_snapshot(std::uint64_t growth, const std::function<bool()>& delays_jobs = {});

  // Held by every device request that reads or overwrites published blocks, from before it looks up
  // the extents until it has ended: blocks released in the meantime are not allocated again before
  // (I8).
  class ReadGuard {
   public:
    explicit ReadGuard(Space& space);
    ~ReadGuard();
    ReadGuard(const ReadGuard&) = delete;

   private:
    Space& space_;
    std::uint64_t ticket_;
  };

  Result<void> await_earlier_io();  // blocks until every ReadGuard that exists now has ended

  Result<SpaceTotals> totals();  // blocks rarely: summaries are re-read at most once a second
  Result<SpaceTotals> cached_totals() const;  // never blocks; kUnavailable before the first read
  std::uint64_t reserved_blocks() const;
  std::uint64_t allocated_unpublished_blocks() const;
  std::size_t owned_arenas() const;

 private:
  struct Impl;
  friend class GuardedDevice;
  std::unique_ptr<Impl> impl_;
  std::function<bool()> returning_;
  std::uint64_t features_ = 0;
};

// Device with the guard "only inside own arenas" right above it (I5): a write outside is an
// assertion. An overwrite of published blocks holds a ReadGuard from before it asks owns() until it
// has ended. write() is refused with kFenced once the stream knows that this node was fenced.
class GuardedDevice {
 public:
  GuardedDevice(Device& device, Space& space) : device_(device), space_(space) {}
  const ExtentReader& reader() const { return reader_; }
  Result<void> write(std::uint64_t block, std::span<const std::span<const std::byte>> pieces,
                     const WriteOptions& options = {});
  Result<void> flush() { return device_.flush(); }
  std::uint64_t failed_flushes() const { return device_.failed_flushes(); }

 private:
  static constexpr std::size_t kCachedSumBlocks = 8192;  // 32 MiB, for 32 GiB of data

  Device& device_;
  Space& space_;
  const ExtentReader reader_{device_, &space_, kCachedSumBlocks};
};

}  // namespace etcfs::block
