// The unsafe sharing that the nodes have found (fs/mount/sharing_monitor.h).
#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "base/text.h"
#include "ctl/doctor/checks.h"
#include "meta/schema/sharing.h"
#include "rt/rt.h"

namespace etcfs::ctl::doctor {
namespace {

constexpr const char* kSharingCheck = "unsafe-sharing";

Check describe_conflict(const NodeName& node, const meta::SharingConflict& conflict) {
  const bool directory = conflict.ino.is_directory();
  const std::int64_t seconds = rt::Runtime::current().wall_now().sec - conflict.found_sec;
  const std::string detail = fmt::format(
      "{} and {} have both {} {}, first {} min ago", std::min(node, conflict.other),
      std::max(node, conflict.other), directory ? "locked the directory" : "mapped and locked",
      in_quotes(conflict.path), std::max<std::int64_t>(seconds, 0) / 60);
  return {kSharingCheck, Level::kWarning, escape_controls(detail),
          directory ? "Such a lock does not exclude other nodes. Check the program's data, and "
                      "start it with 'flock FILE COMMAND'. A failover within 3 s also counts."
                    : "Shared memory does not survive a node's death. Use the database on one "
                      "node at a time, or change SQLite from WAL to journal_mode=DELETE."};
}

}  // namespace

void check_sharing(const Context& context, Checks& checks) {
  const std::string prefix = meta::sharing_prefix(context.keys);
  const auto reply =
      context.kv.range({.key = prefix, .end = meta::prefix_end(prefix)}, {}, context.deadline());
  if (!reply)
    return checks.push_back(
        {kSharingCheck, Level::kSkipped, std::string(reason_text(reply.error()))});
  std::set<Ino> seen;
  for (const meta::KeyValue& kv : reply->kvs) {
    if (kv.lease == 0) continue;  // restored from a backup
    for (const meta::SharingConflict& conflict : meta::decode_sharing(kv.value).conflicts)
      if (seen.insert(conflict.ino).second)
        checks.push_back(describe_conflict(kv.key.substr(prefix.size()), conflict));
  }
  if (seen.empty()) checks.push_back({kSharingCheck, Level::kOk, "no node reports any"});
}

}  // namespace etcfs::ctl::doctor
