// MediaScan reads the data of every file, and then runs SnapshotScan. It reports the first block of
// each file that cannot be read or does not match its checksum.
#pragma once

#include "cluster/scrub/data_probe.h"
#include "cluster/scrub/data_report.h"
#include "volume/catalog.h"

namespace etcfs::cluster::scrub {

class MediaScan {
 public:
  // Device requests run inside `busy`.
  MediaScan(Job& job, block::Device& device, rt::Gate& busy)
      : job_(job), probe_(job, device, busy) {}

  // Continues at the pass's cursor. kIo: this node cannot read the device at all. Blocks.
  Result<void> run(const RepairManifest& repair);

 private:
  Result<void> read_record(const meta::KeyValue& kv, std::uint64_t from);
  Result<bool> confirm(const std::string& key, DataFault& fault,
                       std::vector<meta::Extent>& extents);

  Job& job_;
  DataProbe probe_;
  const volume::Catalog catalog_{job_.kv(), job_.keys(), [this] { return job_.pace(); }};
  DataReport report_{job_};
  Ino last_bad_;
};

}  // namespace etcfs::cluster::scrub
