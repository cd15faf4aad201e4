#include "replica/sender.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/text.h"
#include "replica/history.h"
#include "replica/settings.h"
#include "rt/rt.h"
#include "volume/replicas.h"

namespace etcfs::replica {

namespace wire = meta::replication;
using meta::ControlOperation;
using meta::ReplicaState;

namespace {

bool is_unreadable(Reason reason) {
  return reason == Reason::kChecksum || reason == Reason::kIo || reason == Reason::kMedia ||
         reason == Reason::kCorrupt;
}

}  // namespace

Result<wire::Offer> Sender::make_offer() const {
  const meta::Volume& volume = site_.volume().record;
  const meta::SnapshotInfo* shown = shown_snapshot(site_.snapshots(), volume);
  wire::Offer offer{
      .source = site_.address(),
      .generation = shown ? shown->record.replica->generation : volume.replica.generation,
      .from_copy = volume.replica.copy_of != 0,
      .name = site_.mount().description(),
      .used_blocks =
          static_cast<std::uint64_t>((shown ? shown->record.usage : site_.volume().usage).blocks)};
  if (offer.from_copy && !shown) return invalid("the volume is a replica that has no files yet");
  for (const meta::SnapshotInfo& snapshot : site_.snapshots()) {
    const meta::ReplicaMark& mark = *snapshot.record.replica;
    offer.snapshots.push_back(mark.id);
    if (mark.peer == report_.destination) offer.links.push_back(mark.link);
  }
  return offer;
}

Result<wire::Offer> Sender::negotiate(FrameKind kind, const wire::Open& open) {
  ETCFS_CHECK(make_offer());  // before the receiver creates a copy
  ETCFS_TRY(report_.destination, channel_.open(kind, wire::encode(open), "--dry-run"));
  // The reply proves that the receiver had its lock during this listing. So this process knows the
  // snapshots of all earlier runs, and cannot remove one of a later run.
  ETCFS_CHECK(site_.select(site_.volume()));
  ETCFS_TRY(const wire::Offer offer, make_offer());
  ETCFS_CHECK(channel_.write(FrameKind::kOffer, wire::encode(offer)));
  ETCFS_TRY(ready_, channel_.expect(FrameKind::kReady, wire::decode_ready));
  if (ready_.link == site_.volume().record.replica.copy_of)
    return invalid("both volumes are replicas of each other; promote one of them");
  return offer;
}

Result<SendReport> Sender::preview(const wire::Open& open, bool with_snapshots) {
  ETCFS_CHECK(negotiate(FrameKind::kOpenDryRun, open));
  if (const auto* base = find_snapshot(site_.snapshots(), ready_.base))
    report_.base = base->record.name;
  ETCFS_CHECK(await_done());
  note_removed_here(ready_.link, kept_history(ready_.link));
  ETCFS_TRY(const Snapshots wanted, with_snapshots ? wanted_snapshots() : Snapshots());
  for (const meta::SnapshotInfo& snapshot : wanted) report_.carried.push_back(snapshot.record.name);
  return std::move(report_);
}

Result<SendReport> Sender::run(const wire::Open& open, bool with_snapshots) {
  ETCFS_TRY(const wire::Offer offer, negotiate(FrameKind::kOpen, open));
  if (ready_.version == 0 && ready_.shown != 0 && !open.discard &&
      !find_snapshot(site_.snapshots(), ready_.shown))
    report_.warnings.emplace_back(
        "the destination runs release 0.3, which keeps the replaced files only as long as --keep "
        "says; to save them, hold the replica's previous snapshot now");
  ETCFS_CHECK(adopt_base());

  if (const auto* partial = find_snapshot(site_.snapshots(), ready_.partial)) {
    report_.resumed_bytes = ready_.offset;
    ETCFS_CHECK(transfer(meta::SnapshotInfo(*partial), ready_.offset));
  }
  ETCFS_TRY(const meta::SnapshotInfo snapshot, take_snapshot(offer.generation));
  wire::Finish finish;
  ETCFS_TRY(const bool unchanged, is_unchanged(snapshot));
  if (unchanged) {
    finish.unchanged_at = snapshot.record.replica->taken;
    report_.snapshot = base_->record.name;
    // The run that sent the base may have ended before it removed the older ones.
    ETCFS_CHECK(drop_all_but(*base_->record.replica));
  } else {
    ETCFS_CHECK(transfer(snapshot, 0));
  }
  if (ready_.version >= wire::kTakesFinish) ETCFS_CHECK(end_run(std::move(finish)));
  if (with_snapshots) ETCFS_CHECK(carry_snapshots());
  return std::move(report_);
}

// Whether the copy shows these files already, and both sides can record that.
Result<bool> Sender::is_unchanged(const meta::SnapshotInfo& snapshot) {
  if (!base_ || ready_.version < wire::kTakesFinish || site_.features() == 0) return false;
  const meta::Snapshot &now = snapshot.record, &base = base_->record;
  if (base.replica->id != ready_.shown || base.replica->generation != now.replica->generation ||
      base.is_received() || base.numbering != now.numbering ||
      base.limit.blocks != now.limit.blocks || base.limit.inodes != now.limit.inodes ||
      base.manifest_bytes != now.manifest_bytes)
    return false;
  ETCFS_TRY(const SnapshotRef opened, source_.open(snapshot));
  ETCFS_CHECK(source_.check_not_removed({base_.get()}));
  return opened->manifest->table().hash() == base_->manifest->table().hash();
}

Result<void> Sender::end_run(wire::Finish finish) {
  ETCFS_TRY(finish.settings, read_settings(source_.catalog(), site_.volume()));
  ETCFS_CHECK(channel_.write(FrameKind::kFinish, wire::encode(finish)));
  ETCFS_CHECK(await_done());
  if (finish.unchanged_at == 0) return {};
  return site_.renew(*base_, finish.unchanged_at);
}

Result<void> Sender::await_done() {
  ETCFS_TRY(const wire::Done done, channel_.expect(FrameKind::kDone, wire::decode_done));
  if (!done.kept.empty()) report_.kept = done.kept;
  report_.removed.insert(report_.removed.end(), done.removed.begin(), done.removed.end());
  for (const std::string& warning : done.warnings)
    report_.warnings.push_back("the destination: " + warning);
  return {};
}

// Completes what an interrupted run has left undone.
Result<void> Sender::adopt_base() {
  if (ready_.base != 0) {
    const meta::SnapshotInfo* base = find_snapshot(site_.snapshots(), ready_.base);
    if (!base) return channel_.unexpected(FrameKind::kReady);
    ETCFS_CHECK(confirm(*base));
    report_.base = base->record.name;
    ETCFS_TRY(base_, source_.open(*base));
  }
  return drop([this](const meta::SnapshotInfo& snapshot) {
    const meta::ReplicaMark& mark = *snapshot.record.replica;
    if (mark.state == ReplicaState::kReceived) return false;
    if (mark.link != ready_.link) return std::ranges::count(ready_.ended, mark.link) > 0;
    return mark.id != ready_.base && mark.id != ready_.partial && mark.id != ready_.shown &&
           (mark.state == ReplicaState::kSending || ready_.base != 0);
  });
}

Result<meta::SnapshotInfo> Sender::take_snapshot(std::uint64_t generation) {
  const meta::SnapshotInfo* shown = shown_snapshot(site_.snapshots(), site_.volume().record);
  const std::int64_t now = rt::Runtime::current().wall_now().sec;
  const meta::ReplicaMark mark{.link = ready_.link,
                               .id = rt::Runtime::current().random() | 1,
                               .taken = shown ? shown->record.replica->taken : now,
                               .generation = generation,
                               .peer = report_.destination,
                               .peer_name = ready_.name};
  meta::ControlRequest request{
      .operation = ControlOperation::kBeginSending,
      .name = fmt::format("{}-{:08x}", timed_name(volume::kReplicaPrefix, now), mark.id >> 32),
      .volume = site_.lineage()};
  request.replica = mark;
  request.use_reserve = base_ != nullptr;  // which this snapshot replaces
  // A rollback or a promotion meanwhile replaces the volume that the request has found.
  constexpr int kAttempts = 3;
  for (int attempt = 1;; ++attempt) {
    Result<meta::SnapshotInfo> taken = site_.add(request);
    if (taken || taken.error() != Reason::kNotFound) return taken;
    if (attempt == kAttempts)
      return Err(Reason::kNotFound,
                 "the volume has been removed, or is being rolled back again and again");
  }
}

Result<SentStream> Sender::send(const SnapshotRef& base, const SnapshotRef& snapshot,
                                wire::Begin begin) {
  const meta::Snapshot& record = snapshot->record;
  begin.name = record.name;
  begin.max_blocks = static_cast<std::uint64_t>(record.limit.blocks);
  begin.max_inodes = static_cast<std::uint64_t>(record.limit.inodes);
  begin.used_blocks = static_cast<std::uint64_t>(record.usage.blocks);
  ETCFS_CHECK(channel_.write(FrameKind::kBegin, wire::encode(begin)));
  const StreamSource source{source_.device(),    base ? base->manifest.get() : nullptr,
                            *snapshot->manifest, base && base->record.numbering != record.numbering,
                            begin.offset,        ready_.version >= wire::kTakesSize};
  Result<SentStream> sent = send_stream(source, channel_, progress_);
  if (sent || is_unreadable(sent.error()))
    ETCFS_CHECK(source_.check_not_removed({base.get(), snapshot.get()}));
  if (!sent && sent.error() == Reason::kCorrupt && !sent.failure().has_message())
    return Err(Reason::kCorrupt, "the snapshot's manifest is damaged; run etcfsctl fsck");
  return sent;
}

Result<void> Sender::commit(const SentStream& sent, std::string_view phase) {
  ETCFS_CHECK(channel_.write(FrameKind::kCommit, wire::encode(sent.commit)));
  progress_(phase, 0, 0);
  ETCFS_CHECK(await_done());
  report_.data_bytes += sent.data_bytes;
  return {};
}

// The snapshot becomes the base.
Result<void> Sender::transfer(const meta::SnapshotInfo& snapshot, std::uint64_t offset) {
  const meta::ReplicaMark& mark = *snapshot.record.replica;
  const Result<SnapshotRef> opened = source_.open(snapshot);
  const Result<SentStream> stream = opened ? send(base_, *opened,
                                                  {.id = mark.id,
                                                   .taken = mark.taken,
                                                   .generation = mark.generation,
                                                   .offset = offset})
                                           : opened.failure();
  // Otherwise each run would stop at the same block, even after its file has been deleted.
  if (!stream &&
      (stream.error() == Reason::kChecksum || (offset != 0 && is_unreadable(stream.error())))) {
    ETCFS_CHECK(drop([&](const meta::SnapshotInfo& other) { return other.id == snapshot.id; }));
    if (stream.error() == Reason::kChecksum)
      return invalid(stream.message() + "; restore or delete the file, and replicate again");
    return invalid("cannot read the snapshots of the interrupted transfer (" + stream.message() +
                   "); the next run starts a new one");
  }
  ETCFS_CHECK(stream);
  ETCFS_CHECK(commit(*stream, "switching the replica"));

  base_ = *opened;
  ready_.shown = mark.id;
  report_.snapshot = snapshot.record.name;
  report_.changed_inodes += stream->changed_inodes;
  ETCFS_CHECK(confirm(snapshot));
  return drop_all_but(mark);
}

// The receiver also removes the carried snapshots that have expired.
Result<Snapshots> Sender::wanted_snapshots() {
  ETCFS_TRY(Snapshots own, own_snapshots(site_));
  if (own.size() > kMaxCarriedSnapshots) {
    own.resize(kMaxCarriedSnapshots);
    report_.warnings.push_back(fmt::format("--snapshots covers only the newest {}", own.size()));
  }
  wire::Names names{.schedule = site_.volume().record.schedule};
  for (const meta::SnapshotInfo& snapshot : own)
    names.entries.push_back({snapshot.record.name, snapshot.record.created,
                             static_cast<std::uint64_t>(snapshot.record.usage.blocks)});
  ETCFS_CHECK(channel_.write(FrameKind::kNames, wire::encode(names)));
  ETCFS_TRY(const wire::Names missing, channel_.expect(FrameKind::kNames, wire::decode_names));
  ETCFS_CHECK(await_done());
  const auto wanted = missing.names();
  std::erase_if(own, [&wanted](const auto& one) { return !wanted.contains(one.record.name); });
  return own;
}

// From the newest to the oldest, each as its difference from the previous one. The copy thus gets
// the current files first, and stores a block that several of them share once.
Result<void> Sender::carry_snapshots() {
  if (ready_.version < wire::kTakesFinish)
    return invalid(
        "the replica is current, but the destination runs release 0.3, which lacks --snapshots");
  ETCFS_TRY(const Snapshots wanted, wanted_snapshots().context("the replica is current"));
  SnapshotRef base = base_;
  for (const meta::SnapshotInfo& snapshot : wanted) {
    if (!source_.check_not_removed({base.get()})) base = base_;
    ETCFS_TRY(base, carry(base, snapshot)
                        .context("the replica is current, but lacks the snapshot " +
                                 in_quotes(snapshot.record.name)));
  }
  return {};
}

// Returns the base for the next one. A snapshot that is damaged or gone does not stop the others.
Result<SnapshotRef> Sender::carry(const SnapshotRef& base, const meta::SnapshotInfo& snapshot) {
  const Result<SnapshotRef> opened = source_.open(snapshot);
  const Result<SentStream> stream = opened
                                        ? send(base, *opened,
                                               {.id = rt::Runtime::current().random() | 1,
                                                .taken = snapshot.record.created,
                                                .carried = true,
                                                .chained = base != base_,
                                                .scheduled_hour = snapshot.record.scheduled_hour})
                                        : opened.failure();
  if (stream) {
    ETCFS_CHECK(commit(*stream, "adding a snapshot to the replica"));
    report_.carried.push_back(snapshot.record.name);
    return opened;
  }
  if (!is_unreadable(stream.error()) && stream.error() != Reason::kNotFound)
    return stream.failure();
  if (opened) {
    ETCFS_CHECK(channel_.write(FrameKind::kSkip, {}));
    ETCFS_CHECK(await_done());
  }
  report_.warnings.push_back(fmt::format("the replica lacks the snapshot {}: {}",
                                         in_quotes(snapshot.record.name), stream.message()));
  return base;
}

// A promoted volume may have the only copy of the history that it has received. That stays if
// somebody has asked for one. Without a stored number, only its length tells, which the user may
// reduce later. So a snapshot also stays once a run has released it.
std::set<SnapshotId> Sender::kept_history(std::uint64_t link) const {
  const meta::CopySettings& copy = site_.volume().record.copy;
  const std::size_t length = history_length(site_.snapshots(), link);
  const bool all =
      std::max(copy.min_keep, volume::sender_keep(copy, {}, length)) > meta::kDefaultKeep;
  std::set<SnapshotId> kept;
  for (const meta::SnapshotInfo& snapshot : site_.snapshots())
    if (const meta::Snapshot& record = snapshot.record;
        record.replica->link == link && record.is_received() &&
        (all || (copy.keep == 0 && !record.holds.contains(meta::kReplicationHold))))
      kept.insert(snapshot.id);
  return kept;
}

void Sender::note_removed_here(std::uint64_t link, const std::set<SnapshotId>& kept) {
  for (const meta::SnapshotInfo& snapshot : site_.snapshots())
    if (const meta::Snapshot& record = snapshot.record;
        record.replica->link == link && record.is_received() && !kept.contains(snapshot.id) &&
        record.holds.size() == record.holds.count(meta::kReplicationHold))
      report_.removed_here.push_back(record.name);
}

Result<void> Sender::drop_all_but(const meta::ReplicaMark& sent) {
  const std::set<SnapshotId> kept = kept_history(sent.link);
  note_removed_here(sent.link, kept);
  for (const meta::SnapshotInfo& other : site_.snapshots())
    if (kept.contains(other.id) && other.record.holds.contains(meta::kReplicationHold))
      ETCFS_CHECK(site_.release(other));
  return drop([&](const meta::SnapshotInfo& other) {
    const meta::ReplicaMark& mark = *other.record.replica;
    return mark.link == sent.link && mark.id != sent.id && !kept.contains(other.id);
  });
}

Result<void> Sender::confirm(const meta::SnapshotInfo& snapshot) {
  if (snapshot.record.replica->state != ReplicaState::kSending) return {};
  ETCFS_CHECK(site_.call({.operation = ControlOperation::kEndSending, .snapshot = snapshot.id}));
  return {};
}

Result<void> Sender::drop(const Site::Unwanted& unwanted) {
  Dropped dropped;
  ETCFS_CHECK(site_.drop(unwanted, dropped));
  report_.warnings.insert(report_.warnings.end(), dropped.warnings.begin(), dropped.warnings.end());
  return {};
}

}  // namespace etcfs::replica
