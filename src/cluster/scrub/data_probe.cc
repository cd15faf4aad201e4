#include "cluster/scrub/data_probe.h"

#include <fmt/format.h>

#include "volume/stored_manifest.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::uint64_t kPartsPerYield = 512;

std::uint32_t fingerprint(const std::byte* block) {
  return block::block_sum(meta::SumKind::kXxh3, block);
}

}  // namespace

DataProbe::DataProbe(Job& job, block::Device& device, rt::Gate& busy)
    : job_(job),
      device_(device),
      reader_(device),
      busy_(busy),
      buffer_(block::Buffer::scratch(kReadBlocks * kBlockBytes)) {}

Result<Result<void>> DataProbe::attempt(const std::function<Result<void>()>& read) {
  ETCFS_CHECK(job_.pace());
  if (!busy_.try_enter()) return Reason::kShutdown;
  Result<void> result = read();
  busy_.leave();
  return result;
}

// A block is bad if it fails before and after a successful read of the identity block.
Result<Result<void>> DataProbe::attempt_twice(const std::function<Result<void>()>& read) {
  ETCFS_TRY(Result<void> first, attempt(read));
  if (first) return first;
  ETCFS_TRY(const Result<void> identity, attempt([this] {
              return reader_.read_raw({0, 1}, buffer_.span());
            }));
  if (!identity) return Reason::kIo;
  return attempt(read);
}

void DataProbe::note_confirmed(const DataFault& fault) {
  constexpr std::size_t kMost = 100'000;
  if (fault.wrong_sum && wrong_sums_.size() < kMost)
    wrong_sums_[fault.block.device_block] = *fault.wrong_sum;
}

Result<void> DataProbe::read_part(const meta::Extent& part) {
  ETCFS_CHECK(reader_.read(part, buffer_.span()));
  if (!part.sums.empty()) return {};
  for (auto bad = wrong_sums_.lower_bound(part.device_block);
       bad != wrong_sums_.end() && bad->first < part.device_block + part.blocks; ++bad) {
    const std::uint64_t i = bad->first - part.device_block;
    if (fingerprint(buffer_.data() + i * kBlockBytes) == bad->second)
      return Err(Reason::kChecksum,
                 fmt::format("wrong bytes at file offset {} (device block {}); this version of the "
                             "file has no checksums, so reads return them and flatten keeps them",
                             (part.file_block + i) * kBlockBytes, bad->first));
  }
  return {};
}

// A snapshot may have an older sum block than the file that shares its data.
Result<bool> DataProbe::has_passed(const meta::Extent& part) {
  const meta::DeviceRange range{part.device_block, part.blocks};
  if (wrong_sums_.lower_bound(range.block) != wrong_sums_.lower_bound(range.end())) return false;
  if (!verified_.contains(range)) return part.sums.empty() && read_without_sums_.contains(range);
  if (intact_sum_blocks_.contains(part.sum_range())) return true;
  ETCFS_TRY(const Result<void> loaded,
            attempt([&] { return reader_.load_sums(part.sums.block()); }));
  job_.charge_read(kBlockBytes);
  if (loaded) intact_sum_blocks_.add(part.sum_range());
  return loaded.has_value();
}

Result<std::optional<DataFault>> DataProbe::examine(const meta::Extent& part, bool shared) {
  const std::optional<DataFault> none;
  const meta::DeviceRange range{part.device_block, part.blocks};
  if (std::max(range.end(), part.sum_range().end()) > device_.size_bytes() / kBlockBytes)
    return none;  // the scan of the metadata reports that, unless the device has grown
  if (shared) {
    if (++examined_ % kPartsPerYield == 0) rt::yield_to_all();
    ETCFS_TRY(const bool passed, has_passed(part));
    if (passed) return none;
  }
  ETCFS_TRY(const Result<void> whole, attempt([&] { return read_part(part); }));
  job_.charge_read(part.blocks * kBlockBytes);
  if (whole) (part.sums.empty() ? read_without_sums_ : verified_).add(range);
  if (!reader_.known_sums(part).empty()) intact_sum_blocks_.add(part.sum_range());
  for (std::uint64_t b = part.file_block; !whole && b < part.file_end(); ++b) {
    const meta::Extent block = part.slice(b, 1);
    ETCFS_TRY(const Result<void> read, attempt_twice([&] { return read_part(block); }));
    if (read) continue;
    if (read.error() == Reason::kChecksum) {
      DataFault fault{meta::kChecksumError, read.message(), block};
      if (!reader_.known_sums(block).empty()) fault.wrong_sum = fingerprint(buffer_.data());
      return std::optional(std::move(fault));
    }
    return std::optional(DataFault{meta::kMediaError,
                                   fmt::format("cannot read file offset {} (device block {})",
                                               b * kBlockBytes, block.device_block),
                                   block});
  }
  return none;
}

volume::ByteSource DataProbe::manifest_source(std::vector<meta::DeviceRange> blocks) {
  return [this, source = volume::manifest_source(device_, std::move(blocks))](
             std::uint64_t offset, std::size_t length) -> Result<std::string> {
    std::string bytes;
    const auto read_bytes = [&]() -> Result<void> {
      ETCFS_TRY(bytes, source(offset, length));
      return {};
    };
    ETCFS_TRY(const Result<void> read, attempt_twice(read_bytes));
    job_.charge_read(length);
    if (!read) return Reason::kCorrupt;
    return bytes;
  };
}

}  // namespace etcfs::cluster::scrub
