#include "ctl/replication/sender.h"

#include <fmt/format.h>

#include <algorithm>

#include "ctl/replication/settings.h"
#include "volume/replicas.h"

namespace etcfs::ctl::replication {

namespace wire = meta::replication;
using meta::ControlOperation;
using meta::ReplicaState;

Result<wire::Offer> Sender::make_offer() const {
  const meta::Volume& volume = site_.volume().record;
  const meta::SnapshotInfo* shown = shown_snapshot(site_.snapshots(), volume);
  wire::Offer offer{
      .source = site_.address(),
      .generation = shown ? shown->record.replica->generation : volume.replica.generation,
      .from_copy = volume.replica.copy_of != 0};
  if (offer.from_copy && !shown) return invalid("the volume is a copy that has no files yet");
  for (const meta::SnapshotInfo& snapshot : site_.snapshots()) {
    const meta::ReplicaMark& mark = *snapshot.record.replica;
    offer.snapshots.push_back(mark.id);
    if (mark.peer == report_.destination) offer.links.push_back(mark.link);
  }
  return offer;
}

Result<SendReport> Sender::run(const wire::Open& open) {
  ETCFS_CHECK(make_offer());  // before the receiver creates a copy
  ETCFS_CHECK(channel_.write(FrameKind::kOpen, wire::encode(open)));
  ETCFS_TRY(report_.destination, channel_.expect(FrameKind::kLocked));
  // The reply proves that the receiver had its lock during this listing. So this process knows the
  // snapshots of all earlier runs, and cannot remove one of a later run.
  ETCFS_CHECK(site_.select(site_.volume()));
  ETCFS_TRY(const wire::Offer offer, make_offer());
  ETCFS_CHECK(channel_.write(FrameKind::kOffer, wire::encode(offer)));
  ETCFS_TRY(ready_, channel_.expect(FrameKind::kReady, wire::decode_ready));
  if (ready_.link == site_.volume().record.replica.copy_of)
    return invalid("both volumes are copies of each other; promote one of them");
  if (ready_.version == 0 && ready_.shown != 0 && !open.discard &&
      !find_snapshot(site_.snapshots(), ready_.shown))
    report_.warnings.emplace_back(
        "the destination runs release 0.3, which keeps the replaced files only as long as --keep "
        "says; to save them, hold the copy's previous snapshot now");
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
    ETCFS_CHECK(drop([&](const meta::SnapshotInfo& other) { return other.id == snapshot.id; }));
  } else {
    ETCFS_CHECK(transfer(snapshot, 0));
  }
  if (ready_.version >= wire::kTakesFinish) ETCFS_CHECK(end_run(std::move(finish)));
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
  ETCFS_TRY(const dump::OpenSnapshot* opened, reader_.open(snapshot));
  ETCFS_CHECK(reader_.check_not_removed());
  return opened->manifest->table().hash() == base_->manifest->table().hash();
}

Result<void> Sender::end_run(wire::Finish finish) {
  ETCFS_TRY(finish.settings, read_settings(reader_.catalog(), site_.volume()));
  ETCFS_CHECK(channel_.write(FrameKind::kFinish, wire::encode(finish)));
  ETCFS_CHECK(await_done());
  if (finish.unchanged_at == 0) return {};
  return site_.renew({base_->id, base_->record}, finish.unchanged_at);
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
    ETCFS_TRY(base_, reader_.open(*base));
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
                               .peer = report_.destination};
  meta::ControlRequest request{
      .operation = ControlOperation::kBeginSending,
      .name = fmt::format("{}-{:08x}", timed_name("replica", now), mark.id >> 32),
      .volume = site_.volume().id};
  request.replica = mark;
  request.use_reserve = base_ != nullptr;  // which this snapshot replaces
  return site_.add(request);
}

