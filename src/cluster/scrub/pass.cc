#include "cluster/scrub/pass.h"

#include <fmt/format.h>

#include "base/log.h"
#include "base/metrics.h"
#include "cluster/scrub/media.h"
#include "cluster/scrub/scan.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr Nanos kFirstWait = 10ms, kLastWait = 1s;
constexpr std::uint64_t kScrubberSerials = std::uint64_t{1}
                                           << 63;  // in freed/; Space counts from 1

}  // namespace

Result<void> Pass::run() {
  meta::ScrubPass& pass = job_.pass();
  if (pass.stage != meta::ScrubStage::kData) {
    ETCFS_CHECK(scrub_metadata());
    ETCFS_CHECK(report_.publish());
    pass.stage = meta::ScrubStage::kData;
    pass.cursor.clear();
  }
  if (pass.read_data) {
    ETCFS_CHECK(job_.commit({meta::delete_scrub_journal(deps_.keys)}));
    ETCFS_CHECK(
        MediaScan(job_, deps_.device, busy_).run(std::bind_front(&Pass::repair_manifest, this)));
  }
  return job_.complete();
}

Result<void> Pass::repair_manifest(SnapshotId id) {
  if (!deps_.repair_manifest || (deps_.read_only && deps_.read_only())) return Reason::kReadOnly;
  return uninterrupted([&] { return deps_.repair_manifest(id); });
}

Result<void> Pass::scrub_metadata() {
  auto scan = std::make_unique<Scan>(job_, report_, Scan::Mode::kResumable);
  ETCFS_CHECK(scan->run());
  quarantine_(scan->blocks().unsafe_arenas());
  ChunkBits confirmed;
  if (scan->doubt().empty() && !scan->leaks().empty() && !read_only()) {
    ETCFS_TRY(confirmed, confirm_with_allocator(scan->leaks()));
  }
  const bool clean = report_.empty() && scan->leaks().empty() && !job_.pass().suspect;
  if (!confirmed.empty() || (scan->resumed() && !clean)) {
    job_.pass().stage = meta::ScrubStage::kVerifying;
    ETCFS_CHECK(job_.commit());
    report_.clear();
    scan = std::make_unique<Scan>(job_, report_, Scan::Mode::kVerifying);
    ETCFS_CHECK(scan->run());
  }
  quarantine_(scan->blocks().unsafe_arenas());
  if (!read_only()) {
    ETCFS_CHECK(reclaim_records(scan->records().cleanups()));
    // On a damaged filesystem an orphan may still have a name, or share blocks with another file.
    if (report_.empty()) ETCFS_CHECK(reclaim_orphans(scan->records().orphans()));
  }
  return reclaim_blocks(*scan, confirmed);
}

// Another node may have seen the device grow first.
bool Pass::known_to_allocator(std::uint64_t block) const {
  return block < deps_.space.cached_totals().value_or({}).total_blocks;
}

// If a bit was set in etcd behind the owner's back, the owner can still give that block to a file.
// So this node takes the arena and consults its own allocator. The sync puts every file that it has
// given a block into etcd, where the verifying scan finds it.
Result<ChunkBits> Pass::confirm_with_allocator(const ChunkBits& leaks) {
  ChunkBits confirmed;
  for (const auto& [chunk, bits] : leaks) {
    const std::vector<meta::DeviceRange> ranges = ranges_of(chunk, bits);
    if (!known_to_allocator(chunk * kChunkBlocks)) break;
    ETCFS_CHECK(job_.pace());
    ETCFS_CHECK(uninterrupted([&] { return deps_.space.request_arenas({ranges.data(), 1}); }));
    for (const meta::DeviceRange range : ranges)
      if (deps_.space.has_published(range)) confirmed[chunk] |= bits_in(chunk, range);
    rt::yield_to_all();
  }
  ETCFS_CHECK(uninterrupted([this] { return deps_.stream.sync(); }));
  return confirmed;
}

