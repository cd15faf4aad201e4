#include "ctl/volumes/clone_origin.h"

#include <fmt/format.h>

#include "ctl/volumes/inventory.h"
#include "rt/rt.h"

namespace etcfs::ctl {

bool CloneOrigin::open(const std::string& path, const std::string& directory, bool keep_settings,
                       meta::ControlRequest& request) {
  if (const auto snapshot = resolve_snapshot(path)) {
    client_.emplace(snapshot->mountpoint);
    request.snapshot = snapshot->snapshot.id;
    if (keep_settings || directory.empty()) {
      const auto volumes = list_volumes(*client_, err_, snapshot->snapshot.record.volume);
      if (!volumes) return false;
      if (!volumes->empty() && !volumes->front().removing) volume_ = volumes->front();
    }
  } else if (const auto live = resolve_volume(path)) {
    client_.emplace(live->mountpoint);
    volume_ = live->volume;
  } else {
    fail(err_, snapshot.message() + "; nor is it a volume");
    return false;
  }
  if (keep_settings && !volume_) {
    fail(err_, "the snapshot's volume has been removed, so --keep-settings has none to keep");
    return false;
  }
  if (keep_settings) {
    request.overwrite = volume_->record.overwrite;
    if (volume_->overwrite == meta::Overwrite::kInPlace)
      request.cluster_blocks = volume_->record.cluster_blocks;
  }
  return place_clone(directory, request) &&
         (request.snapshot != SnapshotId{} || take_snapshot(request));
}

bool CloneOrigin::place_clone(const std::string& directory, meta::ControlRequest& request) const {
  if (directory.empty()) {
    if (!volume_) fail(err_, "the snapshot's volume has been removed: pass --parent");
    if (volume_) request.parent = volume_->record.parent;
    return volume_.has_value();
  }
  const auto parent = resolve_directory(directory);
  if (parent && parent->mountpoint == mountpoint()) {
    request.parent = parent->ino;
    return true;
  }
  fail(err_, parent ? "the clone must be on the same mount as the snapshot" : parent.message());
  return false;
}

bool CloneOrigin::take_snapshot(meta::ControlRequest& request) {
  const meta::ControlReply reply =
      send(*client_,
           {.operation = meta::ControlOperation::kCreateSnapshot,
            .name = fmt::format("clone-{}-{:08x}", name_from_clock(),
                                static_cast<std::uint32_t>(rt::Runtime::current().random())),
            .volume = volume_->id,
            .temporary = true},
           err_);
  if (reply.error == 0) request.snapshot = temporary_ = reply.snapshots.at(0).id;
  return reply.error == 0;
}

// The end of the client removes it too, but only after this command has returned.
void CloneOrigin::close() {
  if (temporary_ != SnapshotId{})
    client_->call({.operation = meta::ControlOperation::kRemoveSnapshot, .snapshot = temporary_});
}

}  // namespace etcfs::ctl
