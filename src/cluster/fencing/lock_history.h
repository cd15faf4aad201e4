// Reads etcd's history of a family lock, for a node that was fenced and has joined again.
#pragma once

#include "cluster/lock_modes.h"
#include "meta/kv.h"
#include "meta/schema/keys.h"

namespace etcfs::cluster {

// The strongest locks that nodes other than `self` have held on the family's files, at revision
// `since` or later. The caller holds a part of the family, so that its own record marks the end of
// the history. kCompacted if the history is gone. Blocks.
Result<FileModes> file_locks_of_others(meta::Kv& kv, const meta::Keys& keys, const NodeName& self,
                                       Family family, Revision since, Time deadline);

}  // namespace etcfs::cluster
