// MediaScan: reads the written blocks of every file and reports the files that cannot be read.
#pragma once

#include "block/device.h"
#include "cluster/scrub/report.h"
#include "meta/schema/records.h"
#include "rt/rt.h"

namespace etcfs::cluster::scrub {

class MediaScan {
 public:
  // Device requests run inside `busy`.
  MediaScan(Job& job, block::Device& device, rt::Gate& busy);

  // Continues at the pass's cursor. kIo: this node cannot read the device at all. Blocks.
  Result<void> run();

 private:
  Result<void> read_record(const meta::KeyValue& kv, std::uint64_t from);
  Result<bool> readable(meta::DeviceRange range);
  Result<bool> report_bad_block(const std::string& key, meta::DeviceRange range);

  Job& job_;
  block::Device& device_;
  rt::Gate& busy_;
  Report report_{job_};
  block::Buffer buffer_;
  Ino last_bad_;
  Time publish_due_{};
};

}  // namespace etcfs::cluster::scrub
