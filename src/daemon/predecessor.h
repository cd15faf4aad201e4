// What a Node makes of the state that the previous serving process has left.
#pragma once

#include "daemon/node.h"

namespace etcfs::daemon {

// If the epoch continues: starts the stream with the uncommitted steps, under the same numbers, so
// that each is applied once even if the previous process's transaction still arrives.
Result<void> continue_stream(meta::CommitStream& stream, const Predecessor& before,
                             StepNo committed);

// If the epoch has ended.
std::shared_ptr<fs::EndedEpoch> ended_epoch_of(const Predecessor& before);

}  // namespace etcfs::daemon
