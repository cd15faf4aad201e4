// Reads the sizes of the files in volumes' root directories from etcd, without taking a lock.
#pragma once

#include "meta/schema/control.h"
#include "volume/catalog.h"

namespace etcfs::volume {

// Sets `root` of each volume. kCompacted: one has been removed or rolled back since it was listed,
// so list them again. Blocks.
Result<void> add_root_files(const Catalog& catalog, std::size_t txn_ops,
                            std::span<meta::VolumeInfo> volumes);

}  // namespace etcfs::volume
