// A snapshot's own blocks on the device: the token, and then the manifest.
#pragma once

#include "block/device.h"
#include "meta/schema/records.h"
#include "volume/catalog.h"
#include "volume/manifest.h"

namespace etcfs::volume {

inline constexpr std::uint64_t kTokenBlocks = 1;

// `blocks` comes from Catalog::manifest_blocks(). What the source returns is valid only if the
// snapshot is still not removed after the read. The device must outlive the source.
ByteSource manifest_source(block::Device& device, std::vector<meta::DeviceRange> blocks);

// Makes sequential reads of a table with so many bytes larger. For one fiber at a time.
ByteSource with_read_ahead(ByteSource source, std::uint64_t size);

// Opens a snapshot's manifest through both of the above. Blocks.
Result<std::unique_ptr<Manifest>> open_for_scan(const Catalog& catalog, block::Device& device,
                                                SnapshotId id, const meta::Snapshot& snapshot,
                                                Revision at = {});

}  // namespace etcfs::volume
