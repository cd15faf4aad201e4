// Decides whether a new backup may replace older ones. Everything here blocks.
#pragma once

#include "ctl/backup/backup_file.h"
#include "ctl/session.h"

namespace etcfs::ctl::backup {

struct Health {
  std::string problem;   // with the next step; empty if there is none
  bool damaged = false;  // the metadata breaks a rule of the format; otherwise it is only in doubt
};

// Checks etcd's records as `etcfsctl check` does, and looks at the scrubber's latest passes. If
// etcd compacts too often for that check, the records of `backup` are checked, unless it is null.
Health examine(const Context& context, const Backup* backup, const OnProgress& on_progress);

}  // namespace etcfs::ctl::backup
