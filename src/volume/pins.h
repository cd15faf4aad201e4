// Converts sets of blocks to the records that describe them in etcd.
#pragma once

#include "block/block_set.h"
#include "meta/kv.h"
#include "meta/schema/volume_keys.h"

namespace etcfs::volume {

// The pin/ keys and values that pin these blocks for a snapshot.
std::vector<meta::PutOp> pin_records(const meta::VolumeKeys& keys, std::uint64_t arena_blocks,
                                     SnapshotId id, const block::BlockSet& blocks);

// The blocks of one pin/ record.
Result<std::vector<meta::DeviceRange>> pinned_blocks(const meta::VolumeKey& key,
                                                     std::string_view value,
                                                     std::uint64_t arena_blocks);

}  // namespace etcfs::volume
