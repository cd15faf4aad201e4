// etcfsctl snapshot schedule (docs/retention.md).
#pragma once

#include "ctl/verb.h"

namespace etcfs::ctl {

Verb snapshot_schedule_verb();

}  // namespace etcfs::ctl
