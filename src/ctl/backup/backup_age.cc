#include "ctl/backup/backup_age.h"

#include <fmt/format.h>

#include <algorithm>

#include "ctl/output.h"
#include "volume/last_backup.h"

namespace etcfs::ctl::backup {

Result<BackupAge> backup_age(const Context& context) {
  constexpr std::int64_t kHour = 3600, kRecentHours = 26;
  ETCFS_TRY(const std::uint64_t seconds,
            volume::last_backup(context.kv, context.keys, context.deadline()));
  if (seconds == 0) return BackupAge{.text = "no recent backup: there is none"};
  const WallTime written{static_cast<std::int64_t>(std::min<std::uint64_t>(seconds, INT64_MAX))};
  const std::int64_t hours = (rt::Runtime::current().wall_now().sec - written.sec) / kHour;
  if (hours < kRecentHours) return BackupAge{written, true, "the newest is from " + utc(written)};
  return BackupAge{written, false,
                   fmt::format("no recent backup: the newest is from {}, {} ago", utc(written),
                               hours < 48 ? fmt::format("{} hours", hours)
                                          : fmt::format("{} days", hours / 24))};
}

}  // namespace etcfs::ctl::backup
