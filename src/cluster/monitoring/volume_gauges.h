// Turns the states of all volumes into a bounded number of series (docs/monitoring.md).
#pragma once

#include <span>

#include "cluster/monitoring/volume_survey.h"

namespace etcfs::cluster {

// At most `listed` volumes get series of their own: in turn the fullest one, the one whose snapshot
// is due first, and the one with the stalest replica. The gauges without labels cover all volumes.
void publish_volume_gauges(std::span<const VolumeState> volumes, std::size_t listed);
void withdraw_volume_gauges();

}  // namespace etcfs::cluster
