// MediaScan: reads the written blocks of every file and snapshot, and reports those that cannot be
// read.
#pragma once

#include "block/block_set.h"
#include "block/extent_reader.h"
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
  Result<void> read_snapshot_record(const meta::KeyValue& kv);
  Result<void> skip_mapped_blocks(ArenaNo arena, std::uint64_t arena_blocks);
  Result<std::vector<meta::DeviceRange>> unread_blocks(const meta::KeyValue& kv);
  Result<void> report_bad_snapshot(const std::string& key, std::uint64_t block);
  Result<bool> is_bad(std::uint64_t block);
  Result<bool> readable(meta::DeviceRange range);
  template <class Read>
  Result<bool> succeeds(const Read& read);
  Result<bool> report_bad_block(const std::string& key, meta::DeviceRange range);

  Job& job_;
  const block::Device& device_;
  const block::ExtentReader reader_;
  rt::Gate& busy_;
  Report report_{job_};
  block::Buffer buffer_;
  Ino last_bad_;
  std::optional<ArenaNo> arena_;  // of the last pin/ record
  block::BlockSet skipped_;       // its blocks that files own, or that were read for a snapshot
  Time publish_due_{};
};

}  // namespace etcfs::cluster::scrub
