#include "cluster/scrub/snapshot_scan.h"

#include <fmt/format.h>

#include <sstream>

#include "base/log.h"
#include "volume/extent_cursor.h"
#include "volume/stored_manifest.h"

namespace etcfs::cluster::scrub {
namespace {

constexpr std::size_t kMaxPendingFaults = 10'000;

}  // namespace

Result<void> SnapshotScan::run() {
  if (const meta::ScrubPass& pass = job_.pass(); has_begun(pass)) {
    std::istringstream(pass.cursor.substr(1)) >> lineage_.v >> snapshot_.v >> ino_.v;
    block_ = pass.cursor_block;
  }
  meta::RangeOp next = under(job_.keys().all("snapname"));
  next.limit = 1;
  for (next.key = catalog_.keys().snapshot_names(lineage_);;) {
    ETCFS_TRY(const meta::RangeReply found, job_.read(next));
    if (found.kvs.empty()) return {};
    next.key = found.kvs[0].key + '\0';
    const auto key = catalog_.keys().parse(found.kvs[0].key);
    if (!key) continue;
    if (std::exchange(lineage_, key->volume) != key->volume) snapshot_ = {};
    ETCFS_CHECK(read_volume());
    next.key = meta::prefix_end(catalog_.keys().snapshot_names(lineage_));
  }
}

// Snapshot numbers descend, so the newest comes first.
Result<std::set<SnapshotId>> SnapshotScan::list_snapshots() {
  std::set<SnapshotId> ids;
  meta::RangeOp op = under(catalog_.keys().snapshot_names(lineage_));
  op.limit = job_.page_keys();
  ETCFS_CHECK(job_.sweep(meta::PagedRange(op), [&ids](const Records& page) -> Result<void> {
    for (const meta::KeyValue& kv : page)
      if (const auto id = meta::decode_number(kv.value); id && *id <= meta::kFirstSnapshot.v)
        ids.insert(SnapshotId{*id});
    return {};
  }));
  return ids;
}

Result<void> SnapshotScan::read_volume() {
  has_read_one_ = false;
  if (snapshot_ != SnapshotId{}) ETCFS_CHECK(read_snapshot_or_successor());
  ETCFS_TRY(const std::set<SnapshotId> ids, list_snapshots());
  for (auto next = ids.upper_bound(snapshot_); next != ids.end(); ++next) {
    snapshot_ = *next;
    ino_ = {};
    block_ = 0;
    ETCFS_CHECK(read_snapshot_or_successor());
  }
  return {};
}

Result<void> SnapshotScan::read_snapshot_or_successor() {
  for (SnapshotId id = snapshot_;;) {
    const Result<void> done = read_snapshot(id);
    if (done) has_read_one_ = true;
    if (done || done.error() != Reason::kStale) return done;
    if (has_read_one_) return {};  // which was a newer one
    ETCFS_TRY(const std::set<SnapshotId> ids, list_snapshots());
    if (ids.empty() || *ids.begin() >= id) return {};
    id = *ids.begin();
  }
}

// A snapshot keeps its blocks for as long as it is not removed. The scan of the metadata reports a
// damaged record.
Result<meta::Snapshot> SnapshotScan::live_record(SnapshotId id) {
  ETCFS_TRY(const meta::RangeReply now, job_.read({catalog_.keys().snapshot(id)}));
  if (now.kvs.empty()) return Reason::kStale;
  Result<meta::Snapshot> record = meta::decode_snapshot(now.kvs[0].value);
  if (!record || record->removed) return Reason::kStale;
  return record;
}

Result<void> SnapshotScan::read_snapshot(SnapshotId id) {
  faults_.clear();
  const Result<void> done = read_files(id);
  if (!done && done.error() != Reason::kCorrupt) return done;
  ETCFS_CHECK(report_faults(id));
  if (done) return {};
  return report(id, {{"", {meta::kMediaError, "the snapshot's list of files is damaged"}}});
}

// A manifest with an intact copy has lost nothing, so a damaged one is no finding.
Result<void> SnapshotScan::check_copies(SnapshotId id, const volume::ByteSources& copies,
                                        std::uint64_t bytes) {
  std::size_t intact = 0;
  for (const volume::ByteSource& copy : copies) {
    const auto table = volume::TableReader::open(copy, bytes);
    const Result<void> read =
        table ? (*table)->copy_to([this](auto) { return job_.pace(); }) : table.failure();
    if (!read && read.error() != Reason::kCorrupt) return read;
    intact += read.has_value();
  }
  if (intact >= 2) return {};
  ETCFS_CHECK(job_.commit());  // renews the claim, so that no other node repairs it too
  ETCFS_CHECK(live_record(id));
  const Result<void> repaired =
      copies.size() < volume::kMaxManifestCopies ? repair_(id) : Reason::kTooBig;
  if (!repaired && repaired.error() == Reason::kStale) return repaired;
  if (repaired && intact == copies.size()) return {};
  ETCFS_LOG_WARN(repaired ? "repaired a damaged copy of a snapshot's manifest; check the device"
                          : "a snapshot's manifest has fewer than two intact copies",
                 log::field("snapshot", id.v), log::field("damaged", copies.size() - intact),
                 log::field("cause", repaired ? "" : repaired.message()));
  return {};
}

Result<void> SnapshotScan::read_files(SnapshotId id) {
  ETCFS_TRY(const meta::Snapshot record, live_record(id));
  ETCFS_TRY(const auto blocks, catalog_.manifest_blocks(id));
  if (blocks.empty()) return Reason::kCorrupt;
  if (!record.token_hash.empty()) {
    ETCFS_TRY(const auto bad_token,
              probe_.examine({0, blocks[0].block, volume::kTokenBlocks}, false));
    if (bad_token) return Reason::kCorrupt;
  }
  const std::uint64_t bytes = record.manifest_bytes;
  const volume::ByteSources copies = volume::with_read_ahead(
      volume::manifest_copies(probe_.manifest_source(blocks), blocks, bytes), bytes);
  ETCFS_CHECK(check_copies(id, copies, bytes));
  ETCFS_TRY(manifest_, volume::Manifest::open(copies, bytes));
  ETCFS_CHECK(manifest_->for_each_entry([](const auto&) -> Result<bool> { return true; }));
  return manifest_->for_each_stored_inode([&](Ino ino, const meta::Inode& inode) {
    return ino < ino_ ? Result<void>() : read_file(id, ino, inode);
  });
}

Result<void> SnapshotScan::read_file(SnapshotId id, Ino ino, const meta::Inode& inode) {
  const std::string cursor = fmt::format("~{} {} {}", lineage_.v, snapshot_.v, ino.v);
  volume::ExtentCursor extents(*manifest_, ino, inode);
  for (std::uint64_t at = ino == ino_ ? block_ : 0;;) {
    ETCFS_TRY(const meta::Extent* extent, extents.find(at));
    if (!extent) return {};
    at = std::max(at, extent->file_block);
    if (report_.due() || faults_.size() == kMaxPendingFaults) ETCFS_CHECK(report_faults(id));
    if (faults_.empty()) {
      std::tie(ino_, block_) = std::pair(ino, at);
      ETCFS_CHECK(report_.advance(cursor, at));
    }
    const meta::Extent part = DataProbe::part_at(*extent, at);
    at = part.file_end();
    ETCFS_TRY(auto fault, probe_.examine(part, true));
    if (!fault) continue;
    ETCFS_CHECK(live_record(id));
    probe_.note_confirmed(*fault);
    faults_.emplace(ino, std::move(*fault));
    return {};
  }
}

Result<void> SnapshotScan::report_faults(SnapshotId id) {
  if (faults_.empty()) return {};
  std::set<Ino> inodes;
  for (const auto& [ino, fault] : faults_) inodes.insert(ino);
  std::map<std::string, DataFault> by_path;
  for (auto& [ino, path] : manifest_->paths_of(inodes))
    by_path.emplace(std::move(path), std::move(faults_.at(ino)));
  faults_.clear();
  return report(id, by_path);
}

// If the snapshot has been removed, its successor finds the faults again.
Result<void> SnapshotScan::report(SnapshotId id, const std::map<std::string, DataFault>& by_path) {
  ETCFS_TRY(const meta::Snapshot record, live_record(id));
  const auto [directory, below] = catalog_.place_of(record).value_or({Ino{}, record.name});
  for (const auto& [path, fault] : by_path)
    report_.add(fault.code, catalog_.keys().snapshot(id), fault.message, directory, below + path);
  return {};
}

}  // namespace etcfs::cluster::scrub
