// etcfsctl snapshot diff (docs/volumes.md).
#pragma once

#include "ctl/verb.h"

namespace etcfs::ctl {

Verb snapshot_diff_verb();

}  // namespace etcfs::ctl
