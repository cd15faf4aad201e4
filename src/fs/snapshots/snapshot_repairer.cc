#include "fs/snapshots/snapshot_repairer.h"

#include <cstring>

#include "base/log.h"
#include "block/extent_reader.h"

namespace etcfs::fs {
namespace {

struct StoredBlock {
  meta::Extent extent;
  std::size_t file_bytes = 0;  // the others lie beyond the end of the file
};

Result<StoredBlock> stored_block(volume::Manifest& manifest, Ino file, std::uint64_t block) {
  const Err missing = invalid("the snapshot has no such block");
  ETCFS_TRY(const auto inode, manifest.stored_inode(file));
  if (!inode) return missing;
  volume::ExtentCursor extents(manifest, file, *inode);
  ETCFS_TRY(const meta::Extent* extent, extents.find(block));
  if (!extent || extent->file_block > block) return missing;
  const std::uint64_t rest = inode->size - std::min(inode->size, block << kBlockShift);
  return StoredBlock{extent->slice(block, 1), std::min<std::size_t>(rest, kBlockBytes)};
}

Result<void> check_against_sum(block::Device& device, const meta::Extent& block,
                               const std::byte* data) {
  if (block.sums.empty()) return invalid("the block has no checksum that could verify a repair");
  const block::ExtentReader reader(device);
  if (block.sums.in_block()) {
    const Result<void> loaded = reader.load_sums(block.sums.block());
    if (!loaded && loaded.error() == Reason::kChecksum)
      return invalid("the block with its checksum is damaged");
    ETCFS_CHECK(loaded);
  }
  const auto sums = reader.known_sums(block);
  if (!sums.empty() && sums[0] == block::block_sum(block.sums.kind(), data)) return {};
  return invalid("the other side's data does not match the checksum");
}

}  // namespace

Result<void> SnapshotRepairer::with_view(SnapshotId id,
                                         const std::function<Result<void>(SnapshotView&)>& body) {
  ETCFS_TRY(const ViewRef view, views_.open(id));
  const auto listed = repaired_.insert(repaired_.end(), view);
  const Result<void> done = body(*view);
  repaired_.erase(listed);
  return view->closed() ? Reason::kStale : done;
}

// It overwrites nothing, so it needs no particular arena.
Result<void> SnapshotRepairer::repair_manifest(SnapshotId id) {
  return with_view(id, [&](const SnapshotView& view) {
    const auto confirm = [&view] { return view.closed() ? Reason::kStale : Result<void>(); };
    const Result<void> added = add_manifest_copy(s_, id, view.record(), confirm);
    const Result<void> committed = s_.stream.sync();
    return added ? committed : added;
  });
}

// The checksum refuses a block whose parts come from different programs.
Result<void> SnapshotRepairer::repair_block(const meta::ControlRequest& request) {
  const meta::BlockPart& part = request.part;
  if (part.offset == 0) received_ = {part.file, part.file_block};
  if (part.file != received_.file || part.file_block != received_.file_block ||
      part.offset != received_.bytes.size() || part.offset + part.bytes.size() > kBlockBytes)
    return Err(Reason::kBusy, "another repair is in progress");
  received_.bytes += part.bytes;
  if (received_.bytes.size() < kBlockBytes) return {};
  const meta::BlockPart whole = std::exchange(received_, {});
  return with_view(request.snapshot, [&](SnapshotView& view) { return write_block(view, whole); });
}

// A pinned block has the same content for all who share it. Only the arena's owner may write there:
// if it dies, its write has ended before the block is reused.
Result<void> SnapshotRepairer::write_block(SnapshotView& view, const meta::BlockPart& whole) {
  ETCFS_TRY(const StoredBlock stored, stored_block(view.manifest(), whole.file, whole.file_block));
  const meta::DeviceRange range{stored.extent.device_block, 1};
  block::Buffer buffer = block::Buffer::scratch(kBlockBytes);
  std::memcpy(buffer.data(), whole.bytes.data(), kBlockBytes);
  Result<void> verified = check_against_sum(s_.source, stored.extent, buffer.data());
  // A truncate leaves bytes that the sum covers and the other side cannot read. Ours may be intact.
  if (!verified && stored.file_bytes < kBlockBytes &&
      block::ExtentReader(s_.source).read_raw(range, buffer.span())) {
    std::memcpy(buffer.data(), whole.bytes.data(), stored.file_bytes);
    verified = check_against_sum(s_.source, stored.extent, buffer.data());
  }
  ETCFS_CHECK(verified);
  if (!s_.space.owns(range)) ETCFS_CHECK(s_.space.request_arenas({&range, 1}));
  ETCFS_CHECK(views_.confirm(view));
  const block::Space::ReadGuard guard(s_.space);
  if (!s_.space.owns(range))
    return Err(Reason::kWouldBlock, "another node has not released the block's arena");
  const std::span<const std::byte> piece = buffer.span().first(kBlockBytes);
  ETCFS_CHECK(s_.device.write(range.block, {&piece, 1}, {.durable = true}));
  ETCFS_LOG_WARN("repaired a damaged block", log::field("snapshot", view.id().v),
                 log::field("block", range.block));
  return {};
}

}  // namespace etcfs::fs
