#pragma once

#include <cstdint>
#include <functional>

#include "base/ids.h"
#include "base/result.h"
#include "base/units.h"

namespace etcfs::cluster::scrub {

// Adds a copy of a snapshot's manifest. Blocks.
using RepairManifest = std::function<Result<void>(SnapshotId)>;

struct Options {
  Nanos interval = std::chrono::hours(24);  // from the end of a pass; 0: only on request
  std::uint64_t key_rate = 1000;            // per second; 0: unlimited
  bool read_data = false;                   // in scheduled passes
  std::uint64_t data_rate = 16 * kMiB;      // per second; 0: unlimited
  std::uint64_t page_keys = 500;
  Nanos checkpoint_interval = std::chrono::seconds(2);
  // With checksums, the first scheduled pass after so long reads data; 0: none does.
  Nanos data_interval = std::chrono::days(30);
  // Whether etcd has spare room for so many more bytes of the journal. Null means yes.
  std::function<bool(std::uint64_t)> journal_fits;
};

}  // namespace etcfs::cluster::scrub
