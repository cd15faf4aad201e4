#include "cluster/scrub/media.h"

#include <fmt/format.h>

#include "cluster/scrub/blocks.h"
#include "meta/schema/free_map.h"
#include "volume/pins.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::uint64_t kReadBlocks = 256;
// Finding paths can take a sweep over all entries, so findings are published in batches.
constexpr Nanos kPublishInterval = std::chrono::minutes(10);

}  // namespace

MediaScan::MediaScan(Job& job, block::Device& device, rt::Gate& busy)
    : job_(job),
      device_(device),
      reader_(device),
      busy_(busy),
      buffer_(block::Buffer::scratch(kReadBlocks * kBlockBytes)) {}

template <class Read>
Result<bool> MediaScan::succeeds(const Read& read) {
  ETCFS_CHECK(job_.pace());
  if (!busy_.try_enter()) return Reason::kShutdown;
  const bool good = read().has_value();
  busy_.leave();
  return good;
}

Result<void> MediaScan::run() {
  meta::ScrubPass& pass = job_.pass();
  const std::string first_key = pass.cursor;
  const std::uint64_t first_block = pass.cursor_block;
  const auto visit = [&](const Records& page) -> Result<void> {
    for (const meta::KeyValue& kv : page) {
      ETCFS_CHECK(owner_of(job_.keys(), kv.key) == Ino{}
                      ? read_snapshot_record(kv)
                      : read_record(kv, kv.key == first_key ? first_block : 0));
      if (report_.empty() || rt::now() < publish_due_) continue;
      ETCFS_CHECK(report_.publish());
      pass.cursor = kv.key + '\0';
      publish_due_ = rt::now() + kPublishInterval;
    }
    return {};
  };
  // In the order of the keys, because the cursor is one.
  ETCFS_CHECK(job_.sweep(job_.families("i", pass.family_end, {first_key}), visit));
  for (const char* kind : {"pin", "snapmap"})
    ETCFS_CHECK(sweep_block_lists(job_, kind, first_key, visit));
  ETCFS_CHECK(job_.sweep(
      job_.families("x", pass.family_end, {.key = first_key, .limit = kExtentPage}), visit));
  return report_.publish();
}

Result<void> MediaScan::skip_mapped_blocks(ArenaNo arena, std::uint64_t arena_blocks) {
  arena_ = arena;
  skipped_ = {};
  meta::RangeOp op = under(job_.keys().arena_map(arena));
  op.limit = job_.page_keys();
  return job_.sweep(meta::PagedRange(op), [&](const Records& page) -> Result<void> {
    std::vector<meta::DeviceRange> mapped;
    for (const meta::KeyValue& kv : page)
      if (const auto key = job_.keys().parse_amap(kv.key))
        (void)meta::append_mapped(key->chunk, kv.value, arena.v * arena_blocks, mapped);
    for (const meta::DeviceRange range : mapped) skipped_.add(range);
    return {};
  });
}

// The blocks of a snapmap/ record, or those of a pin/ record that the pass does not read otherwise.
Result<std::vector<meta::DeviceRange>> MediaScan::unread_blocks(const meta::KeyValue& kv) {
  std::vector<meta::DeviceRange> ranges;
  const auto key = meta::VolumeKeys(job_.keys()).parse(kv.key);
  if (!key) return ranges;
  if (key->kind != meta::VolumeKey::Kind::kPins) return meta::decode_freed(kv.value).value_or({});
  ETCFS_TRY(const meta::RangeReply reply, job_.read({job_.keys().super()}));
  const auto super = reply.kvs.empty() ? Reason::kCorrupt : meta::decode_super(reply.kvs[0].value);
  if (!super) return ranges;
  if (arena_ != key->arena) ETCFS_CHECK(skip_mapped_blocks(key->arena, super->arena_blocks));
  for (const meta::DeviceRange pinned :
       volume::pinned_blocks(*key, kv.value, super->arena_blocks).value_or({}))
    for (const meta::DeviceRange range : skipped_.outside(pinned)) ranges.push_back(range);
  return ranges;
}

