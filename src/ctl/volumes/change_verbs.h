// etcfsctl volume rollback, rename and flatten (docs/volumes.md).
#pragma once

#include "ctl/verb.h"

namespace etcfs::ctl {

Verb volume_rollback_verb();
Verb volume_rename_verb();
Verb volume_flatten_verb();

}  // namespace etcfs::ctl
