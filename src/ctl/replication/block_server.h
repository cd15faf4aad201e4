// The other side of `volume repair`: it reads blocks of the snapshots that replication has made.
#pragma once

#include "ctl/replication/channel.h"
#include "ctl/volumes/common.h"

namespace etcfs::ctl::replication {

// Serves the volume at `path` until the channel closes, and changes nothing. See confined_place()
// for `directory`. A client needs the random identifier of a transfer to read its snapshot. Blocks.
Result<void> serve_blocks(Channel& channel, const std::string& directory, const std::string& path,
                          Progress& progress);

}  // namespace etcfs::ctl::replication