// Stops at the record's first bad block. A node that takes over reads the whole record again.
Result<void> MediaScan::read_snapshot_record(const meta::KeyValue& kv) {
  if (report_.empty()) {
    job_.pass().cursor = kv.key;
    job_.pass().cursor_block = 0;
  }
  ETCFS_TRY(const auto ranges, unread_blocks(kv));
  for (const meta::DeviceRange whole : ranges) {
    if (whole.end() > device_.size_bytes() / kBlockBytes) continue;
    for (auto at = whole.block; at < whole.end(); at += kReadBlocks) {
      const meta::DeviceRange range{at, std::min(kReadBlocks, whole.end() - at)};
      ETCFS_TRY(const bool good, readable(range));
      job_.charge_read(range.blocks * kBlockBytes);
      if (good) skipped_.add(range);
      for (std::uint64_t block = range.block; !good && block < range.end(); ++block) {
        ETCFS_TRY(const bool bad, is_bad(block));
        if (bad) return report_bad_snapshot(kv.key, block);
      }
    }
  }
  return {};
}

Result<void> MediaScan::report_bad_snapshot(const std::string& key, std::uint64_t block) {
  const meta::VolumeKeys keys(job_.keys());
  ETCFS_TRY(const meta::RangeReply now,
            job_.snapshot({{key}, {keys.snapshot(keys.parse(key).value().snapshot)}}));
  if (now.kvs.size() != 2) return {};  // it is being created, or has been released
  const meta::Snapshot snapshot = meta::decode_snapshot(now.kvs[1].value).value_or({});
  report_.add(
      "media-error", key,
      fmt::format("cannot read device block {} of snapshot '{}' or of the next newer one; older "
                  "snapshots and clones may use it too",
                  block, check::printable(snapshot.name)),
      snapshot.volume == VolumeId{} ? kRootIno : Ino(snapshot.volume, 0));
  return {};
}

// Stops at a file's first bad block, because each failing read can take seconds.
Result<void> MediaScan::read_record(const meta::KeyValue& kv, std::uint64_t from) {
  const Ino ino = owner_of(job_.keys(), kv.key);
  for (const meta::Extent& e : extents_in(job_.keys(), kv)) {
    if (e.unwritten() || e.borrowed() ||
        e.device_block + e.blocks > device_.size_bytes() / kBlockBytes)
      continue;
    for (auto at = std::max(from, e.file_block); at < e.file_end() && ino != last_bad_;
         at += kReadBlocks) {
      if (report_.empty()) {  // the cursor must not pass an unpublished finding
        job_.pass().cursor = kv.key;
        job_.pass().cursor_block = at;
      }
      const meta::Extent part{at, e.device_block + (at - e.file_block),
                              std::min(kReadBlocks, e.file_end() - at)};
      ETCFS_TRY(const bool good, succeeds([&] { return reader_.read(part, buffer_.span()); }));
      job_.charge_read(part.blocks * kBlockBytes);
      if (good) continue;
      ETCFS_TRY(const bool reported, report_bad_block(kv.key, {part.device_block, part.blocks}));
      if (reported) last_bad_ = ino;
    }
  }
  return {};
}

Result<bool> MediaScan::readable(meta::DeviceRange range) {
  return succeeds([&] { return reader_.read_raw(range, buffer_.span()); });
}

// A block is bad if it fails before and after a successful read of the identity block.
Result<bool> MediaScan::is_bad(std::uint64_t block) {
  ETCFS_TRY(const bool first_try, readable({block, 1}));
  if (first_try) return false;
  ETCFS_TRY(const bool reachable, readable({0, 1}));
  if (!reachable) return Reason::kIo;
  ETCFS_TRY(const bool second_try, readable({block, 1}));
  return !second_try;
}

// The file may have given up the block meanwhile.
Result<bool> MediaScan::report_bad_block(const std::string& key, meta::DeviceRange range) {
  for (std::uint64_t block = range.block; block < range.end(); ++block) {
    ETCFS_TRY(const bool bad, is_bad(block));
    if (!bad) continue;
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