Result<void> Pass::reclaim_blocks(const Scan& scan, const ChunkBits& confirmed) {
  const std::string doubt = read_only() ? "the scrubbing node is read-only" : scan.doubt();
  std::string last_key;
  for (const auto& [chunk, leaked] : scan.leaks()) {
    const auto found = confirmed.find(chunk);
    const Bits proven = doubt.empty() && found != confirmed.end() ? leaked & found->second : Bits();
    if (proven.any()) {
      ETCFS_TRY(last_key, free_blocks(scan.blocks().arena_of(chunk), chunk, proven));
    }
    if (proven == leaked) continue;
    report_.add(
        {Code::kMapLeak, scan.blocks().map_key(chunk),
         fmt::format("{} blocks belong to no file and were kept: {}", (leaked & ~proven).count(),
                     doubt.empty() ? "the arena's owner has not confirmed them" : doubt)});
  }
  if (!last_key.empty()) ETCFS_CHECK(await_deletion({meta::RangeOp{last_key}}));
  return {};
}

// Writes an ordinary freed/ record, which an owner of any release merges into the map.
Result<std::string> Pass::free_blocks(ArenaNo arena, std::uint64_t chunk, const Bits& blocks) {
  ETCFS_CHECK(job_.pace());
  const std::vector<meta::DeviceRange> ranges = ranges_of(chunk, blocks);
  const std::uint64_t serial = kScrubberSerials | static_cast<std::uint64_t>(job_.committed_at().v);
  std::string key = deps_.keys.freed(
      arena, fmt::format("{}.{:016x}.{:016x}", deps_.guard.node(), deps_.guard.epoch().v, serial));
  const std::uint64_t bytes = blocks.count() * kBlockBytes;
  job_.pass().reclaimed_bytes += bytes;
  if (const auto done = job_.commit({meta::PutOp{key, meta::encode_freed(ranges)}}); !done) {
    job_.pass().reclaimed_bytes -= bytes;
    return done.error();
  }
  metrics::add(metrics::Counter::kScrubReclaimedBytes, bytes);
  // An error, because no crash or race leaks blocks: a record was lost.
  ETCFS_LOG_ERROR("the scrubber freed leaked blocks", log::field("first_block", ranges[0].block),
                  log::field("bytes", bytes));
  ETCFS_CHECK(uninterrupted([&]() -> Result<void> {
    ETCFS_CHECK(deps_.space.take_over(ranges));  // an unowned arena has nobody to merge the record
    return {};
  }));
  return key;
}

Result<void> Pass::reclaim_records(const std::vector<meta::KvOp>& cleanups) {
  for (std::size_t at = 0; at < cleanups.size(); at += kBatch) {
    const auto batch = std::span(cleanups).subspan(at, std::min(kBatch, cleanups.size() - at));
    ETCFS_TRY(const std::uint64_t cleared,
              job_.commit(std::vector<meta::KvOp>(batch.begin(), batch.end())));
    job_.pass().reclaimed_records += cleared;
    metrics::add(metrics::Counter::kScrubReclaimedRecords, cleared);
    ETCFS_CHECK(job_.pace());
  }
  return {};
}

// The filesystem decides under the file's exclusive lock whether an orphan is still in use.
Result<void> Pass::reclaim_orphans(const std::vector<Ino>& orphans) {
  for (std::size_t at = 0; at < orphans.size();) {
    std::vector<meta::RangeOp> keys;
    for (; at < orphans.size() && keys.size() < kBatch; ++at) {
      deps_.reclaim_orphan(orphans[at]);
      keys.push_back({deps_.keys.orphan(orphans[at])});
    }
    ETCFS_TRY(const std::uint64_t deleted, await_deletion(keys));
    job_.pass().reclaimed_orphans += deleted;
    metrics::add(metrics::Counter::kScrubReclaimedRecords, deleted);
  }
  return {};
}

// Waits a little, and returns how many of the keys are gone.
Result<std::uint64_t> Pass::await_deletion(const std::vector<meta::RangeOp>& keys) {
  for (Nanos wait = kFirstWait;; wait *= 2) {
    rt::sleep_for(wait);
    ETCFS_CHECK(job_.pace());
    ETCFS_TRY(const meta::RangeReply left, job_.snapshot(keys));
    if (left.kvs.empty() || 2 * wait > kLastWait) return keys.size() - left.kvs.size();
  }
}

Result<void> Pass::uninterrupted(const std::function<Result<void>()>& call) {
  if (!busy_.try_enter()) return Reason::kShutdown;
  const Result<void> result = call();
  busy_.leave();
  return result;
}

}  // namespace etcfs::cluster::scrub
