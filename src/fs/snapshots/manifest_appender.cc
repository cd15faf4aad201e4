#include "fs/snapshots/manifest_appender.h"

#include <algorithm>
#include <cstring>

#include "block/space/returning_arenas.h"
#include "volume/stored_manifest.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kManifestWriteBytes = kMiB;
// Each range changes up to six keys of the free map, and a part is one step.
constexpr std::size_t kRangesPerPart = 3;

}  // namespace

Result<void> ManifestAppender::append(std::string_view bytes) {
  pending_ += bytes;
  while (pending_.size() >= kManifestWriteBytes) ETCFS_CHECK(write(kManifestWriteBytes));
  return {};
}

Result<void> ManifestAppender::finish() {
  pending_.resize(blocks_of(pending_.size()) << kBlockShift);
  if (!pending_.empty()) ETCFS_CHECK(write(pending_.size()));
  return s_.stream.sync();
}

Result<void> ManifestAppender::write(std::size_t bytes) {
  block::Buffer buffer = block::Buffer::scratch(bytes);
  std::memcpy(buffer.data(), pending_.data(), bytes);
  pending_.erase(0, bytes);
  const std::uint64_t blocks = bytes >> kBlockShift;
  const std::uint64_t headroom = options_.use_reserve ? 0 : s_.space.overwrite_reserve();
  ETCFS_CHECK(
      block::with_returning_arenas(s_.space, [&] { return s_.space.reserve(blocks + headroom); }));
  s_.space.unreserve(headroom);
  const std::vector<meta::DeviceRange> ranges = s_.space.allocate(blocks, next_block_);
  next_block_ = ranges.back().end();
  Result<void> written = write_durably(ranges, buffer.span());
  if (written && options_.confirm) written = options_.confirm();
  if (!written) {
    s_.space.abandon(ranges);
    return written;
  }
  for (std::span rest(ranges); !rest.empty();) {
    const auto part = rest.first(std::min(rest.size(), kRangesPerPart));
    rest = rest.subspan(part.size());
    meta::Step step;
    step.put(s_.catalog.keys().manifest_part(id_, next_part_++),
             meta::encode_freed({part.begin(), part.end()}));
    s_.space.publish(step, part);
    s_.stream.append(std::move(step));
  }
  return {};
}

Result<void> ManifestAppender::write_durably(std::span<const meta::DeviceRange> ranges,
                                             std::span<const std::byte> bytes) {
  for (const meta::DeviceRange range : ranges) {
    const std::span<const std::byte> piece = bytes.first(range.blocks << kBlockShift);
    ETCFS_CHECK(s_.device.write(range.block, {&piece, 1}, {.durable = true}));
    bytes = bytes.subspan(piece.size());
  }
  return {};
}

Result<void> add_manifest_copy(const ManifestServices& services, SnapshotId id,
                               const meta::Snapshot& snapshot, ManifestAppender::Confirm confirm) {
  const std::uint64_t size = snapshot.manifest_bytes, each = blocks_of(size);
  // A request for space that fails would abort a snapshot that is being created.
  ETCFS_TRY(const block::SpaceTotals totals, services.space.totals());
  if (totals.available_blocks < 2 * each) return Reason::kNoSpace;

  ETCFS_TRY(const auto parts, services.catalog.list(services.catalog.keys().manifest_parts(id)));
  std::vector<meta::DeviceRange> blocks;
  for (const meta::KeyValue& part : parts) {
    ETCFS_TRY(const auto ranges, meta::decode_freed(part.value));
    blocks.insert(blocks.end(), ranges.begin(), ranges.end());
  }
  // With a lost part, the next one could replace a key.
  if (parts.empty() ||
      parts.back().key != services.catalog.keys().manifest_part(id, parts.size() - 1))
    return Reason::kCorrupt;
  auto copies =
      volume::manifest_copies(volume::manifest_source(services.source, blocks), blocks, size);
  ETCFS_TRY(const auto table,
            volume::TableReader::open(volume::with_read_ahead(std::move(copies), size), size));

  std::uint64_t present = (volume::block_count(blocks) - volume::kTokenBlocks) % each
                          << kBlockShift;
  ManifestAppender out(services, id, {.first_part = parts.size(), .confirm = std::move(confirm)});
  ETCFS_CHECK(table->copy_to([&](std::string_view bytes) {
    const std::uint64_t skipped = std::min<std::uint64_t>(present, bytes.size());
    present -= skipped;
    return out.append(bytes.substr(skipped));
  }));
  return out.finish();
}

}  // namespace etcfs::fs
