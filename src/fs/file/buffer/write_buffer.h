// WriteBuffer holds the uncommitted state of all files: dirty segments, write sets in flight,
// pending truncates and timestamps (see buffered_data.h). Only this class adds or removes segments.
//
// It mirrors that state in the shared-memory journal for a restarted process. The journal refers to
// the buffers, which are in shared memory themselves, so no data is copied.
//
// Only wait_for_progress() blocks. Callers keep inode.data alive.
#pragma once

#include <cstdint>
#include <functional>
#include <list>
#include <set>
#include <span>

#include "fs/file/buffer/reservation_ledger.h"
#include "fs/file/file_data.h"

namespace etcfs::fs {

inline bool has_uncommitted_data(const InodeState& inode) {
  const FileData* data = inode.data.get();
  return inode.size() != inode.rec().size ||
         (data && (!data->buffered.empty() || data->truncate.pending()));
}
inline bool needs_flush(const InodeState& inode) {
  return inode.has_unstored_times() || has_uncommitted_data(inode);
}

class WriteBuffer {
 public:
  // `work` is notified when the first file becomes dirty, and when the buffer becomes half full.
  // `journal` may be null.
  WriteBuffer(ReservationLedger& ledger, rt::Condition& work, std::uint64_t limit_bytes,
              MemoryFile* journal)
      : ledger_(ledger), work_(work), limit_bytes_(limit_bytes), journal_(journal) {}

  // --- All files
  std::uint64_t bytes() const { return blocks_ * kBlockBytes; }  // including write sets
  std::uint64_t limit_bytes() const { return limit_bytes_; }
  bool half_full() const {
    return 2 * bytes() > limit_bytes() || 2 * commit_bytes_ > commit_limit_bytes_;
  }
  bool has_room(std::size_t more) const {
    return blocks_ == 0 ||
           (bytes() + more <= limit_bytes() && commit_bytes_ <= commit_limit_bytes_);
  }
  // The blocks that are added next will send about `bytes` to etcd. The buffer also counts as full
  // while all of its blocks will send more than `limit_bytes`.
  void expect_commit(std::uint64_t bytes, std::uint64_t limit_bytes);
  // Waits until the buffer has shrunk or done() holds. Returns false on timeout.
  template <class Done>
  bool wait_for_progress(Time deadline, Done done) {
    return shrunk_.wait_until(deadline,
                              [&, before = blocks_] { return done() || blocks_ < before; });
  }
  const std::list<InodeRef>& dirty_files() const { return dirty_files_; }  // oldest first
  const std::set<const WriteSet*>& write_sets() const { return write_sets_; }
  bool has_pending_truncate() const;

  // --- Attributes
  // Sets mtime and ctime, and makes the file dirty.
  void touch(const InodeRef& inode, bool forwarded = false);
  void journal(const InodeState& inode) const;  // its size, pending truncate, times and mode
  static void drop_journal(InodeState& inode) { inode.data->buffered.journaled_.drop(); }

  // --- Adding blocks that are not dirty yet. `reservation` is null for a write in place.
  // Makes up to `blocks` from `first` on dirty, in one segment. The caller fills them.
  std::span<std::byte> add_blocks(InodeState& inode, std::uint64_t first, std::uint64_t blocks,
                                  SpaceReservation* reservation);
  void add_buffer(InodeState& inode, std::uint64_t first, std::uint64_t blocks,
                  block::Buffer buffer, SpaceReservation* reservation);
  void add_padding(InodeState& inode, std::uint64_t first, std::span<const std::byte> content,
                   SpaceReservation* reservation);
  // Adds unchanged data, which writeback moves to new blocks. Uses all of the reservation.
  void add_relocated(const InodeRef& inode, std::uint64_t first, block::Buffer buffer,
                     SpaceReservation& reservation);
  static void mark_cleared(InodeState& inode, std::uint64_t first, std::uint64_t end);  // all dirty
  // Gives the dirty segment that starts at `first` its reservation, if it still lacks one and the
  // reservation covers it.
  static void attach(InodeState& inode, std::uint64_t first, SpaceReservation& reservation);

  // --- Dropping blocks
  void truncate(InodeState& inode, std::uint64_t new_size);  // committed extents are hidden at once
  // These two require that the file has no write set.
  void punch(InodeState& inode, std::uint64_t first, std::uint64_t end);
  void discard(InodeState& inode);
  void unlist(InodeState& inode);  // removes the file from dirty_files()
  // Whether withdraw() would drop only forwarded writes, and no device write can change the file.
  static bool may_withdraw(const InodeState& inode);
  // Makes the file clean without waiting for the device. Its write sets leave the file, but keep
  // their buffers and blocks until end_withdrawn(). `step` gets the deletion of the receipts.
  void withdraw(InodeState& inode, meta::Step& step);

  // --- Writeback
  // Moves the dirty segments that begin before block `end` into a new write set. `place` assigns
  // their device blocks before the set joins the file's earlier ones.
  WriteSet& begin_write_set(const InodeRef& inode, std::uint64_t end,
                            const std::function<void(WriteSet&)>& place);
  // Makes blocks [first, end) of a segment of the oldest write set dirty again, unless newer data
  // hides them. Returns how many it made dirty; if `reserved`, the caller reserves as many.
  std::uint64_t redirty(InodeState& inode, const Segment& from, std::uint64_t first,
                        std::uint64_t end, bool reserved);
  // The oldest write set has withheld data. The later ones then commit nothing from `end_block` on,
  // no size above `max_size`, and no truncate.
  static void hold_back_later_sets(InodeState& inode, std::uint64_t end_block,
                                   std::uint64_t max_size);
  static void fail_all_sets(InodeState& inode);
  void end_write_set(const InodeRef& inode, const WriteSet& oldest);
  void abort_write_set(const InodeRef& inode, const WriteSet& oldest);  // it has committed nothing
  void end_withdrawn(const WriteSet& set);

 private:
  void list(const InodeRef& inode);
  void count_added(BufferedData& data, std::uint64_t blocks);
  void set_fresh(InodeState& inode, Segment& segment, std::uint32_t blocks);
  void count_removed(std::uint64_t blocks);
  void extend(InodeState& inode, Segment& segment, std::uint64_t blocks,
              SpaceReservation* reservation);
  void split(InodeState& inode, std::uint64_t block);
  void drop_blocks(InodeState& inode, SegmentMap& segments, std::uint64_t first,
                   std::uint64_t end = UINT64_MAX);
  void journal_newest(const InodeState& inode, Segment& segment);
  void journal_segment(Segment& segment) const;

  ReservationLedger& ledger_;
  rt::Condition& work_;
  const std::uint64_t limit_bytes_;
  MemoryFile* const journal_;
  std::list<InodeRef> dirty_files_;
  std::set<const WriteSet*> write_sets_;
  std::list<WriteSet> withdrawn_;
  std::uint64_t blocks_ = 0;
  std::uint64_t commit_bytes_ = 0, commit_limit_bytes_ = UINT64_MAX;
  std::uint64_t last_order_ = 0;  // of a segment in the journal
  rt::Condition shrunk_;
};

}  // namespace etcfs::fs
