#include "fs/snapshots/snapshot_remover.h"

#include <algorithm>

#include "base/log.h"
#include "base/text.h"

namespace etcfs::fs {
namespace {

constexpr std::size_t kPiecesPerStep = 5;  // each changes up to three keys of the free map

// Removes as much from the end of the ranges as one step can free, and returns it.
std::vector<meta::DeviceRange> take_step(std::vector<meta::DeviceRange>& ranges) {
  std::vector<meta::DeviceRange> pieces;
  while (!ranges.empty() && pieces.size() < kPiecesPerStep) {
    meta::DeviceRange& last = ranges.back();
    const std::uint64_t blocks =
        std::min(last.blocks, (last.end() - 1) % meta::kArenaChunkBlocks + 1);
    last.blocks -= blocks;
    pieces.push_back({last.end(), blocks});
    if (last.blocks == 0) ranges.pop_back();
  }
  return pieces;
}

// A rollback's step relies on its temporary snapshot, and ends both jobs.
Result<void> check_not_rolling_back(const volume::Catalog& catalog, const JobBoard& board,
                                    SnapshotId id, VolumeId lineage) {
  if (lineage == VolumeId{}) return {};
  ETCFS_TRY(const auto temporary, catalog.get(catalog.keys().job(JobKind::kTemporary, id)));
  if (!temporary) return {};
  ETCFS_TRY(const VolumeId volume, catalog.current_number(lineage));
  ETCFS_TRY(const auto lock, board.read(JobKind::kChange, volume));
  if (!lock || !lock->record.volume) return {};
  return Err(Reason::kBusy, "a command that is changing the volume may need this snapshot");
}

}  // namespace

// Every removal passes here, and the compare covers the check of the holds.
Result<meta::Txn> SnapshotRemover::removal(SnapshotId id,
                                           volume::Stored<meta::Snapshot> snapshot) const {
  ETCFS_CHECK(meta::check_not_held(snapshot.record));
  snapshot.record.removed = true;
  return meta::Txn{
      .compares = {unchanged(keys_.snapshot(id), snapshot.modified)},
      .success = {meta::PutOp{keys_.snapshot(id), meta::encode(snapshot.record)},
                  meta::DeleteOp{keys_.snapshot_name(snapshot.record.volume, snapshot.record.name)},
                  meta::DeleteOp{keys_.backup(id)},
                  meta::DeleteOp{keys_.job(JobKind::kTemporary, id)},
                  meta::PutOp{keys_.job(JobKind::kRelease, id), meta::encode(d_.board.new_job())}}};
}

Result<void> SnapshotRemover::remove(SnapshotId id) const {
  for (bool maybe_done = false;;) {
    const auto snapshot = d_.catalog.snapshot(id);
    if (snapshot ? snapshot->record.removed : snapshot.error() == Reason::kNotFound)
      return maybe_done ? Result<void>() : Reason::kNotFound;
    if (!snapshot) return snapshot.error();
    ETCFS_CHECK(check_not_rolling_back(d_.catalog, d_.board, id, snapshot->record.volume));
    ETCFS_TRY(meta::Txn txn, removal(id, *snapshot));
    ETCFS_TRY(const auto stored, d_.writer.attempt(std::move(txn), &maybe_done));
    if (stored) return {};
  }
}

Result<void> SnapshotRemover::remove_if(SnapshotId id, const meta::Compare& condition) const {
  ETCFS_TRY(const auto snapshot, d_.catalog.snapshot(id));
  if (snapshot.record.removed) return Reason::kNotFound;
  ETCFS_TRY(meta::Txn txn, removal(id, snapshot));
  txn.compares.push_back(condition);
  ETCFS_TRY(const auto stored, d_.writer.attempt(std::move(txn)));
  return stored ? Result<void>() : Reason::kConflict;
}

Result<void> SnapshotRemover::keep(SnapshotId id) const {
  for (;;) {
    ETCFS_TRY(const auto snapshot, d_.catalog.snapshot(id));
    if (snapshot.record.removed) return Reason::kNotFound;
    ETCFS_TRY(const auto stored,
              d_.writer.attempt({.compares = {unchanged(keys_.snapshot(id), snapshot.modified)},
                                 .success = {meta::DeleteOp{keys_.job(JobKind::kTemporary, id)}}}));
    if (stored) return {};
  }
}

Result<void> SnapshotRemover::expire(const StoredJob& temporary) const {
  const auto snapshot = d_.catalog.snapshot(temporary.number);
  if (!snapshot && snapshot.error() != Reason::kNotFound) return snapshot.error();
  if (snapshot && !snapshot->record.removed)
    if (Result<meta::Txn> txn = removal(temporary.number, *snapshot))
      return d_.board.commit(temporary, std::move(*txn));
  return d_.board.commit(temporary, {.success = {meta::DeleteOp{d_.board.key(temporary)}}});
}

Result<void> SnapshotRemover::drop_clone(SnapshotId origin, VolumeId volume, meta::Txn& txn) const {
  if (origin == SnapshotId{}) return {};
  txn.success.emplace_back(meta::DeleteOp{keys_.clone(origin, volume)});
  const auto snapshot = d_.catalog.snapshot(origin);
  if (!snapshot) return snapshot.error() == Reason::kNotFound ? Result<void>() : snapshot.error();
  if (snapshot->record.removed)
    release_again(origin, *snapshot, txn);
  else
    txn.compares.push_back(unchanged(keys_.snapshot(origin), snapshot->modified));
  return {};
}

// A job that exists already is left to its owner, who compares a clone or the record at its end.
void SnapshotRemover::release_again(SnapshotId id, const volume::Stored<meta::Snapshot>& snapshot,
                                    meta::Txn& txn) const {
  txn.compares.push_back(unchanged(keys_.snapshot(id), snapshot.modified));
  txn.success.emplace_back(meta::PutOp{keys_.snapshot(id), meta::encode(snapshot.record)});
  const std::string release = keys_.job(JobKind::kRelease, id);
  txn.success.emplace_back(meta::TxnOp{std::make_shared<meta::Txn>(
      meta::Txn{.compares = {unchanged(release, {})},
                .success = {meta::PutOp{release, meta::encode(d_.board.new_job())}}})});
}

Result<void> SnapshotRemover::release(const StoredJob& job) const {
  const SnapshotId id = job.number;
  ETCFS_CHECK(d_.board.await_acks(job.modified));
  const std::string clones = keys_.clones(id);
  ETCFS_TRY(const auto clone, d_.catalog.read({clones, meta::prefix_end(clones), 1}));
  if (!clone.kvs.empty())
    return d_.board.commit(job, {.compares = {exists(clone.kvs[0].key)},
                                 .success = {meta::DeleteOp{d_.board.key(job)}}});
  // An aborted snapshot has no record, and nobody has the hash of its token.
  const auto snapshot = d_.catalog.snapshot(id);
  if (!snapshot && snapshot.error() != Reason::kNotFound) return snapshot.error();
  ETCFS_TRY(const auto manifest, d_.catalog.list(keys_.manifest_parts(id)));
  ETCFS_CHECK(free_manifest(id, snapshot && !snapshot->record.token_hash.empty()));
  ETCFS_TRY(auto arenas,
            d_.pins.remove(job, snapshot ? std::optional(snapshot->record.volume) : std::nullopt));
  // Other arenas are affected after an abort, and after an earlier attempt, which has then freed
  // the manifest.
  meta::Job settle = d_.board.new_job();
  if (snapshot && !manifest.empty()) {
    ETCFS_TRY(settle.arenas, arenas_to_settle(id, std::move(arenas)));
  }
  return d_.board.commit(
      job, {.success = {meta::DeleteOp{d_.board.key(job)},
                        meta::PutOp{keys_.job(JobKind::kSettle, id), meta::encode(settle)}}});
}

// Only the arena's owner may write there. If it dies, its write has ended before the block is
// reused.
Result<void> SnapshotRemover::erase_token(std::uint64_t block) const {
  const meta::DeviceRange range{block, 1};
  if (!d_.space.owns(range)) ETCFS_CHECK(d_.space.request_arenas({&range, 1}));
  const block::Space::ReadGuard guard(d_.space);
  if (!d_.space.has_published(range)) return Reason::kBusy;
  block::Buffer zeros = block::Buffer::scratch(kBlockBytes);
  std::fill_n(zeros.data(), kBlockBytes, std::byte{});
  const std::span<const std::byte> piece = zeros.span();
  return d_.device.write(block, {&piece, 1}, {.durable = true});
}

// After an interruption, the first remaining block may be another than the token. It is the
// snapshot's own too.
Result<void> SnapshotRemover::free_manifest(SnapshotId id, bool has_token) const {
  ETCFS_CHECK(d_.stream.sync());  // parts that this node has added or freed before
  ETCFS_TRY(const auto parts, d_.catalog.list(keys_.manifest_parts(id)));
  for (const meta::KeyValue& part : parts) {
    ETCFS_TRY(auto ranges, meta::decode_freed(part.value));
    if (ranges.empty()) return Reason::kCorrupt;
    if (std::exchange(has_token, false)) ETCFS_CHECK(erase_token(ranges.front().block));
    while (!ranges.empty()) {
      ETCFS_CHECK(d_.limits.pace(meta::Work::kDeletion));
      ETCFS_CHECK(d_.stream.wait_room());
      meta::Step step;
      d_.space.release(step, take_step(ranges));
      if (ranges.empty())
        step.erase(part.key);
      else
        step.put(part.key, meta::encode_freed(ranges));
      d_.stream.append(std::move(step));
    }
  }
  return d_.stream.sync();
}

Result<void> SnapshotRemover::recount(const StoredJob& settle) const {
  ETCFS_CHECK(d_.board.await_acks(settle.modified));
  // A creation has also withheld blocks outside its own arenas.
  const auto arenas = settle.record.since == Revision{} ? settle.record.arenas : std::nullopt;
  return d_.space.recount_retained(settle.record.since, arenas);
}

// A list of arenas cannot express the recount after a creation, so that is made now.
Result<std::optional<std::set<ArenaNo>>> SnapshotRemover::arenas_to_settle(
    SnapshotId id, std::set<ArenaNo> changed) const {
  ETCFS_TRY(auto replaced, d_.board.read(JobKind::kSettle, id));
  if (!replaced) return std::optional(std::move(changed));
  if (!replaced->record.arenas) return std::optional<std::set<ArenaNo>>();
  if (replaced->record.since != Revision{}) ETCFS_CHECK(recount(*replaced));
  changed.merge(*replaced->record.arenas);
  return std::optional(std::move(changed));
}

Result<void> SnapshotRemover::settle(const StoredJob& job) const {
  ETCFS_CHECK(recount(job));
  meta::Txn txn{.success = {meta::DeleteOp{d_.board.key(job)}}};
  const bool released = job.record.since == Revision{} && !job.record.partial;
  if (released) txn.success.emplace_back(meta::DeleteOp{keys_.snapshot(job.number)});
  ETCFS_CHECK(d_.board.commit(job, std::move(txn)));
  if (released) ETCFS_LOG_INFO("snapshot released", log::field("snapshot", job.number.v));
  return {};
}

}  // namespace etcfs::fs
