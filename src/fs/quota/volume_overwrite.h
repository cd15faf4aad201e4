// VolumeOverwrite: the overwrite mode that this node applies to one volume, and the progress of a
// change (docs/architecture/volumes.md). QuotaEscrow stores the mode in the node's allowance before
// it takes effect, and OverwriteSwitcher advances the phase.
#pragma once

#include <optional>

#include "meta/schema/records.h"

namespace etcfs::fs {

struct VolumeOverwrite {
  enum class Phase {
    kSteady,
    kDraining,  // new data is redirected, while the data of the old mode is written back
    kStopped,   // no write in place begins, while the marks are removed
    kDrained,   // the next allowance sets the new mode
  };

  std::optional<meta::Overwrite> mode;  // unknown until the node has an allowance
  Phase phase = Phase::kSteady;
  std::uint32_t cluster_blocks = 1;  // nodes may differ in it, so a change needs no phases

  // `unreserved`: the data has been accepted without space for new blocks.
  bool allows_in_place(bool unreserved) const {
    return mode == meta::Overwrite::kInPlace &&
           (phase == Phase::kSteady || (phase == Phase::kDraining && unreserved));
  }
  // True if data that is accepted now will never be written in place.
  bool always_redirects() const {
    return mode == meta::Overwrite::kRedirect && phase == Phase::kSteady;
  }
  bool awaits_allowance() const { return !mode || phase == Phase::kDrained; }
};

}  // namespace etcfs::fs
