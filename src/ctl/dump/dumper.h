// Turns a snapshot, or its difference from an older one, into a stream.
#pragma once

#include "block/device.h"
#include "ctl/dump/stream.h"
#include "volume/manifest.h"

namespace etcfs::ctl::dump {

struct DumpSource {
  block::Device& device;
  volume::Manifest& snapshot;
  volume::Manifest* base = nullptr;  // for an incremental dump
  VolumeId volume;  // not 0: the snapshots are backups, and only this volume is dumped
  Header header;    // write_dump() computes the usage
  // Called often, with the bytes of data and headers that have been handled and their estimated
  // total. Its error ends the dump.
  std::function<Result<void>(std::uint64_t done, std::uint64_t total)> on_progress;
};

struct DumpTotals {
  std::uint64_t members = 0, data_bytes = 0, skipped_sockets = 0;
};

// Writes all but the end of the stream. The caller must check that the snapshots still exist
// before it calls writer.finish(). Blocks.
Result<DumpTotals> write_dump(const DumpSource& source, StreamWriter& writer);

}  // namespace etcfs::ctl::dump
