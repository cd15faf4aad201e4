// Classifies the failures of a node's start.
#pragma once

#include "base/result.h"

namespace etcfs::cluster {

// The node could not reach etcd, or was fenced for that. A later epoch may succeed.
inline bool is_outage(Reason reason) {
  return reason == Reason::kTimeout || reason == Reason::kUnavailable || reason == Reason::kFenced;
}

}  // namespace etcfs::cluster
