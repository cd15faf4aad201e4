// Restrictions on the daemon's process, typical of containers, that weaken a guarantee.
#pragma once

namespace etcfs::daemon {

// Logs one warning per restriction, with its consequence.
void warn_about_confinement();

}  // namespace etcfs::daemon
