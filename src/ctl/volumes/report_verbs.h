// etcfsctl volume list and volume show.
#pragma once

#include "ctl/verb.h"

namespace etcfs::ctl {

Verb volume_list_verb();
Verb volume_show_verb();

}  // namespace etcfs::ctl
