#include "ctl/replication/receiver.h"

#include <algorithm>
#include <filesystem>
#include <utility>

#include "base/text.h"
#include "ctl/replication/settings.h"
#include "input/mounts.h"
#include "meta/schema/features.h"
#include "meta/schema/usage.h"
#include "volume/replicas.h"

namespace etcfs::ctl::replication {

namespace wire = meta::replication;
using meta::ControlOperation;

namespace {

// Only the staging file's lock keeps two receivers from mixing their streams.
Result<void> check_shared_locks(const std::string& mountpoint) {
  ETCFS_TRY(input::MountSettings settings, input::read_mount_settings(mountpoint));
  if (settings["localflocks"] != "true") return {};
  return invalid(mountpoint +
                 " is mounted with localflocks, so two transfers could mix; use another mount");
}

}  // namespace

Result<void> Receiver::run(const Frame& first) {
  if (first.kind != FrameKind::kOpen) return channel_.unexpected(first.kind);
  ETCFS_TRY(options_, wire::decode_open(first.payload).context("a message"));
  ETCFS_CHECK(lock_destination());
  ETCFS_CHECK(channel_.write(FrameKind::kLocked, site_->address()));
  ETCFS_TRY(source_, channel_.expect(FrameKind::kOffer, wire::decode_offer));
  ETCFS_CHECK(admit_source());
  for (;;) {
    ETCFS_TRY(const Frame frame, channel_.read());
    if (frame.kind == FrameKind::kEnd) return {};
    if (frame.kind == FrameKind::kFinish) {
      ETCFS_CHECK(finish(frame.payload));
      continue;
    }
    if (frame.kind != FrameKind::kBegin) return channel_.unexpected(frame.kind);
    ETCFS_TRY(const wire::Begin begin, wire::decode_begin(frame.payload).context("a message"));
    Result<void> done = transfer(begin);
    if (done) continue;
    // A stream that does not fit would keep the device full, and a damaged one would fail again.
    if (done.error() == Reason::kNoSpace || done.error() == Reason::kCorrupt)
      (void)staging_->clear();
    return done;
  }
}

Result<void> Receiver::lock_destination() {
  const std::string& path = options_.destination;
  ETCFS_TRY(const auto place, confined_place(directory_, path));
  const auto& [parent, name] = place;
  ETCFS_CHECK(check_shared_locks(parent.mountpoint));
  site_.emplace(parent.mountpoint, progress_);
  ETCFS_TRY(meta::VolumeInfo volume, find_or_create(parent.ino, name).context(path));
  discard_abandoned();
  staging_.emplace(parent.mountpoint, volume.record.lineage_of(volume.id));
  ETCFS_CHECK(staging_->lock().context(path));

  // The previous holder of the lock may have changed it.
  ETCFS_TRY(const meta::ControlReply now,
            site_->call({.operation = ControlOperation::kListVolumes,
                         .volume = volume.record.lineage_of(volume.id)}));
  if (now.volumes.empty() || now.volumes[0].removing) return invalid(path + " has been removed");
  return site_->select(now.volumes[0]);
}

Result<void> Receiver::admit_source() {
  const std::string& path = options_.destination;
  if (site_->address() == source_.source) return invalid(path + " is the volume itself");
  const meta::Volume& volume = site_->volume().record;
  const StagingFile::Checkpoint& saved = staging_->checkpoint();
  const Result<Admission> admitted = admit(options_, source_, volume, site_->snapshots());
  // A promotion that was interrupted has left this behind.
  if (!admitted && volume.replica.copy_of == 0 && source_.generation < volume.replica.generation &&
      std::ranges::count(source_.snapshots, saved.snapshot) > 0)
    (void)staging_->clear();
  if (!admitted) return admitted.failure().context(path);
  admitted_ = *admitted;
  const auto asked =
      options_.keep_given ? std::optional(static_cast<std::uint32_t>(options_.keep)) : std::nullopt;
  keep_ = volume::sender_keep(volume.copy, asked, received_count());
  ETCFS_CHECK(store_keep());
  // An interrupted run or a higher --keep may have left snapshots whose space this run needs.
  ETCFS_CHECK(prune(source_.snapshots));
  wire::Ready ready{.link = admitted_.link,
                    .base = admitted_.base,
                    .version = site_->features() == 0 ? wire::kTakesSize : wire::kTakesFinish};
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

Result<meta::VolumeInfo> Receiver::find_or_create(Ino parent, const std::string& name) {
  meta::ControlRequest request{
      .operation = ControlOperation::kListVolumes, .parent = parent, .name = name};
  if (name.empty()) return invalid("that is not a valid name for a volume");
  ETCFS_TRY(meta::ControlReply reply, site_->call(request));
  for (const meta::VolumeInfo& found : reply.volumes)
    if (found.record.parent == parent && found.record.name == name && !found.removing) return found;
  if (options_.reverse) return invalid("there is no such volume to reverse");
  request.operation = ControlOperation::kCreateCopy;
  request.replica = {.link = rt::Runtime::current().random() | 1};
  ETCFS_TRY(reply, site_->call(request));
  return reply.volumes.at(0);
}

void Receiver::discard_abandoned() {
  discard_staged(site_->mountpoint(), [this](VolumeId lineage) {
    const auto reply =
        site_->call({.operation = ControlOperation::kListVolumes, .volume = lineage});
    return reply && reply->volumes.empty();
  });
}

Result<void> Receiver::transfer(const wire::Begin& begin) {
  if (const meta::Volume& volume = site_->volume().record; volume.replica.copy_of != 0)
    if (const auto fits = volume::check_receive_limit(volume.copy, begin.used_blocks); !fits)
      return Err(Reason::kNoSpace, fits.message());
  ETCFS_CHECK(staging_->begin({begin.id, admitted_.base, begin.offset}));
  ETCFS_TRY(const wire::Commit commit, store_stream());
  wire::Done done;
  if (std::exchange(admitted_.replaces, false) && !options_.discard) {
    ETCFS_TRY(done.kept, keep_replaced());
  }
  ETCFS_CHECK(apply(begin, commit.changes_bytes));
  admitted_.base = begin.id;
  ETCFS_CHECK(staging_->clear());
  if (site_->volume().record.replica.copy_of == 0) {
    ETCFS_TRY(done.kept, demote());
    ETCFS_CHECK(store_keep());
  }
  ETCFS_CHECK(prune());
  return report(std::move(done));
}

Result<void> Receiver::finish(std::string_view frame) {
  ETCFS_TRY(const wire::Finish finish, wire::decode_finish(frame).context("a message"));
  const meta::Volume& volume = site_->volume().record;
  const meta::SnapshotInfo* shown = shown_snapshot(site_->snapshots(), volume);
  if (!shown || shown->record.replica->id != admitted_.base)
    return channel_.unexpected(FrameKind::kFinish);
  // A transfer would have noticed this.
  ETCFS_TRY(const meta::ControlReply now,
            site_->call({.operation = ControlOperation::kListVolumes, .volume = site_->lineage()}));
  if (now.volumes.empty() || now.volumes[0].record.replica != volume.replica)
    return invalid("the copy was promoted or removed during the run");
  if (finish.unchanged_at != 0) ETCFS_CHECK(site_->renew(*shown, finish.unchanged_at));
  wire::Done done{.warnings = apply_settings(*site_, finish.settings)};
  if (options_.keep_given && options_.keep < volume.copy.min_keep)
    done.warnings.push_back(
        fmt::format("the copy keeps {} snapshots, as its --min-keep says", volume.copy.min_keep));
  const std::uint64_t needed = meta::etcd_bytes_of_clone(shown->record);
  if (const std::uint64_t room = site_->etcd_room().value_or(needed); needed > room)
    done.warnings.push_back(
        fmt::format("the copy cannot be promoted: its files need {} in etcd, which has room for "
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

Result<wire::Commit> Receiver::store_stream() {
  Result<Frame> frame = channel_.read();
  for (; frame; frame = channel_.read())
    if (frame->kind == FrameKind::kData)
      ETCFS_CHECK(staging_->append(frame->payload));
    else if (frame->kind == FrameKind::kSize)
      ETCFS_CHECK(check_room(frame->payload));
    else
      break;
  ETCFS_CHECK(staging_->save());
  if (!frame) return frame.failure();
  if (frame->kind != FrameKind::kCommit) return channel_.unexpected(frame->kind);
  Result<wire::Commit> commit = wire::decode_commit(frame->payload);
  if (commit && commit->stream_bytes == staging_->checkpoint().offset) return commit;
  return Err(Reason::kCorrupt, "a part of the changes has not arrived");
}

// The space of the snapshots that this run has removed returns in the background.
Result<void> Receiver::check_room(std::string_view size_frame) const {
  ETCFS_TRY(const wire::Commit size, wire::decode_commit(size_frame).context("a message"));
  const meta::SnapshotInfo* base = find_snapshot(site_->snapshots(), admitted_.base);
  const std::uint64_t manifest = size.changes_bytes + (base ? base->record.manifest_bytes : 0);
  const std::uint64_t needed = size.stream_bytes -
                               std::min(size.stream_bytes, staging_->stored_bytes()) +
                               (replaces_a_snapshot() ? 0 : manifest);
  for (const Time limit = rt::now() + (dropped_.names.empty() ? 1s : 30s);; rt::sleep_for(100ms)) {
    std::error_code error;
    const std::uint64_t available = std::filesystem::space(site_->mountpoint(), error).available;
    if (error || needed <= available) return {};
    if (rt::now() >= limit)
      return Err(Reason::kNoSpace,
                 fmt::format("No space left on device: the transfer needs {}, and {} has {}",
                             human_bytes(needed), site_->mountpoint(), human_bytes(available)));
  }
}

// No retention removes an ordinary snapshot. Its name lets a repeated run find it.
Result<std::string> Receiver::keep_replaced() {
  const meta::ReplicaMark& shown =
      *shown_snapshot(site_->snapshots(), site_->volume().record)->record.replica;
  const std::string name =
      fmt::format("{}-{:08x}", timed_name("before-full", shown.taken), shown.id >> 32);
  const auto created = site_->call(
      {.operation = ControlOperation::kCreateSnapshot, .name = name, .volume = site_->volume().id});
  if (created || created.error() == Reason::kExists) return name;
  return created.failure().context("cannot keep the copy's files, which --discard would give up");
}

Result<void> Receiver::apply(const wire::Begin& begin, std::uint64_t changes_bytes) {
  meta::ControlRequest request{.operation = ControlOperation::kReceiveSnapshot,
                               .name = begin.name,
                               .volume = site_->volume().id,
                               .max_blocks = begin.max_blocks,
                               .max_inodes = begin.max_inodes,
                               .data_file = staging_->ino()};
  request.replica = {admitted_.link, begin.id,         meta::ReplicaState::kReceived,
                     begin.taken,    begin.generation, source_.source};
  request.role = site_->volume().record.replica;
  request.changes_bytes = changes_bytes;
  request.use_reserve = replaces_a_snapshot();
  if (const auto* base = find_snapshot(site_->snapshots(), admitted_.base))
    request.snapshot = base->id;
  if (const auto* newest = newest_snapshot(site_->snapshots(), admitted_.link))
    request.newest = newest->id;
  const auto added = site_->add(request);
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

Result<void> Receiver::prune(const std::vector<std::uint64_t>& spared) {
  std::uint64_t received = 0;
  const auto expired = [&](const meta::SnapshotInfo& snapshot) {
    return snapshot.record.replica->link == admitted_.link &&
           (!snapshot.record.is_received() || ++received > kept_count()) &&
           std::ranges::count(spared, snapshot.record.replica->id) == 0;
  };
  return site_->drop(expired, dropped_);
}

}  // namespace etcfs::ctl::replication
