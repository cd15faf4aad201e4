// The commands of `etcfsctl cluster`. Each can be repeated after a failure at any step.
#pragma once

#include "ctl/setup/commands/coordinator.h"

namespace etcfs::ctl::setup {

// creation.cc
Result<void> create_cluster(Coordinator& c);
Result<void> join_cluster(Coordinator& c);

// reshaping.cc
Result<void> add_hosts(Coordinator& c);
Result<void> remove_hosts(Coordinator& c);
Result<void> replace_host(Coordinator& c);

// upkeep.cc
Result<void> renew_certificates(Coordinator& c);
Result<void> upgrade_members(Coordinator& c);
Result<void> defragment_members(Coordinator& c);
Result<void> maintain_this_host(Coordinator& c);
Result<void> linger_on_this_host(Coordinator& c);
Result<void> leave_on_this_host(Coordinator& c);

// recovery.cc
Result<void> recover_cluster(Coordinator& c);

// report.cc: prints the last survey, and returns whether it has no warning.
bool report_cluster(const Coordinator& c, std::ostream& out);

}  // namespace etcfs::ctl::setup
