#include "fs/volumes/volume_flattener.h"

#include <fmt/format.h>

#include "base/log.h"
#include "base/text.h"
#include "block/space/returning_arenas.h"
#include "fs/file/buffer/buffered_data.h"
#include "fs/lifecycle/fanout.h"
#include "fs/volumes/origins/borrowed_scan.h"

namespace etcfs::fs {
namespace {

// Other nodes may wait for a file while so much of it is copied.
constexpr std::uint64_t kFlattenPartBlocks = 8 * kMiB >> kBlockShift;
constexpr std::size_t kFlattenedAtOnce = 16;
constexpr Nanos kFlattenPause = 20ms;

// A large file borrows blocks until the last slice of its deletion.
Result<void> await_deletion(const volume::Catalog& catalog, Ino ino,
                            const std::function<Result<void>()>& report) {
  for (;; rt::sleep_for(kFlattenPause)) {
    ETCFS_TRY(const auto stored, catalog.get(catalog.tree_keys().inode(ino)));
    if (!stored) return {};
    ETCFS_TRY(const meta::Inode record, meta::decode_inode(stored->value));
    if (record.nlink != 0) return {};
    ETCFS_CHECK(report());
  }
}

}  // namespace

Result<VolumeFlattener::Borrowed> VolumeFlattener::find_borrowed(VolumeId id, Task& task) const {
  Borrowed found;
  const auto add = [&found](const BorrowedRecord& record) -> Result<void> {
    for (const meta::Extent& extent : record.extents) {
      found.total += extent.blocks - found.blocks.count({extent.device_block, extent.blocks});
      found.blocks.add({extent.device_block, extent.blocks});
    }
    found.files.push_back(
        {record.ino, record.extents.front().file_block, record.extents.back().file_end()});
    return {};
  };
  ETCFS_CHECK(d_.stream.sync());
  ETCFS_TRY(const auto families, d_.catalog.families(id));
  ETCFS_CHECK(BorrowedScan(d_.catalog, task, add).run(families));
  return found;
}

Result<void> VolumeFlattener::check_room(std::uint64_t blocks) const {
  ETCFS_TRY(const block::SpaceTotals totals, d_.space.totals());
  const std::uint64_t needed = blocks + d_.space.spare_headroom();
  if (needed <= totals.available_blocks) return {};
  // The totals may be a second old.
  ETCFS_TRY(const bool enough, d_.space.cluster_has_free(needed + d_.space.overwrite_reserve()));
  if (enough) return {};
  return Err(Reason::kNoSpace,
             fmt::format("flattening needs {} MiB of free space, and the shared device has {} MiB",
                         ((needed << kBlockShift) + kMiB - 1) / kMiB,
                         (totals.available_blocks << kBlockShift) / kMiB));
}

// A relocation takes only the blocks that this node has at hand.
Result<void> VolumeFlattener::gather_space(std::uint64_t blocks) const {
  blocks = std::min<std::uint64_t>(blocks, kSegmentBlocks) + d_.space.spare_headroom();
  const Result<void> reserved = d_.space.reserve(blocks);
  if (!reserved && reserved.error() == Reason::kNoSpace)
    return Err(Reason::kNoSpace,
               "the shared device has filled up; free some space, and run the command again");
  ETCFS_CHECK(reserved);
  d_.space.unreserve(blocks);
  return {};
}

Result<void> VolumeFlattener::copy_part(Borrowed& borrowed, Borrowed::File& rest) const {
  const GatePass pass = d_.lifecycle.enter();  // the last writeback comes after this
  if (!pass) return Reason::kShutdown;
  if (d_.limits.full()) return Reason::kMetadataFull;
  ETCFS_TRY(const InodeRef file, d_.runner.regular_for_change(rest.ino));
  ETCFS_CHECK(d_.runner.access().may_use(rest.ino));
  const Pin pin = d_.runner.pin(file);
  const auto data = d_.io.seek(file, rest.first << kBlockShift, SeekWhat::kData);
  if (!data && data.error() != Reason::kNoSuchOffset) return data.error();
  rest.first = data ? std::min(*data >> kBlockShift, rest.end) : rest.end;
  const std::uint64_t end = std::min(rest.end, rest.first + kFlattenPartBlocks);
  const auto first_borrowed = [&borrowed](block::DeviceRange range) {
    const std::vector<block::DeviceRange> parts = borrowed.blocks.inside(range);
    return parts.empty() ? block::DeviceRange{} : parts.front();
  };
  ETCFS_TRY(const std::uint64_t moved, d_.io.relocate(file, rest.first, end, first_borrowed));
  borrowed.copied += moved;
  if (moved == 0) rest.first = end;
  // This also stores a truncate or an overwrite of borrowed blocks.
  return file->gone() ? Result<void>() : d_.io.flush(file);
}

Result<void> VolumeFlattener::copy_file(Borrowed& borrowed, Borrowed::File rest, Task& task) const {
  const auto report = [&] {
    return task.report("copying blocks", borrowed.copied, borrowed.total);
  };
  while (rest.first < rest.end) {
    ETCFS_CHECK(report());
    const Result<void> copied = copy_part(borrowed, rest);
    if (copied) continue;
    if (copied.error() == Reason::kStale) return await_deletion(d_.catalog, rest.ino, report);
    if (copied.error() == Reason::kNoSpace) {
      ETCFS_CHECK(block::with_returning_arenas(d_.space, [&]() -> Result<void> {
        ETCFS_CHECK(report());
        return gather_space(std::min(rest.end - rest.first, borrowed.total));
      }));
    } else if (copied.error() == Reason::kWouldBlock) {  // others write much, or take a snapshot
      rt::sleep_for(kFlattenPause);
    } else if (copied.error() == Reason::kChecksum) {
      return copied.context(
          fmt::format("cannot copy inode {}, whose path is in the node's log", rest.ino.v));
    } else {
      return copied;
    }
  }
  return {};
}

// No operation makes an extent borrowed, so one scan without any is enough.
Result<void> VolumeFlattener::copy_all(VolumeId id, Task& task) const {
  for (std::uint64_t before = UINT64_MAX;;) {
    Result<Borrowed> borrowed = find_borrowed(id, task);
    if (!borrowed && borrowed.error() == Reason::kCompacted) continue;
    if (!borrowed) return borrowed.failure();
    if (borrowed->total == 0) return {};
    if (std::exchange(before, borrowed->total) == borrowed->total)
      return Err(Reason::kBusy,
                 fmt::format("inode {} still borrows blocks; run the command again, and if that "
                             "fails, etcfsctl check",
                             borrowed->files.front().ino.v));
    ETCFS_CHECK(block::with_returning_arenas(d_.space, [&]() -> Result<void> {
      ETCFS_CHECK(task.report("copying blocks", 0, borrowed->total));
      return check_room(borrowed->total);
    }));
    ETCFS_CHECK(
        try_fan_out(d_.lifecycle.fibers(), borrowed->files.size(), kFlattenedAtOnce,
                    [&](std::size_t i) { return copy_file(*borrowed, borrowed->files[i], task); }));
  }
}

Result<VolumeEditor::Edited> VolumeFlattener::flatten(VolumeId id, Task& task) const {
  ETCFS_TRY(auto volume, d_.catalog.volume(id));
  ETCFS_TRY(const bool removed, d_.catalog.is_being_reclaimed(id));
  if (removed) return Reason::kNotFound;
  if (volume.record.origin == SnapshotId{})
    return VolumeEditor::Edited{id, std::move(volume.record)};
  const Err replaced(Reason::kBusy, "the volume has been rolled back meanwhile");
  const Result<void> copied = copy_all(id, task);
  if (!copied)
    return copied.error() == Reason::kVolumeRemoved ? Result<VolumeEditor::Edited>(replaced)
                                                    : copied.failure();
  const auto drop_origin = [&](VolumeId now, meta::Volume& record, meta::Txn& txn) -> Result<void> {
    if (now != id) return replaced;
    return d_.snapshots.drop_clone(std::exchange(record.origin, {}), id, txn);
  };
  ETCFS_TRY(VolumeEditor::Edited edited,
            d_.editor.edit(volume.record.lineage_of(id), task, drop_origin));
  ETCFS_LOG_INFO("volume flattened", log::field("name", in_quotes(edited.record.name)),
                 log::field("volume", id.v));
  return edited;
}

}  // namespace etcfs::fs
