// FileIo: the bytes of regular files (design section 6): delayed allocation, write-behind,
// publication after write and flush, truncate, holes, reads.
//
// The caller holds `files` of the inode's family (X for anything that changes, S to read) and keeps
// the family from being released (a pin) for the length of the call; FileIo never deals with family
// locks. All members block unless it says otherwise. Calls on one inode may overlap: FileIo orders
// them with a lock per inode of its own (writers and truncate exclusive, readers see whole writes).
//
// Order (I4): write blocks, flush the device, then append the step that publishes the extents and
// the size together with the map chunks. A crash between leaves free blocks, nothing else.
#pragma once

#include <cstdint>
#include <deque>
#include <functional>
#include <memory>
#include <span>

#include "base/result.h"
#include "block/device.h"
#include "block/space.h"
#include "fs/cache/inode_state.h"
#include "fs/file/file_host.h"
#include "fs/options.h"
#include "fs/quota/quota_ledger.h"
#include "fs/store/transaction.h"
#include "fs/types.h"
#include "meta/commit_stream.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"
#include "meta/schema/records.h"
#include "rt/rt.h"

namespace etcfs::fs {

class FragmentedRanges;
class HoleReservations;
struct LegacyFile;
struct UncommittedWrite;
struct WriteReceipt;

// Work that another node waits for looks for a way around this node's device after so long. It is
// well within the timeout of a forwarded request.
inline constexpr Nanos kDevicePatience = 250ms;

// The result of FileIo::add_checksums(), in blocks.
struct AddedSums {
  std::uint64_t next = 0;  // where to continue; 0 at the end of the file
  std::uint64_t added = 0, converted = 0;
  std::uint64_t in_place = 0, borrowed = 0;  // skipped, because they cannot get any
};

class FileIo {
 public:
  struct Deps {
    meta::Kv& kv;
    RecordStore store;
    block::Space& space;
    block::GuardedDevice& device;
    FileHost& host;
    MemoryFile* memory = nullptr;  // for what is not published; null: it ends with this process
    QuotaLedger* quota = nullptr;  // null: no volume has a limit
  };
  struct Options {
    meta::Overwrite overwrite;
    std::uint64_t dirty_bytes;            // bound over all files
    Nanos dirty_age;                      // background write-back begins at this age
    std::size_t many_pieces = 8;          // from so many on a range is among fragmented()
    AllocationClusterOptions clusters{};
    std::size_t step_changes = SIZE_MAX;  // of the map, in one step; tests want many steps
  };
  FileIo(const Deps& deps, const Options& options);
  ~FileIo();
  void start();  // the background write-back fiber
  void stop();   // after sync_all(); blocks

