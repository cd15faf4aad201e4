// DataProbe makes the device requests of a pass, at the pass's rate. It takes no lock, so a fault
// that it finds is damage only if the blocks have stayed in use. Its functions block, and return
// kIo if this node cannot read the device at all.
#pragma once

#include <optional>
#include <string>

#include "block/extent_reader.h"
#include "cluster/scrub/block_set.h"
#include "cluster/scrub/job.h"
#include "rt/rt.h"
#include "volume/table.h"

namespace etcfs::cluster::scrub {

struct DataFault {
  std::string_view code;
  std::string message;
  meta::Extent block;                      // the first bad one
  std::optional<std::uint32_t> wrong_sum;  // of its data, if that and not the sum is damaged
};

class DataProbe {
 public:
  static constexpr std::uint64_t kReadBlocks = 256;

  // Device requests run inside `busy`.
  DataProbe(Job& job, block::Device& device, rt::Gate& busy);

  static meta::Extent part_at(const meta::Extent& extent, std::uint64_t block) {
    return extent.slice(block, std::min(kReadBlocks, extent.file_end() - block));
  }
  // `part` comes from part_at(). If it is `shared`, data that has passed is not read again.
  Result<std::optional<DataFault>> examine(const meta::Extent& part, bool shared);
  // The fault is damage. Older snapshots may have the same block without a checksum.
  void note_confirmed(const DataFault& fault);
  // Reads a manifest. A block that cannot be read gives kCorrupt.
  volume::ByteSource manifest_source(std::vector<meta::DeviceRange> blocks);

 private:
  // The inner result is that of `read`.
  Result<Result<void>> attempt(const std::function<Result<void>()>& read);
  Result<Result<void>> attempt_twice(const std::function<Result<void>()>& read);
  Result<void> read_part(const meta::Extent& part);
  Result<bool> has_passed(const meta::Extent& part);

  Job& job_;
  block::Device& device_;
  const block::ExtentReader reader_;  // not the mount's, whose cache would hide damage
  rt::Gate& busy_;
  block::Buffer buffer_;
  BlockSet verified_, read_without_sums_, intact_sum_blocks_;
  std::map<std::uint64_t, std::uint32_t> wrong_sums_;  // by device block
  std::uint64_t examined_ = 0;
};

}  // namespace etcfs::cluster::scrub
