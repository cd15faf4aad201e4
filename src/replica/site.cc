#include "replica/site.h"

#include <fmt/format.h>

#include <algorithm>

#include "base/figures.h"
#include "volume/replicas.h"

namespace etcfs::replica {
namespace {

const meta::SnapshotInfo* first_with(const Snapshots& snapshots,
                                     const std::function<bool(const meta::ReplicaMark&)>& wanted) {
  for (const meta::SnapshotInfo& snapshot : snapshots)
    if (wanted(*snapshot.record.replica)) return &snapshot;
  return nullptr;
}

}  // namespace

const meta::SnapshotInfo* find_snapshot(const Snapshots& snapshots, std::uint64_t id) {
  return first_with(snapshots, [id](const auto& mark) { return mark.id == id; });
}

const meta::SnapshotInfo* newest_snapshot(const Snapshots& snapshots, std::uint64_t link) {
  return first_with(snapshots, [link](const auto& mark) { return mark.link == link; });
}

const meta::SnapshotInfo* shown_snapshot(const Snapshots& snapshots, const meta::Volume& copy) {
  return first_with(snapshots, [&copy](const auto& mark) {
    return mark.link == copy.replica.copy_of && mark.state == meta::ReplicaState::kReceived;
  });
}

std::size_t history_length(const Snapshots& snapshots, std::uint64_t link) {
  return static_cast<std::size_t>(std::ranges::count_if(snapshots, [link](const auto& snapshot) {
    const meta::Snapshot& record = snapshot.record;
    return record.replica->link == link && record.is_received() &&
           (record.holds.empty() || record.holds.contains(meta::kReplicationHold));
  }));
}

std::string timed_name(std::string_view prefix, std::int64_t seconds) {
  std::string time = utc({.sec = seconds});
  std::erase_if(time, [](char c) { return c == '-' || c == ':'; });
  return fmt::format("{}-{}", prefix, time);
}

Result<meta::ControlReply> Site::call(const meta::ControlRequest& request) {
  meta::ControlReply reply = mount_->call(request);
  if (reply.error == 0) return reply;
  if (reply.error == ECONNRESET)
    return Err(Reason::kBusy, reply.message + "; run the command again");
  if (reply.message == reason_text(Reason::kNoSpace))
    return Err(Reason::kNoSpace,
               "the shared device has no room for a snapshot; older snapshots and backups may use "
               "space (see etcfsctl snapshot list)");
  for (const Reason reason : {Reason::kInvalid, Reason::kNotFound, Reason::kExists, Reason::kHeld})
    if (reply.error == reason_errno(reason)) return Err(reason, reply.message);
  return Err(Reason::kBusy, reply.message);
}

Result<void> Site::select(meta::VolumeInfo volume) {
  volume_ = std::move(volume);
  ETCFS_TRY(meta::ControlReply reply,
            call({.operation = meta::ControlOperation::kDescribeReplicas, .volume = lineage()}));
  filesystem_ = uuid_text(reply.filesystem);
  features_ = reply.features;
  etcd_room_ = reply.etcd_room;
  snapshots_ = std::move(reply.snapshots);
  std::ranges::sort(snapshots_, {}, &meta::SnapshotInfo::id);
  return {};
}

std::string Site::address() const {
  const std::string path = mount_->path_in_filesystem(volume_);
  return filesystem_ + ':' + (path.empty() ? volume_.record.name : path);
}

Result<meta::SnapshotInfo> Site::add(const meta::ControlRequest& request) {
  ETCFS_TRY(const meta::ControlReply reply, call(request));
  if (request.carried) return reply.snapshots.at(0);
  return *snapshots_.insert(snapshots_.begin(), reply.snapshots.at(0));
}

Result<void> Site::renew(const meta::SnapshotInfo& snapshot, std::int64_t taken) {
  meta::ControlRequest request{.operation = meta::ControlOperation::kEndSending,
                               .snapshot = snapshot.id,
                               .replica = snapshot.record.replica};
  request.replica->taken = taken;
  ETCFS_CHECK(call(request));
  return {};
}

Result<void> Site::release(const meta::SnapshotInfo& snapshot) {
  const auto released = call({.operation = meta::ControlOperation::kReleaseHold,
                              .snapshot = snapshot.id,
                              .hold = meta::kReplicationHold});
  return released || released.error() == Reason::kNotFound ? Result<void>() : released.failure();
}

Result<void> Site::remove(const meta::SnapshotInfo& snapshot, Dropped& dropped) {
  const auto removed =
      call({.operation = meta::ControlOperation::kRemoveSnapshot, .snapshot = snapshot.id});
  if (removed || removed.error() == Reason::kNotFound)
    dropped.names.push_back(snapshot.record.name);
  else if (removed.error() == Reason::kHeld)
    dropped.warnings.push_back(removed.message());
  else
    return removed.failure();
  return {};
}

Dropped Site::preview_drop(const Unwanted& unwanted) const {
  Dropped dropped;
  for (const meta::SnapshotInfo& snapshot : snapshots_) {
    if (!unwanted(snapshot)) continue;
    meta::Snapshot released = snapshot.record;
    released.holds.erase(meta::kReplicationHold);
    const auto free = meta::check_not_held(released);
    free ? dropped.names.push_back(snapshot.record.name)
         : dropped.warnings.push_back(free.message());
  }
  return dropped;
}

Result<void> Site::drop(const Unwanted& unwanted, Dropped& dropped) {
  for (auto snapshot = snapshots_.begin(); snapshot != snapshots_.end();) {
    if (!unwanted(*snapshot)) {
      ++snapshot;
      continue;
    }
    ETCFS_CHECK(release(*snapshot));
    ETCFS_CHECK(remove(*snapshot, dropped));
    snapshot = snapshots_.erase(snapshot);
  }
  return {};
}

}  // namespace etcfs::replica
