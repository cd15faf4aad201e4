#include "meta/schema/retention.h"

#include "base/text.h"
#include "meta/schema/replication.h"

namespace etcfs::meta {

Result<void> check_not_held(const Holds& holds, std::string_view subject) {
  if (holds.empty()) return {};
  std::string tags;
  for (const std::string& tag : holds) tags += (tags.empty() ? "" : ", ") + in_quotes(tag);
  return Err(Reason::kHeld,
             std::string(subject) + " is protected by the hold" + (holds.size() > 1 ? "s " : " ") +
                 tags + "; see etcfsctl " +
                 (holds.contains(kReplicationHold) ? "volume unreplicate" : "hold release"));
}

}  // namespace etcfs::meta
