// Plans the repair of what ties etcd to the device: `super`, the identity block and the stamps.
#pragma once

#include "base/result.h"
#include "block/stamps/device_check.h"
#include "check/repair/plan.h"

namespace etcfs::repair {

// What only the operator can know. Each permits a step that destroys data on the wrong device.
struct Consent {
  bool rebuild_super = false;    // the stored `super` is worthless, and this is the right device
  bool adopt_device = false;     // this is the right device, although it has no identity
  bool accept_restored = false;  // etcd and the device are from different moments
};

struct DeviceView {
  std::uint64_t blocks = 0;
  std::string first_block;
};

struct SuperPlan {
  meta::Super super;            // without the mark of the repair
  std::string first_block;      // empty if it stays as it is
  std::vector<Change> changes;  // to be applied after the block is written
  std::vector<Action> actions;
  block::DeviceVerdict accepted = block::DeviceVerdict::kMatches;  // or which of the two is older
};

// `stamps` is the value of the key `stamp`. The error says why no repair is possible, and what the
// operator can do.
Result<SuperPlan> plan_super(const check::Image& image, const Value& stamps,
                             const std::optional<DeviceView>& device, const Consent& consent);

}  // namespace etcfs::repair
