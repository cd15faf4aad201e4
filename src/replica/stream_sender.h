// Sends the stream of one transfer: a table of changes, and then the blocks that it refers to.
#pragma once

#include "block/device.h"
#include "meta/schema/replication.h"
#include "replica/channel.h"
#include "volume/manifest.h"

namespace etcfs::replica {

struct StreamSource {
  block::Device& device;
  volume::Manifest* base = nullptr;
  volume::Manifest& snapshot;
  bool cloned = false;       // see volume::write_changes()
  std::uint64_t offset = 0;  // the receiver has the bytes before it
  bool announce_size = false;
};

struct SentStream {
  meta::replication::Commit commit;
  std::uint64_t changed_inodes = 0, data_bytes = 0;
};

// The caller must check that the snapshots still exist before it sends the commit. kIo and
// kCorrupt mean that one of them cannot be read. Blocks.
Result<SentStream> send_stream(const StreamSource& source, Channel& channel,
                               const OnProgress& progress);

}  // namespace etcfs::replica
