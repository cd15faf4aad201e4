#include "cluster/scrub/media.h"

#include "cluster/scrub/blocks.h"
#include "cluster/scrub/snapshot_scan.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr unsigned kConfirmations = 5;

// The first written extent that ends after the block, or null.
const meta::Extent* written_from(const std::vector<meta::Extent>& extents, std::uint64_t block) {
  auto next = std::ranges::upper_bound(extents, block, {}, &meta::Extent::file_end);
  while (next != extents.end() && next->unwritten()) ++next;
  return next == extents.end() ? nullptr : &*next;
}

}  // namespace

// Snapshots come last, because most of their data has then been read as that of files.
Result<void> MediaScan::run(const RepairManifest& repair) {
  const meta::ScrubPass& pass = job_.pass();
  const std::string first_key = pass.cursor;
  const std::uint64_t first_block = pass.cursor_block;
  const auto visit = [&](const Records& page) -> Result<void> {
    for (const meta::KeyValue& kv : page)
      ETCFS_CHECK(read_record(kv, kv.key == first_key ? first_block : 0));
    return {};
  };
  if (!SnapshotScan::has_begun(pass)) {
    ETCFS_CHECK(job_.sweep(job_.families("i", pass.family_end, {first_key}), visit));
    ETCFS_CHECK(job_.sweep(
        job_.families("x", pass.family_end, {.key = first_key, .limit = kExtentPage}), visit));
  }
  ETCFS_CHECK(SnapshotScan(job_, catalog_, probe_, report_, repair).run());
  return report_.publish();
}

// Stops at a file's first bad block, because each failing read can take seconds.
Result<void> MediaScan::read_record(const meta::KeyValue& kv, std::uint64_t from) {
  const Ino ino = owner_of(job_.keys(), kv.key);
  std::vector<meta::Extent> extents = extents_in(job_.keys(), kv);
  for (const meta::Extent* e; ino != last_bad_ && (e = written_from(extents, from));) {
    const meta::Extent part = DataProbe::part_at(*e, std::max(from, e->file_block));
    ETCFS_CHECK(report_.advance(kv.key, part.file_block));
    ETCFS_TRY(auto fault, probe_.examine(part, part.borrowed()));
    if (part.sums.empty()) job_.pass().unverified_bytes += part.blocks * kBlockBytes;
    from = fault ? fault->block.file_end() : part.file_end();
    if (!fault) continue;
    // The extents of a volume that is being loaded own no blocks.
    if (volume::contains(catalog_.loading_families().value_or({}), ino.family())) break;
    ETCFS_TRY(const bool confirmed, confirm(kv.key, *fault, extents));
    if (!confirmed) continue;
    probe_.note_confirmed(*fault);
    report_.add(fault->code, kv.key, fault->message);
    last_bad_ = ino;
  }
  return {};
}

// The block must fail between two reads of an unchanged record. The record of a busy file always
// changes, so it is also enough that the same block with the same sum fails several times.
// `extents` become those of the current record.
Result<bool> MediaScan::confirm(const std::string& key, DataFault& fault,
                                std::vector<meta::Extent>& extents) {
  const std::uint64_t block = fault.block.file_block;
  Revision before;
  for (unsigned attempt = 0, failures = 0; attempt < 4 * kConfirmations; ++attempt) {
    ETCFS_TRY(const meta::RangeReply now, job_.read({key}));
    extents.clear();
    if (!now.kvs.empty()) extents = extents_in(job_.keys(), now.kvs[0]);
    const meta::Extent* e = written_from(extents, block);
    if (!e || e->file_block > block) break;
    failures += e->slice(block, 1) == fault.block;
    if (now.kvs[0].mod_revision == before || failures == kConfirmations) return true;
    before = now.kvs[0].mod_revision;
    ETCFS_TRY(auto again, probe_.examine(e->slice(block, 1), false));
    if (!again) break;
    fault = std::move(*again);
  }
  return false;
}

}  // namespace etcfs::cluster::scrub
