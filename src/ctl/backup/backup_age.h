// What `status` and `doctor` say about the newest metadata backup.
#pragma once

#include <optional>
#include <string>

#include "ctl/session.h"

namespace etcfs::ctl::backup {

struct BackupAge {
  std::optional<WallTime> written;  // absent: there is no backup
  bool recent = false;              // by the threshold of the alert EtcfsBackupOverdue
  std::string text;
};

Result<BackupAge> backup_age(const Context& context);  // blocks

}  // namespace etcfs::ctl::backup
