#include "csi/publisher.h"

#include <sys/stat.h>

#include <cerrno>
#include <filesystem>
#include <nlohmann/json.hpp>

#include "base/log.h"
#include "base/text.h"
#include "input/small_file.h"

namespace etcfs::csi {
namespace {

std::string parent_of(const std::string& path) { return std::filesystem::path(path).parent_path(); }

// kubelet describes each volume in a file beside its target path.
std::optional<std::string> volume_id_from_kubelet(const std::string& target,
                                                  const std::string& driver_name) {
  const auto text = input::read_small_file(parent_of(target) + "/vol_data.json");
  if (!text) return std::nullopt;
  auto data = nlohmann::json::parse(*text, nullptr, /*allow_exceptions=*/false);
  if (!data.is_object() || data["driverName"] != driver_name || !data["volumeHandle"].is_string())
    return std::nullopt;
  return data["volumeHandle"].get<std::string>();
}

// PODS/UID/volumes/kubernetes.io~csi/NAME/mount, and no directory that a pod could write to.
bool is_kubelet_target(const std::string& path, const std::string& pods) {
  const std::string plugin = parent_of(parent_of(path));
  return path.ends_with("/mount") && plugin.ends_with("/volumes/kubernetes.io~csi") &&
         parent_of(parent_of(parent_of(plugin))) == pods;
}

Status bind_on_directory(const OpenVolume& volume, unsigned flags, const std::string& path) {
  CSI_TRY(const Fd bind, prepare_bind(volume.directory, flags, parent_of(path)));
  if (::mkdir(path.c_str(), 0750) != 0 && errno != EEXIST) return system_failure("create", path);
  const auto target = inspect_mount_point(path);
  if (!target) return Failure{Code::kFailedPrecondition, target.error().message};
  return attach_bind(bind, target->directory);
}

// A mount on top propagates into running containers, while a replacement reaches only new ones.
Status bind_over_stale(const OpenVolume& volume, unsigned flags, const std::string& path,
                       MountPoint target) {
  for (;;) {
    CSI_TRY(const Fd bind, prepare_bind(volume.directory, flags, parent_of(path)));
    Status attached = attach_bind(bind, target.directory);
    const bool deleted = target.mount && target.mount->root.ends_with("//deleted");
    if (attached || !deleted) return attached;
    CSI_CHECK(detach_mount(path, std::move(target)));
    CSI_TRY(target, inspect_mount_point(path));
  }
}

}  // namespace

Status Publisher::publish(const Publication& wanted, Timeout timeout) {
  std::unique_lock lock(mutex_);
  const auto pending = pending_.insert(pending_.end(), Pending{wanted.target});
  lock.unlock();
  const auto volume = workers_.run(wanted.id, timeout, [this, wanted] {
    return wanted.create ? store_.open_or_create_static(wanted.id, *wanted.create)
                         : store_.open(wanted.id);
  });
  lock.lock();
  const bool aborted = pending->aborted;
  pending_.erase(pending);
  if (aborted) return Failure{Code::kAborted, "the target path was unpublished during this call"};
  CSI_CHECK(volume);
  return bind(*volume, wanted);
}

Status Publisher::bind(const OpenVolume& volume, const Publication& wanted) const {
  const unsigned flags = wanted.flags.applied_to(volume.filesystem);
  auto target = inspect_mount_point(wanted.target);
  if (!target && !target.failed_with(Code::kNotFound)) return target.error();
  if (target && target->mount) {
    const bool current = same_inode(target->directory, volume.directory);
    if (!current && !VolumeStore::is_bind_of(*target->mount, wanted.id))
      return Failure{Code::kAlreadyExists, "something else is mounted on the target path"};
    if (current && MountFlags::of(*target->mount).bits() != flags)
      return Failure{Code::kAlreadyExists, "the volume is published there with other options: " +
                                               target->mount->vfs_options};
    if (current) return {};
    CSI_CHECK(bind_over_stale(volume, flags, wanted.target, std::move(*target)));
  } else {
    if (wanted.only_if_mounted) return {};
    CSI_TRY(const bool taken, wanted.exclusive ? store_.is_bound(wanted.id) : Outcome<bool>(false));
    if (taken)
      return Failure{
          Code::kFailedPrecondition,
          in_quotes(wanted.id) + " is already published, and its access mode allows one target"};
    CSI_CHECK(bind_on_directory(volume, flags, wanted.target));
  }
  if (const auto relatime = wanted.flags.relatime();
      relatime && relatime != MountFlags::of(volume.filesystem).relatime())
    ETCFS_LOG_WARN("this mount option has no effect on a single volume; give it to the daemon",
                   log::field("option", *relatime ? "relatime" : "noatime"),
                   log::field("volume", wanted.id));
  ETCFS_LOG_INFO("volume published", log::field("volume", wanted.id),
                 log::field("target", wanted.target));
  return {};
}

Status Publisher::unpublish(const std::string& target) {
  const std::lock_guard guard(mutex_);
  for (Pending& pending : pending_) pending.aborted |= pending.target == target;
  for (;;) {
    auto point = inspect_mount_point(target);
    if (point.failed_with(Code::kNotFound)) return {};
    CSI_CHECK(point);
    if (!point->mount) break;
    if (!point->mount->is_etcfs() || point->mount->root == "/")
      return Failure{Code::kFailedPrecondition,
                     "the mount on the target path is not an EtcFS volume"};
    CSI_CHECK(detach_mount(target, std::move(*point)));
  }
  if (::rmdir(target.c_str()) != 0 && errno != ENOENT) return system_failure("remove", target);
  ETCFS_LOG_INFO("volume unpublished", log::field("target", target));
  return {};
}

Status Publisher::rebind_lost_volumes() {
  CSI_TRY(const auto mounts, etcfs_mounts());
  std::string device;
  if (const auto root = store_.mounted()) device = root->mount->device;
  if (device.empty()) return {};
  std::error_code ignored;
  const std::string pods = std::filesystem::canonical(settings_.kubelet_dir + "/pods", ignored);
  std::map<std::string, const input::Mount*> topmost;
  for (const input::Mount& mount : mounts) topmost[mount.mountpoint] = &mount;
  Status status;
  for (const auto& [target, mount] : topmost) {
    if (mount->device == device || !is_kubelet_target(target, pods)) continue;
    const auto id = volume_id_from_kubelet(target, settings_.driver_name);
    if (!id) continue;
    const Publication again{
        .id = *id, .target = target, .flags = MountFlags::of(*mount), .only_if_mounted = true};
    if (Status published = publish(again, settings_.timeout); !published) status = published;
  }
  return status;
}

}  // namespace etcfs::csi
