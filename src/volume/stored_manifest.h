// A snapshot's own blocks on the device: the token, and then one or more copies of the manifest.
#pragma once

#include "block/device.h"
#include "meta/schema/records.h"
#include "volume/catalog.h"
#include "volume/manifest.h"

namespace etcfs::volume {

inline constexpr std::uint64_t kTokenBlocks = 1;
// The scrubber adds a copy while fewer than two are intact.
inline constexpr std::size_t kMaxManifestCopies = 8;

// `blocks` comes from Catalog::manifest_blocks(). What the source returns is valid only if the
// snapshot is still not removed after the read. The device must outlive the source.
ByteSource manifest_source(block::Device& device, std::vector<meta::DeviceRange> blocks);

std::uint64_t block_count(std::span<const meta::DeviceRange> blocks);
// Divides such a source into the complete copies that a manifest of `size` bytes has there.
ByteSources manifest_copies(ByteSource source, std::span<const meta::DeviceRange> blocks,
                            std::uint64_t size);

// Makes sequential reads of a table with so many bytes larger. For one fiber at a time.
ByteSource with_read_ahead(ByteSource source, std::uint64_t size);
ByteSources with_read_ahead(ByteSources copies, std::uint64_t size);

// These two block. The second one reads ahead.
Result<std::unique_ptr<Manifest>> open_stored(block::Device& device,
                                              const std::vector<meta::DeviceRange>& blocks,
                                              std::uint64_t size);
Result<std::unique_ptr<Manifest>> open_for_scan(const Catalog& catalog, block::Device& device,
                                                SnapshotId id, const meta::Snapshot& snapshot,
                                                Revision at = {});

}  // namespace etcfs::volume
