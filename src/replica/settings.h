// Carries a volume's schedule, quotas and storage settings to its copy, for a promotion.
#pragma once

#include "meta/schema/replication.h"
#include "replica/site.h"
#include "volume/catalog.h"

namespace etcfs::replica {

// Both functions block.
Result<meta::replication::Settings> read_settings(const volume::Catalog& catalog,
                                                  const meta::VolumeInfo& volume);
// Applies each of the three groups that has changed at the source, so that the copy's own settings
// stay until then. Returns a warning for each failure, and the next run tries again.
std::vector<std::string> apply_settings(Site& copy, const meta::replication::Settings& settings);
// The schedule that the copy has after that.
meta::Schedule schedule_after(const meta::Volume& copy, meta::Schedule of_source);

}  // namespace etcfs::replica
