// Applies the overwrite mode and the cluster size of a request to a volume's record.
#pragma once

#include "fs/store/store_limits.h"
#include "meta/schema/control.h"
#include "meta/schema/features.h"
#include "meta/schema/overwrite.h"

namespace etcfs::fs {

// `standard` is the filesystem's mode. May block.
inline Result<void> apply_overwrite_settings(const meta::ControlRequest& request,
                                             meta::Overwrite standard, StoreLimits& limits,
                                             meta::Volume& record) {
  if (request.overwrite && request.overwrite != record.overwrite.value_or(standard))
    record.overwrite = request.overwrite;
  const bool in_place = record.overwrite.value_or(standard) == meta::Overwrite::kInPlace;
  if (request.cluster_blocks != 0) {
    if (request.cluster_blocks > 1 && !in_place)
      return invalid("allocation clusters need the overwrite mode in-place");
    record.cluster_blocks = request.cluster_blocks;
  }
  const bool chooses_mode =
      request.overwrite || request.operation != meta::ControlOperation::kSetVolume;
  if (!chooses_mode || !in_place || record.cluster_blocks != 0) return {};
  const Result<void> supported = limits.require_feature(meta::kFeatureClusters);
  if (supported) record.cluster_blocks = meta::kDefaultClusterBlocks;
  return supported || supported.error() == Reason::kNotSupported ? Result<void>() : supported;
}

}  // namespace etcfs::fs
