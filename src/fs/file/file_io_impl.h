// What the parts of FileIo share. See file_io.h for the contract and file_data.h for where bytes
// are.
#pragma once

#include <algorithm>
#include <cstdint>
#include <deque>
#include <list>
#include <memory>
#include <mutex>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <vector>

#include "fs/file/buffer/overwrite_policy.h"
#include "fs/file/buffer/reservation_ledger.h"
#include "fs/file/buffer/write_buffer.h"
#include "fs/file/device/block_io.h"
#include "fs/file/device/read_cache.h"
#include "fs/file/extents/extent_store.h"
#include "fs/file/fanout.h"
#include "fs/file/file_data.h"
#include "fs/file/file_io.h"
#include "fs/file/ops/file_reader.h"
#include "fs/file/space_admission.h"
#include "fs/file/writeback/block_placer.h"
#include "fs/file/writeback/write_set_committer.h"
#include "fs/file/writeback/writeback.h"
#include "fs/file/writeback/writeback_scheduler.h"
#include "rt/cancel.h"

namespace etcfs::fs {

// A file with this much to write is being streamed: its write-back begins at once, so that it keeps
// pace with the writer and few buffers, lately used, carry it.
inline constexpr std::uint64_t kStreamBytes = 32 * kMiB;

inline constexpr int kTimesAgeFactor = 10;

struct FileIo::Impl {
  explicit Impl(Deps deps) : d(std::move(deps)) {}
  ~Impl();

  // --- writing (write.cc)
  struct Edge {  // a block that is written in part, as it was before
    std::uint64_t block = 0;
    block::Buffer content;
  };
  struct WritePlan {
    WritePlan(ReservationLedger& ledger, InodeState& inode) : held(ledger, inode) {}
    std::uint64_t at = 0, end = 0;           // bytes
    std::uint64_t first = 0, last = 0;       // blocks [first, last)
    std::optional<std::uint64_t> gap_block;  // holds the old end and is not written otherwise
    std::vector<Edge> edges;
    SpaceReservation held;
    bool has_edge(std::uint64_t block) const;
  };
  Result<std::uint64_t> write(const InodeRef& inode, std::uint64_t offset,
                              std::span<const std::byte> data, bool append, block::Buffer* buffer);
  Result<void> room_far_out(const InodeRef& inode, std::uint64_t end);
  std::size_t far_extents(const InodeState& inode) const;
  Result<void> prepare_write(const InodeRef& inode, WritePlan& plan);
  std::optional<std::uint64_t> missing_edge(InodeState& inode, const WritePlan& plan);
  std::optional<std::uint64_t> gap_block(const InodeState& inode, std::uint64_t new_size) const;
  std::uint64_t to_reserve(const InodeState& inode, std::uint64_t first, std::uint64_t end) const;
  bool take_buffer(InodeState& inode, WritePlan& plan, block::Buffer& buffer);
  void fill_old(InodeState& inode, const WritePlan& plan, std::uint64_t block, std::byte* into);
  void take_bytes(InodeState& inode, WritePlan& plan, std::span<const std::byte> data);
  void take_gap(InodeState& inode, WritePlan& plan);

  // --- reserving space (reserve.cc)
  SpaceDemand demand_of(const InodeState& inode, const WritePlan& plan) const;
  Result<void> reserve_for(const InodeRef& inode, WritePlan& plan, SpaceDemand demand);

  // --- moving (relocate.cc)
  Result<bool> scattered(const InodeRef& inode, std::uint64_t first, std::uint64_t end);
  Result<std::uint64_t> relocate(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                                 const Which& which);
  // From *block on; how many blocks were taken, 0: none are left. Blocks.
  Result<std::uint64_t> take_to_move(const InodeRef& inode, std::uint64_t* block, std::uint64_t end,
                                     const Which& which);

  // --- truncate (truncate.cc)
  Result<void> truncate(const InodeRef& inode, std::uint64_t new_size);
  Result<void> grow(const InodeRef& inode, std::uint64_t new_size);

  // --- fallocate (allocate.cc)
  Result<void> allocate(const InodeRef& inode, const Allocation& asked);
  struct Blocks {
    std::uint64_t first = 0, end = 0;
  };
  struct Turns {  // held: no write set of the file is under way
    explicit Turns(FileData& data)
        : write(data.write_turn, std::defer_lock), publish(data.publish_turn, std::defer_lock) {}
    std::unique_lock<rt::Mutex> write, publish;
  };
  Result<void> publish_cut(const InodeRef& inode);
  Result<void> take_turns(const InodeRef& inode, const Allocation& asked, Blocks blocks,
                          SpaceReservation& held, Turns& turns);
  Result<void> clear(const InodeRef& inode, Blocks blocks, bool punch);
  Result<void> fill_holes(const InodeRef& inode, Blocks blocks, SpaceReservation& held);
  void change_map(const InodeRef& inode, const std::vector<MapChange>& changes);
  Result<void> zero_bytes(const InodeRef& inode, std::uint64_t from, std::uint64_t to);

  // set once
  Deps d;

  FragmentedFiles fragmented{d.many_pieces};
  ExtentStore extents{d.kv,
                      {d.keys, d.stream, d.observer},
                      d.space,
                      fragmented,
                      {d.step_changes, d.deadline, d.on_damaged_extents}};
  LazyGroup fibers{"file"};
  BlockIo io{d.space, d.device, d.stream, fibers, d.deadline};
  ReadCache cache{io, d.is_open};
  FileReader reader{extents, io, cache};
  OverwritePolicy policy{d.space, d.overwrite};
  ReservationLedger ledger{d.space, [this](const SpaceAdmission::Writers& writers) {
                             return scheduler.flush_for_space(writers);
                           }};
  rt::Condition work;
  WriteBuffer buffer{ledger, work, {d.dirty_bytes, d.wall_now, d.memory}};
  Writeback writeback{d.stream, d.space, extents,
                      policy,   ledger,  buffer,
                      io,       cache,   {(kTimesAgeFactor * d.dirty_age), d.mark_in_place}};
  WritebackScheduler scheduler{d.stream, buffer, io, writeback, work, d.dirty_age};

  // state
};

}  // namespace etcfs::fs
