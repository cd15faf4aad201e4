// Converts sets of blocks to the records that describe them in etcd.
#pragma once

#include "block/block_set.h"
#include "meta/kv.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::volume {

// The pin/ keys and values that pin these blocks for a snapshot. May block.
std::vector<meta::PutOp> pin_records(const meta::VolumeKeys& keys, std::uint64_t arena_blocks,
                                     SnapshotId id, const block::BlockSet& blocks);

// The blocks of one pin/ record.
Result<std::vector<meta::DeviceRange>> pinned_blocks(const meta::VolumeKey& key,
                                                     std::string_view value,
                                                     std::uint64_t arena_blocks);

// The blocks that are in exactly one of two ascending lists.
std::vector<meta::DeviceRange> toggled(std::span<const meta::DeviceRange> a,
                                       std::span<const meta::DeviceRange> b);
// The same for two values of pin/ keys of one part. An empty value stands for an absent key.
Result<std::string> toggled_pins(std::string_view a, std::string_view b);

}  // namespace etcfs::volume
