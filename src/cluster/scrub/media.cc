#include "cluster/scrub/media.h"

#include <fmt/format.h>

#include "cluster/scrub/blocks.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::uint64_t kReadBlocks = 256;
// Finding paths can take a sweep over all entries, so findings are published in batches.
constexpr Nanos kPublishInterval = std::chrono::minutes(10);

}  // namespace

MediaScan::MediaScan(Job& job, block::Device& device, rt::Gate& busy)
    : job_(job),
      device_(device),
      busy_(busy),
      buffer_(block::Buffer::scratch(kReadBlocks * kBlockBytes)) {}

Result<void> MediaScan::run() {
  meta::ScrubPass& pass = job_.pass();
  const std::string first_key = pass.cursor;
  const std::uint64_t first_block = pass.cursor_block;
  ETCFS_CHECK(
      sweep_extents(job_, pass.family_end, first_key, [&](const Records& page) -> Result<void> {
        for (const meta::KeyValue& kv : page) {
          ETCFS_CHECK(read_record(kv, kv.key == first_key ? first_block : 0));
          if (report_.empty() || rt::now() < publish_due_) continue;
          ETCFS_CHECK(report_.publish());
          pass.cursor = kv.key + '\0';
          publish_due_ = rt::now() + kPublishInterval;
        }
        return {};
      }));
  return report_.publish();
}

// Stops at a file's first bad block, because each failing read can take seconds.
Result<void> MediaScan::read_record(const meta::KeyValue& kv, std::uint64_t from) {
  const Ino ino = owner_of(job_.keys(), kv.key);
  for (const meta::Extent& e : extents_in(job_.keys(), kv)) {
    if (e.unwritten() || e.device_block + e.blocks > device_.size_bytes() / kBlockBytes) continue;
    for (auto at = std::max(from, e.file_block); at < e.file_end() && ino != last_bad_;
         at += kReadBlocks) {
      if (report_.empty()) {  // the cursor must not pass an unpublished finding
        job_.pass().cursor = kv.key;
        job_.pass().cursor_block = at;
      }
      const meta::DeviceRange range{e.device_block + (at - e.file_block),
                                    std::min(kReadBlocks, e.file_end() - at)};
      ETCFS_TRY(const bool good, readable(range));
      job_.charge_read(range.blocks * kBlockBytes);
      if (good) continue;
      ETCFS_TRY(const bool reported, report_bad_block(kv.key, range));
      if (reported) last_bad_ = ino;
    }
  }
  return {};
}

Result<bool> MediaScan::readable(meta::DeviceRange range) {
  ETCFS_CHECK(job_.pace());
  if (!busy_.try_enter()) return Reason::kShutdown;
  const auto read =
      device_.read(range.block * kBlockBytes, buffer_.span().first(range.blocks * kBlockBytes));
  busy_.leave();
  return read.has_value();
}

// A block is bad if it fails before and after a successful read of the identity block. The file may
// have given it up meanwhile.
Result<bool> MediaScan::report_bad_block(const std::string& key, meta::DeviceRange range) {
  for (std::uint64_t block = range.block; block < range.end(); ++block) {
    ETCFS_TRY(const bool first_try, readable({block, 1}));
    if (first_try) continue;
    ETCFS_TRY(const bool reachable, readable({0, 1}));
    if (!reachable) return Reason::kIo;
    ETCFS_TRY(const bool second_try, readable({block, 1}));
    if (second_try) continue;
    ETCFS_TRY(const meta::RangeReply now, job_.read({key}));
    if (now.kvs.empty()) break;
    for (const meta::Extent& e : extents_in(job_.keys(), now.kvs[0])) {
      if (e.unwritten() || block < e.device_block || block >= e.device_block + e.blocks) continue;
      report_.add("media-error", key,
                  fmt::format("cannot read file offset {} (device block {})",
                              (e.file_block + block - e.device_block) * kBlockBytes, block));
      return true;
    }
  }
  return false;
}

}  // namespace etcfs::cluster::scrub
