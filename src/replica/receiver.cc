#include "replica/receiver.h"

#include <fmt/format.h>

#include <algorithm>
#include <utility>

#include "base/figures.h"
#include "base/text.h"
#include "meta/schema/features.h"
#include "meta/schema/usage.h"
#include "replica/history.h"
#include "replica/settings.h"
#include "rt/rt.h"
#include "volume/replicas.h"

namespace etcfs::replica {

namespace wire = meta::replication;
using meta::ControlOperation;

Result<void> Receiver::run(const Frame& first) {
  if (first.kind != FrameKind::kOpen && first.kind != FrameKind::kOpenDryRun)
    return channel_.unexpected(first.kind);
  ETCFS_TRY(options_, wire::decode_open(first.payload).context("a message"));
  if (first.kind == FrameKind::kOpenDryRun) return preview();
  ETCFS_CHECK(lock_destination());
  ETCFS_CHECK(channel_.write(FrameKind::kLocked, site_->address()));
  ETCFS_TRY(source_, channel_.expect(FrameKind::kOffer, wire::decode_offer));
  ETCFS_CHECK(admit_source());
  for (;;) {
    ETCFS_TRY(const Frame frame, channel_.read());
    if (frame.kind == FrameKind::kEnd) return {};
    if (frame.kind == FrameKind::kFinish || frame.kind == FrameKind::kNames) {
      ETCFS_CHECK(frame.kind == FrameKind::kFinish
                      ? finish(frame.payload)
                      : compare_names(frame.payload, /*dry_run=*/false));
      continue;
    }
    if (frame.kind != FrameKind::kBegin) return channel_.unexpected(frame.kind);
    ETCFS_TRY(const wire::Begin begin, wire::decode_begin(frame.payload).context("a message"));
    Result<void> done = begin.carried ? carry(begin) : transfer(begin);
    if (done) continue;
    // A stream that does not fit would keep the device full, and a damaged one would fail again.
    // That of a carried snapshot is never continued.
    if (begin.carried || done.error() == Reason::kNoSpace || done.error() == Reason::kCorrupt)
      (void)staging_->clear();
    return done;
  }
}

Result<Place> Receiver::open_site() {
  ETCFS_TRY(const Place place, locate_(options_.destination));
  ETCFS_CHECK(place.mount->check_shared_locks());
  site_.emplace(place.mount);
  return place;
}

// Describes a run that has changes to send.
Result<void> Receiver::preview() {
  const std::string& path = options_.destination;
  ETCFS_TRY(const Place place, open_site());
  ETCFS_TRY(const auto found, find(place).context(path));
  ETCFS_CHECK(site_->select(found.value_or(meta::VolumeInfo())));
  ETCFS_CHECK(channel_.write(FrameKind::kLocked, found ? site_->address() : ""));
  ETCFS_TRY(source_, channel_.expect(FrameKind::kOffer, wire::decode_offer));
  wire::Done done;
  admitted_.link = 1;  // of a new copy
  if (found) {
    ETCFS_CHECK(plan_run());
    ETCFS_CHECK(volume::check_receive_limit(found->record, source_.used_blocks));
    dropped_ = site_->preview_drop(beyond(kept_count() - 1, {}));
    if (!options_.discard && found->record.replica.copy_of == 0) done.kept = "before-reversal-…";
    if (!options_.discard && admitted_.replaces) done.kept = replaced_name();
  }
  const wire::Ready ready{.link = admitted_.link, .base = admitted_.base};
  ETCFS_CHECK(channel_.write(FrameKind::kReady, wire::encode(ready)));
  ETCFS_CHECK(report(std::move(done)));
  ETCFS_TRY(const Frame frame, channel_.read());
  if (frame.kind == FrameKind::kNames) return compare_names(frame.payload, /*dry_run=*/true);
  return frame.kind == FrameKind::kEnd ? Result<void>() : channel_.unexpected(frame.kind);
}

Result<void> Receiver::lock_destination() {
  const std::string& path = options_.destination;
  ETCFS_TRY(const Place place, open_site());
  ETCFS_TRY(meta::VolumeInfo volume, find_or_create(place).context(path));
  discard_abandoned();
  staging_.emplace(*place.mount, volume.record.lineage_of(volume.id));
  ETCFS_CHECK(staging_->lock().context(path));

  // The previous holder of the lock may have changed it. If that process was killed, its last
  // request may still be running.
  ETCFS_TRY(const meta::ControlReply now,
            site_->call({.operation = ControlOperation::kListVolumes,
                         .volume = volume.record.lineage_of(volume.id),
                         .when_idle = true}));
  if (now.volumes.empty() || now.volumes[0].removing) return invalid(path + " has been removed");
  return site_->select(now.volumes[0]);
}

Result<meta::VolumeInfo> Receiver::current_volume() {
  ETCFS_TRY(const meta::ControlReply now,
            site_->call({.operation = ControlOperation::kListVolumes, .volume = site_->lineage()}));
  if (now.volumes.empty() || now.volumes[0].record.replica != site_->volume().record.replica)
    return invalid("the replica was promoted or removed during the run");
  return now.volumes[0];
}

Result<void> Receiver::plan_run() {
  const std::string& path = options_.destination;
  if (site_->address() == source_.source) return invalid(path + " is the volume itself");
  const meta::Volume& volume = site_->volume().record;
  ETCFS_TRY(admitted_, admit(options_, source_, volume, site_->snapshots()).context(path));
  const auto asked =
      options_.keep_given ? std::optional(static_cast<std::uint32_t>(options_.keep)) : std::nullopt;
  keep_ = volume::sender_keep(volume.copy, asked, received_count());
  return {};
}

Result<void> Receiver::admit_source() {
  const meta::Volume& volume = site_->volume().record;
  const StagingFile::Checkpoint& saved = staging_->checkpoint();
  const Result<void> admitted = plan_run();
  // A promotion that was interrupted has left this behind.
  if (!admitted && volume.replica.copy_of == 0 && source_.generation < volume.replica.generation &&
      std::ranges::count(source_.snapshots, saved.snapshot) > 0)
    (void)staging_->clear();
  ETCFS_CHECK(admitted);
  ETCFS_CHECK(store_keep());
  // An interrupted run or a higher --keep may have left snapshots whose space this run needs.
  ETCFS_CHECK(prune(source_.snapshots));
  wire::Ready ready{.link = admitted_.link,
                    .base = admitted_.base,
                    .version = site_->features() == 0 ? wire::kTakesSize : wire::kTakesFinish,
                    .name = site_->mount().description()};
  if (const auto* shown = shown_snapshot(site_->snapshots(), volume))
    ready.shown = shown->record.replica->id;
  ETCFS_TRY(ready.ended, ended_links());
  if (saved.base == admitted_.base && !find_snapshot(site_->snapshots(), saved.snapshot)) {
    ready.partial = saved.snapshot;
    ready.offset = saved.offset;
  }
  return channel_.write(FrameKind::kReady, wire::encode(ready));
}

Result<void> Receiver::store_keep() {
  const meta::Volume& volume = site_->volume().record;
  if (volume.replica.copy_of == 0 || volume.copy.keep == keep_ ||
      (site_->features() & meta::kFeatureCopySettings) == 0)
    return {};
  ETCFS_CHECK(site_->call(
      {.operation = ControlOperation::kSetCopy, .volume = site_->lineage(), .keep = keep_}));
  return {};
}

// The earlier copy at this path may have been removed, or only renamed.
Result<std::vector<std::uint64_t>> Receiver::ended_links() {
  std::vector<std::uint64_t> links = source_.links;
  std::erase(links, admitted_.link);
  if (links.empty()) return links;
  ETCFS_TRY(const meta::ControlReply all,
            site_->call({.operation = ControlOperation::kDescribeReplicas}));
  std::erase_if(links, [&all](std::uint64_t link) {
    return newest_snapshot(all.snapshots, link) != nullptr;
  });
  return links;
}

Result<std::optional<meta::VolumeInfo>> Receiver::find(const Place& place) {
  if (place.name.empty()) return invalid("that is not a valid name for a volume");
  ETCFS_TRY(const meta::ControlReply reply,
            site_->call({.operation = ControlOperation::kListVolumes,
                         .parent = place.parent,
                         .name = place.name}));
  for (const meta::VolumeInfo& found : reply.volumes)
    if (found.record.parent == place.parent && found.record.name == place.name && !found.removing)
      return std::optional(found);
  if (options_.reverse) return invalid("there is no such volume to reverse");
  return std::optional<meta::VolumeInfo>();
}

Result<meta::VolumeInfo> Receiver::find_or_create(const Place& place) {
  ETCFS_TRY(const auto found, find(place));
  if (found) return *found;
  meta::ControlRequest request{
      .operation = ControlOperation::kCreateCopy, .parent = place.parent, .name = place.name};
  request.replica = {.link = rt::Runtime::current().random() | 1};
  const Result<meta::ControlReply> reply = site_->call(request);
  if (reply) return reply->volumes.at(0);
  if (reply.error() != Reason::kExists) return reply.failure();
  ETCFS_TRY(const auto made, find(place));  // by the request of a killed receiver
  return made ? Result<meta::VolumeInfo>(*made) : reply.failure();
}

void Receiver::discard_abandoned() {
  site_->mount().discard_staged([this](VolumeId lineage) {
    const auto reply =
        site_->call({.operation = ControlOperation::kListVolumes, .volume = lineage});
    return reply && reply->volumes.empty();
  });
}

Result<void> Receiver::transfer(const wire::Begin& begin) {
  ETCFS_TRY(const auto commit, store_stream(begin));
  if (!commit) return channel_.unexpected(FrameKind::kSkip);
  wire::Done done;
  if (std::exchange(admitted_.replaces, false) && !options_.discard) {
    ETCFS_TRY(done.kept, keep_replaced());
  }
  ETCFS_CHECK(apply(begin, commit->changes_bytes));
  admitted_.base = begin.id;
  ETCFS_CHECK(staging_->clear());
  if (site_->volume().record.replica.copy_of == 0) {
    ETCFS_TRY(done.kept, demote());
    ETCFS_CHECK(store_keep());
  }
  ETCFS_CHECK(prune());
  return report(std::move(done));
}

Result<void> Receiver::carry(const wire::Begin& begin) {
  if (site_->volume().record.replica.copy_of == 0 || site_->features() == 0 || begin.offset != 0)
    return channel_.unexpected(FrameKind::kBegin);
  ETCFS_TRY(const auto commit, store_stream(begin));
  if (commit) ETCFS_CHECK(apply(begin, commit->changes_bytes));
  ETCFS_CHECK(staging_->clear());
  return report({});
}

Result<void> Receiver::compare_names(std::string_view frame, bool dry_run) {
  ETCFS_TRY(const wire::Names names, wire::decode_names(frame).context("a message"));
  if ((site_->features() & meta::kFeatureCopySettings) == 0)
    return invalid("--snapshots needs the feature 'copy-settings'; run etcfsctl upgrade there");
  meta::VolumeInfo copy;
  Snapshots present;
  if (site_->volume().id != VolumeId{}) {  // a dry run creates no copy
    ETCFS_TRY(copy, current_volume());
    ETCFS_TRY(present, own_snapshots(*site_));
  }
  const meta::Schedule schedule =
      dry_run ? schedule_after(copy.record, names.schedule) : copy.record.schedule;
  for (const meta::SnapshotInfo& expired : expired_carried(present, names, schedule))
    if (dry_run)
      dropped_.names.push_back(expired.record.name);
    else
      ETCFS_CHECK(site_->remove(expired, dropped_));
  present.insert(present.end(), site_->snapshots().begin(), site_->snapshots().end());
  const wire::Names missing = missing_snapshots(present, names, copy.record, dropped_.warnings);
  ETCFS_CHECK(channel_.write(FrameKind::kNames, wire::encode(missing)));
  return report({});
}

Result<void> Receiver::finish(std::string_view frame) {
  ETCFS_TRY(const wire::Finish finish, wire::decode_finish(frame).context("a message"));
  const meta::Volume& volume = site_->volume().record;
  const meta::SnapshotInfo* shown = shown_snapshot(site_->snapshots(), volume);
  if (!shown || shown->record.replica->id != admitted_.base)
    return channel_.unexpected(FrameKind::kFinish);
  ETCFS_CHECK(current_volume());  // a transfer would have noticed a promotion
  if (staging_->checkpoint().offset != 0) ETCFS_CHECK(staging_->clear());
  const std::uint64_t needed = meta::etcd_bytes_of_clone(shown->record);
  if (finish.unchanged_at != 0) {
    ETCFS_CHECK(site_->renew(*shown, finish.unchanged_at));
    ETCFS_CHECK(prune());  // admit_source() has spared what the source has removed since
  }
  wire::Done done{.warnings = apply_settings(*site_, finish.settings)};
  if (options_.keep_given && options_.keep < volume.copy.min_keep)
    done.warnings.push_back(fmt::format("the replica keeps {} snapshots, as its --min-keep says",
                                        volume.copy.min_keep));
  if (const std::uint64_t room = site_->etcd_room().value_or(needed); needed > room)
    done.warnings.push_back(
        fmt::format("the replica cannot be promoted: its files need {} in etcd, which has room for "
                    "{}; raise etcd's quota",
                    human_bytes(needed), human_bytes(room)));
  return report(std::move(done));
}

Result<void> Receiver::report(wire::Done done) {
  for (std::string& warning : std::exchange(dropped_.warnings, {}))
    done.warnings.push_back(std::move(warning));
  done.removed = std::exchange(dropped_.names, {});
  return channel_.write(FrameKind::kDone, wire::encode(done));
}

Result<std::optional<wire::Commit>> Receiver::store_stream(const wire::Begin& begin) {
  if (const auto fits = volume::check_receive_limit(site_->volume().record, begin.used_blocks);
      !fits)
    return Err(Reason::kNoSpace, fits.message());
  ETCFS_CHECK(staging_->begin({begin.id, admitted_.base, begin.offset}));
  Result<Frame> frame = channel_.read();
  for (; frame; frame = channel_.read())
    if (frame->kind == FrameKind::kData)
      ETCFS_CHECK(staging_->append(frame->payload));
    else if (frame->kind == FrameKind::kSize)
      ETCFS_CHECK(check_room(frame->payload, begin.carried));
    else
      break;
  ETCFS_CHECK(staging_->save());
  if (!frame) return frame.failure();
  if (frame->kind == FrameKind::kSkip) return std::optional<wire::Commit>();
  if (frame->kind != FrameKind::kCommit) return channel_.unexpected(frame->kind);
  Result<wire::Commit> commit = wire::decode_commit(frame->payload);
  if (commit && commit->stream_bytes == staging_->checkpoint().offset)
    return std::optional(*commit);
  return Err(Reason::kCorrupt, "a part of the changes has not arrived");
}

// The space of the snapshots that this run has removed returns in the background.
Result<void> Receiver::check_room(std::string_view size_frame, bool carried) const {
  ETCFS_TRY(const wire::Commit size, wire::decode_commit(size_frame).context("a message"));
  const meta::SnapshotInfo* base = find_snapshot(site_->snapshots(), admitted_.base);
  const std::uint64_t manifest = size.changes_bytes + (base ? base->record.manifest_bytes : 0);
  const std::uint64_t needed = size.stream_bytes -
                               std::min(size.stream_bytes, staging_->stored_bytes()) +
                               (replaces_a_snapshot() && !carried ? 0 : manifest);
  for (const Time limit = rt::now() + (dropped_.names.empty() ? 1s : 30s);; rt::sleep_for(100ms)) {
    const std::uint64_t available = site_->mount().available_bytes().value_or(needed);
    if (needed <= available) return {};
    if (rt::now() >= limit)
      return Err(Reason::kNoSpace,
                 fmt::format("No space left on device: the transfer needs {}, and {} has {}",
                             human_bytes(needed), site_->mountpoint(), human_bytes(available)));
  }
}

// The name lets a repeated run find the snapshot.
std::string Receiver::replaced_name() const {
  const meta::ReplicaMark& shown =
      *shown_snapshot(site_->snapshots(), site_->volume().record)->record.replica;
  return fmt::format("{}-{:08x}", timed_name("before-full", shown.taken), shown.id >> 32);
}

// No retention removes an ordinary snapshot.
Result<std::string> Receiver::keep_replaced() {
  const std::string name = replaced_name();
  const auto created = site_->call(
      {.operation = ControlOperation::kCreateSnapshot, .name = name, .volume = site_->volume().id});
  if (created || created.error() == Reason::kExists) return name;
  return created.failure().context(
      "cannot keep the replica's files, which --discard would give up");
}

Result<void> Receiver::apply(const wire::Begin& begin, std::uint64_t changes_bytes) {
  meta::ControlRequest request{.operation = ControlOperation::kReceiveSnapshot,
                               .name = begin.name,
                               .volume = site_->volume().id,
                               .max_blocks = begin.max_blocks,
                               .max_inodes = begin.max_inodes,
                               .data_file = staging_->ino()};
  request.replica = {admitted_.link, begin.id,         meta::ReplicaState::kReceived,
                     begin.taken,    begin.generation, source_.source,
                     source_.name};
  request.role = site_->volume().record.replica;
  request.changes_bytes = changes_bytes;
  request.use_reserve = replaces_a_snapshot() && !begin.carried;
  if (const auto* base = find_snapshot(site_->snapshots(), admitted_.base))
    request.snapshot = base->id;
  if (const auto* newest = newest_snapshot(site_->snapshots(), admitted_.link))
    request.newest = newest->id;
  if (begin.carried) request.carried = {begin.taken, begin.scheduled_hour};
  if (begin.chained) request.snapshot = last_carried_;
  const auto added = site_->add(request);
  if (added && begin.carried) last_carried_ = added->id;
  if (added) return {};
  return added.error() == Reason::kInvalid ? Err(Reason::kCorrupt, added.message())
                                           : added.failure();
}

// The volume has the new snapshot already, so its files change in one step.
Result<std::string> Receiver::demote() {
  meta::ControlRequest request{.operation = ControlOperation::kDemoteVolume,
                               .volume = site_->volume().id};
  request.replica = {.link = admitted_.link};
  request.role = site_->volume().record.replica;
  request.discard = options_.discard;
  if (!request.discard)
    request.name = fmt::format("{}-{:08x}",
                               timed_name("before-reversal", rt::Runtime::current().wall_now().sec),
                               admitted_.base >> 32);
  ETCFS_TRY(const meta::ControlReply reply, site_->call(request));
  ETCFS_CHECK(site_->select(reply.volumes.at(0)));
  return request.name;
}

Site::Unwanted Receiver::beyond(std::size_t kept, const std::vector<std::uint64_t>& spared) const {
  return [link = admitted_.link, kept, spared,
          received = std::size_t{0}](const meta::SnapshotInfo& snapshot) mutable {
    return snapshot.record.replica->link == link &&
           (!snapshot.record.is_received() || ++received > kept) &&
           std::ranges::count(spared, snapshot.record.replica->id) == 0;
  };
}

Result<void> Receiver::prune(const std::vector<std::uint64_t>& spared) {
  return site_->drop(beyond(kept_count(), spared), dropped_);
}

}  // namespace etcfs::replica