  // Bytes of [offset, offset + size) up to the logical end; dirty data, device, zeros for holes.
  // keep: the kernel will not cache them although the program wants that, so this class does.
  Result<ReadReply> read(const InodeRef& inode, std::uint64_t offset, std::size_t size,
                         bool keep = false);
  // Reads a small file together with those that are wanted next; read() then finds them in memory.
  // Their locks are held shared at least. Blocks. worth_reading_with: how many at once, this one
  // included, are worth while; 0: it is in memory, or not small.
  std::size_t worth_reading_with(const InodeState& inode) const;
  void read_together(const InodeRef& wanted, std::span<const InodeRef> next);
  // Reads the extents of a fragmented file without a pin, so that other nodes can use the file
  // meanwhile. Returns true if it has blocked.
  bool prefetch_extents(const InodeRef& inode);
  // Takes the bytes into memory; reserves space (kNoSpace), waits where too much is dirty. append:
  // at the logical end as it is when the data is taken. Sets mtime/ctime.
  // Returns the offset at which the data was placed. `buffer`, if not null, has the data at its
  // start and is taken over where that saves copying them. `mapped`: the kernel writes pages back.
  Result<std::uint64_t> write(const InodeRef& inode, std::uint64_t offset,
                              std::span<const std::byte> data, bool append,
                              block::Buffer* buffer = nullptr, bool mapped = false,
                              const std::function<bool(std::uint64_t)>& admit = {});
  // True if an overwrite that is accepted now will not be written in place.
  bool always_redirects(const InodeState& inode) const;
  // Directly after the write() of a forwarded request; see WriteReceipts. Neither blocks.
  static void add_receipt(InodeState& inode, std::shared_ptr<WriteReceipt> receipt);
  static std::size_t pending_receipts(const InodeState& inode);
  // For `admit` of write(): whether these bytes would all go to new blocks. Does not block.
  bool gets_new_blocks(const InodeState& inode, std::uint64_t offset, std::size_t size) const;
  // Undoes the file's unpublished forwarded writes, if it has no other changes and they can be
  // undone. It does not wait for their writeback, which then ends without a pin and without effect.
  bool withdraw_forwarded(const InodeRef& inode);
  // How often that has happened. If this has changed, a state seen earlier may never be stored.
  std::uint64_t withdrawals() const;
  // Runs `body`, whose reads of file data from the device fail with kTimeout after that time.
  void limit_reads(Nanos patience, const std::function<void()>& body);
  // After write() has failed for lack of space: tries the parts of the data that fill no hole.
  void write_allocated(const InodeRef& inode, std::uint64_t offset,
                       std::span<const std::byte> data);
  // Gives published blocks of [first, end) a new place, in few pieces; nothing else about the file
  // changes. What is dirty is left alone, since it gets one anyway. which: the first part of a
  // range of the device that is to be moved, or one of length 0; null: all of it. Answers how many
  // blocks were moved. kNoSpace, kWouldBlock (others have much to write): before anything was done.
  // Files that are being written go on: each megabyte is taken for itself. kShared, without
  // `which`: a snapshot or a clone keeps some of the blocks.
  using Which = std::function<block::DeviceRange(block::DeviceRange)>;
  Result<std::uint64_t> relocate(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                                 const Which& which = {});
  // Gives checksums to the next data from block `first` on that has none, at most 4 MiB. It
  // requires the feature. kNoSpace: this node has no block for them.
  Result<AddedSums> add_checksums(const InodeRef& inode, std::uint64_t first);
  // Makes the file the owner of what it still borrows of these extents, as far as
  // Space::is_retained() allows. They ascend, and each lies in one arena. Returns false if some of
  // that stays borrowed.
  Result<bool> adopt(const InodeRef& inode, std::span<const meta::Extent> extents);
  // Do these blocks lie in more pieces than they need to? With `keep_clusters`, each allocation
  // cluster may be a piece.
  Result<bool> scattered(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                         bool keep_clusters = false);
  FragmentedRanges& fragmented();
  HoleReservations& holes();
  void touch(const InodeRef& inode);  // its times are now, and go out with the next publication
  // Shrinks or grows. Bytes behind the new end are gone at once for readers; what that means in
  // etcd goes out with the next publication of the file, at the latest after dirty_age or by
  // flush() (so that truncate-then-write never leaves an empty file after a crash). Growing makes
  // the tail of the last block zero. Sets mtime/ctime.
  Result<void> truncate(const InodeRef& inode, std::uint64_t new_size);
  // On return the steps have been appended, and the bytes at the edges are dirty. kNoSpace, and
  // kMetadataFull, before anything has changed. Sets mtime/ctime.
  Result<void> allocate(const InodeRef& inode, const Allocation& asked);
  // Repeats the truncate, the writes, the size and the times of an earlier process or epoch.
  Result<void> restore(const InodeRef& inode, const LegacyFile& file);
  // Everything of the file that is dirty, cut or touched is on the device and in appended steps
  // on return; the caller waits for the stream. data_only: times alone need not be published.
  // Reports a write-back error of this file (to be handed out once per handle by the caller).
  Result<void> flush(const InodeRef& inode, bool data_only = false);
  // Soon somebody will wait for a flush: its write-back begins at once, beside the caller. Does not
  // block.
  void begin_write_back(const InodeRef& inode);
  // flush() of many files with one flush of the device; an error of one does not keep the others.
  Result<void> flush_many(std::span<const InodeRef> inodes);
  // flush() of every file that has something to flush, or only of those in this volume.
  Result<void> sync_all(std::optional<VolumeId> only = {});
  // What could not be written, and no longer may be: the file is what is published. No write-back
  // is under way. After a fence, take_uncommitted() returns the data. Does not block.
  void discard_unwritten(InodeState& inode);
  // After a fence, the files whose data may not have committed. Does not block.
  std::vector<Ino> uncommitted_files();
  // After a fence and stop(): that data, oldest first.
  std::deque<UncommittedWrite> take_uncommitted();
  // Clean file: drops cached blocks. Asserts that nothing is dirty. Does not block.
  void drop(InodeState& inode);
  // The file is being deleted (no reader or writer can come any more): dirty data is discarded
  // after write-backs under way have ended, and the step gets the deletion of the inode's record,
  // x/ keys and what frees its blocks. More steps than one where it does not fit: then the earlier
  // ones are appended inside (a smaller file that is still legal) and `txn` gets the rest.
  // kWouldBlock: `gives_way` has returned true between two slices of them.
  Result<void> add_deletion(const InodeRef& inode, Transaction& txn,
                            const std::function<bool()>& gives_way = {});
  // False: add_deletion() would not block now, and would need no step of its own.
  bool deletion_may_block(const InodeState& inode) const;
  // Writes the file back, commits it, and returns its extents.
  Result<std::vector<meta::Extent>> committed_extents(const InodeRef& inode);
  // Whether the file is idle, and still has these extents in memory. Does not block.
  static bool has_extents(const InodeState& inode, const std::vector<meta::Extent>& extents);
  // After has_extents(): empties the file without freeing its blocks, which `txn` gives to other
  // files. Does not block.
  void surrender_blocks(InodeState& inode, Transaction& txn);
  // Waits for the writeback that has begun so far.
  void wait_for_writeback();

  Result<std::uint64_t> seek(const InodeRef& inode, std::uint64_t offset, SeekWhat what);
  // st_blocks, counting dirty blocks that have no place yet.
  std::uint64_t blocks512(const InodeState& inode) const;
  // The blocks in its extents, even beyond a pending truncate. It needs has_block_count(), which
  // holds at the latest after load_extents(). Neither of the two blocks.
  static std::uint64_t mapped_blocks(const InodeState& inode);
  static bool has_block_count(const InodeState& inode);
  Result<void> load_extents(const InodeRef& inode);
  // A regular file with anything to flush (dirty blocks, pending cut, times)? Does not block.
  bool is_dirty(const InodeState& inode) const;
  static bool is_in_writeback(const InodeState& inode);  // does not block
  std::uint64_t dirty_bytes() const;
  // Something else about the inode has changed than its bytes: brings the memory file up to date.
  void keep(const InodeState& inode);

 private:
  struct Impl;
  std::unique_ptr<Impl> impl_;
};

}  // namespace etcfs::fs
