#include "meta/schema/retention.h"

#include "base/text.h"
#include "meta/schema/replication.h"
#include "meta/schema/volumes.h"

namespace etcfs::meta {
namespace {

Result<void> check_holds_of(const Holds& holds, std::string_view subject) {
  if (holds.empty()) return {};
  std::string tags;
  for (const std::string& tag : holds) tags += (tags.empty() ? "" : ", ") + in_quotes(tag);
  return Err(Reason::kHeld,
             std::string(subject) + " is protected by the hold" + (holds.size() > 1 ? "s " : " ") +
                 tags + "; see etcfsctl " +
                 (holds.contains(kReplicationHold) ? "volume unreplicate" : "hold release"));
}

}  // namespace

Result<void> check_not_held(const Volume& volume) {
  return check_holds_of(volume.holds, "volume " + in_quotes(volume.name));
}

Result<void> check_not_held(const Snapshot& snapshot) {
  return check_holds_of(snapshot.holds, "snapshot " + in_quotes(snapshot.name));
}

}  // namespace etcfs::meta
