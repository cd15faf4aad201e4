#include "volume/known_damage.h"

#include <algorithm>

#include "meta/schema/scrub.h"

namespace etcfs::volume {
namespace {

// A pass lists a limited number of findings, and those of live files before those of snapshots.
Result<bool> has_damaged_file(const Catalog& catalog, VolumeId id, const meta::ScrubPass& pass) {
  if (pass.damaged_files == 0) return false;
  ETCFS_TRY(const auto families, catalog.families(id));
  std::uint64_t listed = 0;
  for (const meta::ScrubFinding& found : pass.findings) {
    if (!found.is_about_data()) continue;
    if (found.key.starts_with(catalog.tree_keys().all("snapshot")))
      listed = pass.damaged_files;
    else if (contains(families, found.ino.family()))
      return true;
    ++listed;
  }
  return listed < pass.damaged_files;
}

}  // namespace

Result<std::int64_t> last_damage_time(const Catalog& catalog, VolumeId id) {
  ETCFS_TRY(const meta::RangeReply reply, catalog.read({meta::scrub_key(catalog.tree_keys())}));
  const meta::ScrubState scrub = meta::scrub_state_of(reply);
  for (const auto* pass : {&scrub.current, &scrub.last_data}) {
    if (!*pass) continue;
    ETCFS_TRY(const bool damaged, has_damaged_file(catalog, id, **pass));
    if (damaged) return pass == &scrub.current ? INT64_MAX : (*pass)->completed_ms / 1000;
  }
  return std::int64_t{0};
}

}  // namespace etcfs::volume
