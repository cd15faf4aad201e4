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
#include "fs/file/ops/fallocator.h"
#include "fs/file/ops/file_reader.h"
#include "fs/file/ops/file_writer.h"
#include "fs/file/space_admission.h"
#include "fs/file/writeback/block_placer.h"
#include "fs/file/writeback/write_set_committer.h"
#include "fs/file/writeback/writeback.h"
#include "fs/file/writeback/writeback_scheduler.h"
#include "rt/cancel.h"

namespace etcfs::fs {

inline constexpr int kTimesAgeFactor = 10;

struct FileIo::Impl {
  explicit Impl(Deps deps) : d(std::move(deps)) {}
  ~Impl();

  // --- moving (relocate.cc)
  Result<bool> scattered(const InodeRef& inode, std::uint64_t first, std::uint64_t end);
  Result<std::uint64_t> relocate(const InodeRef& inode, std::uint64_t first, std::uint64_t end,
                                 const Which& which);
  // From *block on; how many blocks were taken, 0: none are left. Blocks.
  Result<std::uint64_t> take_to_move(const InodeRef& inode, std::uint64_t* block, std::uint64_t end,
                                     const Which& which);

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
  FileWriter writer{d.space, extents,   policy,    ledger,         buffer,
                    reader,  writeback, scheduler, d.metadata_full};
  Fallocator fallocator{d.stream, extents, ledger, buffer, writeback, writer};

  // state
};

}  // namespace etcfs::fs