// The snapshot becomes the base of the next call.
Result<SentStream> Sender::send(const meta::SnapshotInfo& snapshot, std::uint64_t offset) {
  const meta::Snapshot& record = snapshot.record;
  const meta::ReplicaMark& mark = *record.replica;
  ETCFS_TRY(const dump::OpenSnapshot* opened, reader_.open(snapshot));
  const wire::Begin begin{.id = mark.id,
                          .name = record.name,
                          .taken = mark.taken,
                          .generation = mark.generation,
                          .max_blocks = static_cast<std::uint64_t>(record.limit.blocks),
                          .max_inodes = static_cast<std::uint64_t>(record.limit.inodes),
                          .offset = offset,
                          .used_blocks = static_cast<std::uint64_t>(record.usage.blocks)};
  ETCFS_CHECK(channel_.write(FrameKind::kBegin, wire::encode(begin)));
  const StreamSource source{reader_.device(),
                            base_ ? base_->manifest.get() : nullptr,
                            *opened->manifest,
                            base_ && base_->record.numbering != record.numbering,
                            offset,
                            ready_.version >= wire::kTakesSize};
  base_ = opened;
  return send_stream(source, channel_, progress_);
}

Result<void> Sender::transfer(const meta::SnapshotInfo& snapshot, std::uint64_t offset) {
  const Result<SentStream> stream = send(snapshot, offset);
  // Otherwise each run would stop at the same block, even after its file has been deleted.
  if (!stream && stream.error() == Reason::kChecksum) {
    ETCFS_CHECK(reader_.check_not_removed());
    ETCFS_CHECK(drop([&](const meta::SnapshotInfo& other) { return other.id == snapshot.id; }));
    return invalid(stream.message() + "; restore or delete the file, and replicate again");
  }
  if (!stream && offset != 0 &&
      (stream.error() == Reason::kIo || stream.error() == Reason::kMedia ||
       stream.error() == Reason::kCorrupt)) {
    ETCFS_CHECK(reader_.check_not_removed());
    ETCFS_CHECK(drop([&](const meta::SnapshotInfo& other) { return other.id == snapshot.id; }));
    return invalid("cannot read the snapshots of the interrupted transfer (" + stream.message() +
                   "); the next run starts a new one");
  }
  ETCFS_TRY(const SentStream sent, stream);
  ETCFS_CHECK(reader_.check_not_removed());
  ETCFS_CHECK(channel_.write(FrameKind::kCommit, wire::encode(sent.commit)));
  progress_.show("switching the copy", 0, 0);
  ETCFS_CHECK(await_done());

  ready_.shown = snapshot.record.replica->id;
  report_.snapshot = snapshot.record.name;
  report_.changed_inodes += sent.changed_inodes;
  report_.data_bytes += sent.data_bytes;
  reader_.close_all_but_last();
  ETCFS_CHECK(confirm(snapshot));
  return drop_older(snapshot);
}

// A promoted volume may have the only copy of the history that it has received. That stays if
// somebody has asked for one.
Result<void> Sender::drop_older(const meta::SnapshotInfo& sent) {
  const auto is_older = [&sent](const meta::SnapshotInfo& other) {
    return other.record.replica->link == sent.record.replica->link && other.id != sent.id;
  };
  Snapshots received;
  for (const meta::SnapshotInfo& other : site_.snapshots())
    if (is_older(other) && other.record.is_received()) received.push_back(other);
  const meta::CopySettings& copy = site_.volume().record.copy;
  const bool has_history =
      std::max(copy.min_keep,
               volume::sender_keep(copy, {}, history_length(received, sent.record.replica->link))) >
      meta::kDefaultKeep;
  for (const meta::SnapshotInfo& other : received) {
    if (!has_history &&
        other.record.holds.size() == other.record.holds.count(meta::kReplicationHold))
      report_.removed_here.push_back(other.record.name);
    if (has_history && other.record.holds.contains(meta::kReplicationHold))
      ETCFS_CHECK(site_.release(other));
  }
  return drop([&](const meta::SnapshotInfo& other) {
    return is_older(other) && !(has_history && other.record.is_received());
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

}  // namespace etcfs::ctl::replication
