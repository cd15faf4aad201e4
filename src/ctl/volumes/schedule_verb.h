// etcfsctl snapshot schedule (docs/retention.md).
#pragma once

#include "ctl/verb.h"
#include "meta/schema/retention.h"

namespace etcfs::ctl {

Verb snapshot_schedule_verb();
std::string schedule_text(meta::Schedule schedule);  // such as "24 hourly, 7 daily"

}  // namespace etcfs::ctl
