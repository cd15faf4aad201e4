// The other side of `volume repair`: it reads blocks of the snapshots that replication has made.
#pragma once

#include "ctl/volumes/common.h"
#include "replica/channel.h"

namespace etcfs::ctl::replication {

// Serves the volume at `path` until the channel closes, and changes nothing. A client needs the
// random identifier of a transfer to read its snapshot. Blocks.
Result<void> serve_blocks(replica::Channel& channel, const replica::Locate& locate,
                          const std::string& path);

}  // namespace etcfs::ctl::replication
