// The sub-verbs `volume dump` and `volume restore` (docs/dump.md).
#pragma once

#include "ctl/verb.h"

namespace etcfs::ctl {

Verb volume_dump_verb();
Verb volume_restore_verb();

}  // namespace etcfs::ctl
