// Starts the metadata quota of a volume that is older than the feature `metadata-quota`.
#pragma once

#include "volume/catalog.h"

namespace etcfs::volume {

// Counts the volume's metadata while the nodes keep changing it, and gives it an automatic limit.
// Does nothing if that is done already, or the volume is gone. The filesystem must have the
// feature. Blocks; `timeout` is for one transaction. It can be repeated after any error.
Result<void> count_metadata(meta::Kv& kv, const Catalog& catalog, VolumeId id,
                            std::uint64_t etcd_quota, Nanos timeout);

}  // namespace etcfs::volume
