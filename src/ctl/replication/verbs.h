// The sub-verbs of `volume` for replication (docs/replication.md).
#pragma once

#include "ctl/verb.h"

namespace etcfs::ctl {

Verb volume_replicate_verb();
Verb volume_repair_verb();
Verb volume_receive_verb();
Verb volume_promote_verb();
Verb volume_replicas_verb();
Verb volume_unreplicate_verb();

}  // namespace etcfs::ctl
