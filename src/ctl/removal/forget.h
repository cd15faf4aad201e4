#pragma once

#include "ctl/session.h"

namespace etcfs::ctl {

// Removes a node from all reports. A refusal has a message, and a failure of etcd has none. Blocks.
Result<void> forget_node(const Context& context, const NodeName& node);

}  // namespace etcfs::ctl
