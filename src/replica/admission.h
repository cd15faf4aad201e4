// Decides whether a source may change a destination, and from which snapshot on.
#pragma once

#include "meta/schema/replication.h"
#include "replica/site.h"

namespace etcfs::replica {

struct Admission {
  std::uint64_t link = 0;
  std::uint64_t base = 0;  // 0: everything is sent
  bool replaces = false;   // the copy shows files that the source does not have
};

// The error explains the refusal.
Result<Admission> admit(const meta::replication::Open& options,
                        const meta::replication::Offer& source, const meta::Volume& destination,
                        const Snapshots& snapshots);

}  // namespace etcfs::replica
